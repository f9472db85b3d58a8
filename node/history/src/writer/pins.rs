//! A writer's changes to the users' pins of its history, and to the [copy](crate::format::rules) of its head.

use std::collections::BTreeSet;
use std::io;

use cairn_store::segment::Version;

use super::Writer;
use crate::changes::Snapshot;
use crate::drafts::Lane;
use crate::error::Error;
use crate::format::head::Head;
use crate::format::rules::{Delivered, Rules};
use crate::format::step::Step;
use crate::pins::{PinRefusal, has_room, is_pinnable};
use crate::plan::{self, Listing};

/// Maximum number of writes of the head for one change of its pins. Each concurrent edit can undo one.
const WRITES_MAX: u32 = 4;

/// A writer's knowledge of the object `rules`.
pub(super) struct KnownRules {
    delivered: Option<Delivered>,
    /// The copy that this writer has stored last.
    saved: Option<Rules>,
}

impl Writer {
    /// Gives the head the changes of the segment's pins since their last delivery. `own` returns those pins, or `None`
    /// if the segment is gone. Pins from elsewhere stay, and so does the end of a pin by an
    /// [edit](crate::History::change_pins).
    ///
    /// Returns the versions that need [`Writer::pin_earlier`]. Sends no request unless something has changed.
    pub async fn deliver_pins(
        &self,
        own: impl FnOnce() -> Option<BTreeSet<Version>>,
    ) -> Result<BTreeSet<Version>, Error> {
        let mut guard = self.rules.lock().await;
        let known = self.know_rules(&mut guard).await?;
        let Some(own) = own() else { return Ok(BTreeSet::new()) };
        let Delivered { segment, pins, pending } = self.delivered(known).await;
        let ended = &(&pins | &pending) - &own;
        let new = &own - &pins;
        let mut delivered = &pins & &own;
        let is_ready = |head: &Head, version: &Version| {
            head.pins.contains(version) || self.chain().path().iter().any(|step| step.to == *version)
        };
        let has_ready = {
            let head = &self.tenure.lock().await.head;
            new.iter().any(|version| is_ready(head, version))
        };
        let mut is_full = false;
        if has_ready || !ended.is_empty() {
            self.announce(known, Delivered { segment, pins: delivered.clone(), pending: &ended | &new }).await?;
            let change = |head: &mut Head| {
                ended.iter().for_each(|version| head.unpin(*version));
                for version in &new {
                    if is_ready(head, version) && has_room(head, *version) {
                        head.pin(*version);
                    }
                }
            };
            let head = self.write_pins(change).await?;
            delivered.extend(&new & &head.user_pins());
            is_full = new.iter().any(|version| !has_room(&head, *version));
            known.delivered = Some(Delivered { segment, pins: delivered.clone(), pending: [].into() });
        }
        self.save_changed_rules(known).await?;
        // An upload must not fail for a pin that has no room, so that is left to the upkeep.
        Ok(own.difference(&delivered).copied().filter(|version| is_full || *version < self.newest()).collect())
    }

    /// Pins a version before the newest. Unless the head still keeps it, that takes an upload of `snapshot` as a base.
    /// Returns `false` if that snapshot is needed but missing. [`Writer::deliver_pins`] must follow.
    pub async fn pin_earlier(&self, version: Version, snapshot: Option<&Snapshot>) -> Result<bool, Error> {
        // No sweep may confirm between the listing and the pin.
        let _rebasing = self.rebasing.lock().await;
        let head = {
            let mut tenure = self.tenure.lock().await;
            tenure.head.path = self.chain().path().to_vec();
            tenure.adopt_path();
            tenure.head.clone()
        };
        if !has_room(&head, version) {
            return Err(too_many_pins());
        }
        let listing = self.history.list("").await?;
        // The object of a draft may be complete, but not yet verified.
        if self.drafts.version(Lane::Pin) == Some(version) && snapshot.is_some()
            || !is_pinnable(&head, &listing, version)
        {
            let Some(snapshot) = snapshot else { return Ok(false) };
            self.add_earlier_base(&head, &listing, snapshot).await?;
        }
        let mut guard = self.rules.lock().await;
        let known = self.know_rules(&mut guard).await?;
        let mut delivered = self.delivered(known).await;
        delivered.pending.insert(version);
        self.announce(known, delivered).await?;
        self.write_pins(|head| head.pin(version)).await?;
        if self.drafts.version(Lane::Pin).is_none_or(|begun| begun == version) {
            self.forget(Lane::Pin).await;
        }
        Ok(true)
    }

    /// Updates the copy of a mirrored node's head, after a confirmation. Without a pin, a repair has no use for it.
    pub async fn save_mirrored_pins(&self) -> Result<(), Error> {
        let mut guard = self.rules.lock().await;
        if guard.is_none() && self.tenure.lock().await.head.pins.is_empty() {
            return Ok(());
        }
        self.save_changed_rules(guard.get_or_insert(KnownRules { delivered: None, saved: None })).await
    }

    /// Stores a change of the pins, and returns the head. The change is applied again if the write has adopted an edit.
    pub(super) async fn write_pins(&self, change: impl Fn(&mut Head)) -> Result<Head, Error> {
        let mut tenure = self.tenure.lock().await;
        for _ in 0..WRITES_MAX {
            tenure.head.path = self.chain().path().to_vec();
            change(&mut tenure.head);
            tenure.adopt_path();
            let wanted = tenure.head.clone();
            tenure.write(&self.history).await?;
            if tenure.head == wanted {
                return Ok(wanted);
            }
        }
        Err(Error::Store(format!("other machines have changed the pins during each of {WRITES_MAX} attempts")))
    }

    async fn know_rules<'a>(&self, known: &'a mut Option<KnownRules>) -> Result<&'a mut KnownRules, Error> {
        if let Some(known) = known {
            return Ok(known);
        }
        let delivered = self.history.usable_rules().await?.and_then(|rules| rules.delivered);
        Ok(known.insert(KnownRules { delivered, saved: None }))
    }

    /// Returns the record of this writer's segment.
    async fn delivered(&self, known: &KnownRules) -> Delivered {
        let segment = self.tenure.lock().await.head.terms.segment;
        let own = known.delivered.clone().filter(|it| it.segment == segment);
        own.unwrap_or(Delivered { segment, pins: [].into(), pending: [].into() })
    }

    /// Stores the pending pins, so that any later delivery corrects a write of the head whose outcome is unknown.
    async fn announce(&self, known: &mut KnownRules, delivered: Delivered) -> Result<(), Error> {
        let delivered = Some(delivered);
        known.saved = None;
        self.history.save_rules(Some((self.number, &delivered))).await?;
        known.delivered = delivered;
        Ok(())
    }

    async fn save_changed_rules(&self, known: &mut KnownRules) -> Result<(), Error> {
        let wanted = Rules::of(&self.tenure.lock().await.head, known.delivered.clone());
        if known.saved.as_ref() != Some(&wanted) {
            known.saved = None;
            let stored = self.history.save_rules(Some((self.number, &known.delivered))).await?;
            known.saved = Some(stored);
        }
        Ok(())
    }

    /// Uploads a base that is not on the newest path.
    ///
    /// It gets the number of the first writer that has passed its version. A repair would take a later writer's base for the
    /// point from which that writer has continued, and would drop the versions after it.
    async fn add_earlier_base(&self, head: &Head, listing: &Listing, snapshot: &Snapshot) -> Result<(), Error> {
        let to = snapshot.manifest.version;
        // The newest path ends after the version, unless a successor has deleted it.
        let passed = plan::live(head, listing).into_iter().find(|step| step.to > to).ok_or(Error::Taken)?;
        let step = Step { writer: passed.writer, ..self.new_step(snapshot, Version::NONE, 0) };
        let owned = snapshot.clone();
        let preface = self.history.host.blocking(move || owned.as_base()).await?;
        self.upload(Lane::Pin, snapshot, step, preface).await.map(drop)
    }
}

fn too_many_pins() -> Error {
    io::Error::other(format!("{}; run `cairn unpin --to URL`", PinRefusal::TooMany)).into()
}
