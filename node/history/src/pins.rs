//! Changes the pins of a history from any machine, without taking it from its writer.
//!
//! An *edit* replaces the head on the condition that it is unchanged. It changes only the pins, and marks the token. The
//! writer's next replacement thus fails its condition. The writer reads the head, adopts the pins and continues. A writer
//! of release 0.4.0 sees a foreign token instead, and takes the head again, with its pins.
//!
//! An edit cannot race with a sweep, because a sweep confirms before it deletes:
//!
//! - A sweep that confirms after the edit knows the pin.
//! - A sweep that has confirmed before the edit may still be deleting. Its head was no later than the edited one, and a
//!   later head never keeps a version that an earlier one has given up. The edit therefore pins only a version that the
//!   edited head [keeps](is_pinnable).

use std::collections::{BTreeMap, BTreeSet};

use cairn_store::segment::Version;

use crate::error::Error;
use crate::format::head::{Head, Hold};
use crate::history::{Found, History};
use crate::plan::{self, Listing, Routes};

/// Maximum number of users' pins in a head. A segment has fewer, but each machine adds its own.
const USER_PINS_MAX: usize = 1024;
/// Maximum number of attempts of an edit. Each confirmation of the writer defeats one.
const ATTEMPTS_MAX: u32 = 16;

/// A user's change of the pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinChange {
    /// Keep this version until it is unpinned.
    Pin(Version),
    /// End the pin of this version, or all pins. That includes safety pins.
    Unpin(Option<Version>),
}

/// The reason why a history does not accept a [`PinChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PinRefusal {
    /// The name was removed.
    #[error("the name was removed")]
    Removed,
    /// A mirrored node writes the history, and would replace the pins with its own.
    #[error("its pins belong to Python's `cairnstore.local`")]
    Mirrored,
    /// The head no longer keeps the version, so a sweep may be deleting it.
    #[error("this version has expired, and may be deleted at any time")]
    Expired,
    /// The head has the maximum number of pins.
    #[error("it has reached its limit of {USER_PINS_MAX} pins")]
    TooMany,
}

impl History {
    /// Edits the pins of the head. It can be repeated.
    pub async fn change_pins(&self, change: PinChange) -> Result<Result<(), PinRefusal>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let Found { head, tag } = self.head().await?.ok_or(Error::NoVersion)?;
            // A listing from before the head could lack the versions that have displaced this one.
            let (listing, noted) = self.list_with_notes("").await?;
            self.check_successors(head.writer, &listing).await?;
            if plan::later_writer(head.writer, &listing).is_some() {
                continue;
            }
            if let PinChange::Pin(version) | PinChange::Unpin(Some(version)) = change
                && !head.pins.contains(&version)
                && !listing.keys().any(|step| step.to == version && head.is_live(step))
            {
                return Err(Error::NoVersion);
            }
            let mut edited = match edit(&head, &listing, &noted, change) {
                Ok(edited) => edited,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let ended = &head.pins - &edited.pins;
            if edited != head {
                edited.mark_edited();
                if self.replace_head(&edited, Some(&tag)).await?.is_none() {
                    continue;
                }
            }
            if !ended.is_disjoint(&noted) {
                for note in self.safety_notes().await?.iter().filter(|note| ended.contains(&note.version)) {
                    self.host.delete(&self.key(note)).await?;
                }
            }
            return self.save_rules(None).await.map(|_| Ok(()));
        }
        Err(Error::Store(format!("its writer has replaced the head during each of {ATTEMPTS_MAX} attempts")))
    }
}

/// Applies a change to a head. `noted` has the versions with the note of a safety pin.
fn edit(head: &Head, listing: &Listing, noted: &BTreeSet<Version>, change: PinChange) -> Result<Head, PinRefusal> {
    if head.terms.hold == Hold::Removed {
        return Err(PinRefusal::Removed);
    }
    if head.is_mirrored() {
        return Err(PinRefusal::Mirrored);
    }
    let mut edited = head.clone();
    match change {
        // A mirrored node may have pinned all of its versions.
        PinChange::Pin(_) if !(&head.pins - &head.kept).is_subset(noted) => return Err(PinRefusal::Mirrored),
        PinChange::Pin(version) if !is_pinnable(head, listing, version) => return Err(PinRefusal::Expired),
        PinChange::Pin(version) if !has_room(head, version) => return Err(PinRefusal::TooMany),
        PinChange::Pin(version) => edited.pin(version),
        PinChange::Unpin(Some(version)) => edited.unpin(version),
        PinChange::Unpin(None) => (edited.pins, edited.kept) = Default::default(),
    }
    Ok(edited)
}

pub(crate) fn has_room(head: &Head, version: Version) -> bool {
    let pins = head.user_pins();
    pins.len() < USER_PINS_MAX || pins.contains(&version)
}

/// Returns whether a version has a path, and no sweep under this head or an earlier one deletes it. The listing must be
/// later than the head.
///
/// The store's time stamps do not count, because a version's first stamp advances while a sweep deletes its objects.
pub(crate) fn is_pinnable(head: &Head, listing: &Listing, version: Version) -> bool {
    let live = plan::live(head, listing);
    let (confirmed, later): (Vec<_>, Vec<_>) = live.iter().partition(|step| step.to <= head.confirmed());
    if Routes::new(later.into_iter().chain(&head.path)).last_step(version).is_some() {
        return true;
    }
    let times = BTreeMap::from_iter(confirmed.iter().map(|step| (step.to, step.time)));
    let retained = head.terms.retention.kept_of(times.iter().rev().map(|(version, time)| (*version, *time)));
    let is_kept = retained.contains(&version) || head.pins.contains(&version) || head.kept.contains(&version);
    is_kept && Routes::new(&live).last_step(version).is_some()
}
