//! Extends a history, and deletes its expired versions.
//!
//! Appends, confirmations and upkeep run concurrently, so a long upload delays neither of the others. Each operation may be
//! cancelled, or repeated after an error.
//!
//! - `tenure`: replaces the head; `chain`: the newest path, in memory;
//! - `objects`: uploads one base or patch; `compaction`: shortens the path;
//! - `pins`: changes the users' pins; `safety`: changes the safety pins.

mod chain;
mod compaction;
mod objects;
mod pins;
mod safety;
mod tenure;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_store::digest::Digest;
use cairn_store::segment::Version;
use futures::lock::Mutex as AsyncMutex;
use futures::{StreamExt, TryStreamExt, stream};

use crate::changes::{Parent, Snapshot};
use crate::download::{CONCURRENT_OBJECTS, Download};
use crate::drafts::{Drafts, Lane};
use crate::error::Error;
use crate::format::flaw::Flaw;
use crate::format::head::{Head, Hold, Terms};
use crate::format::note::SafetyNote;
use crate::format::secrets::Secret;
use crate::format::step::Step;
use crate::history::{Found, History};
use crate::plan;
use chain::Chain;
use pins::KnownRules;
use tenure::Tenure;

/// The writer of a history, until another one takes the head.
pub struct Writer {
    history: History,
    number: u32,
    tenure: AsyncMutex<Tenure>,
    chain: Mutex<Chain>,
    /// The highest version that may be in the store, with its digest if that is known. An append holds this lock.
    highest: AsyncMutex<(Version, Option<Digest>)>,
    /// Held while a base or a span shortens the path, in this order. A sweep holds both, because it could delete the new
    /// object in favour of its failed first attempt.
    rebasing: AsyncMutex<()>,
    shortening: AsyncMutex<()>,
    drafts: Arc<Drafts>,
    /// The notes in the store, once they are known.
    safety_notes: AsyncMutex<Option<Vec<SafetyNote>>>,
    /// The object `rules`, once it is known.
    rules: AsyncMutex<Option<KnownRules>>,
}

impl Writer {
    /// Takes the head that [`History::head`] has returned. Fails with [`Error::Taken`] if it has changed since.
    pub async fn take(history: &History, found: Option<Found>, terms: Terms) -> Result<Self, Error> {
        Self::take_with(history, found, terms, Arc::default()).await
    }

    /// Works like [`Writer::take`], for a machine that continues its unfinished uploads.
    pub async fn take_with(
        history: &History,
        mut found: Option<Found>,
        terms: Terms,
        drafts: Arc<Drafts>,
    ) -> Result<Self, Error> {
        if let Some(Found { head, .. }) = &mut found {
            *head = history.catch_up(head.clone()).await?;
            if head.terms.hold == Hold::Removed {
                (head.ends, head.pins, head.kept, head.path) = Default::default();
            }
        }
        let path = found.as_ref().map(|found| found.head.path.clone()).unwrap_or_default();
        let chain = inherit(history, path.clone()).await?;
        let token = format!("{:016x}", history.host.random_number());
        let former = found.as_ref().map(|found| &found.head);
        let number = former.map_or(0, |head| head.writer).saturating_add(1);
        for draft in drafts.before_take(former.map(Head::writer_token), &token, number).await {
            draft.delete_parts(history).await;
        }
        let tenure = Tenure::begin(history, found, path, terms, token).await?;
        Ok(Self {
            history: history.clone(),
            number: tenure.head.writer,
            tenure: tenure.into(),
            highest: chain.newest().into(),
            chain: chain.into(),
            rebasing: AsyncMutex::default(),
            shortening: AsyncMutex::default(),
            drafts,
            safety_notes: AsyncMutex::default(),
            rules: AsyncMutex::default(),
        })
    }

    /// Returns the writer's number.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns the newest uploaded version, which is the parent of the next.
    pub fn newest(&self) -> Version {
        self.chain().newest().0
    }

    /// Uploads a later version: as a patch if `parent` is the newest version, and otherwise as a base.
    pub async fn append(&self, snapshot: &Snapshot, parent: Option<Parent>) -> Result<(), Error> {
        let mut highest = self.highest.lock().await;
        let version = snapshot.manifest.version;
        let offered = (version, Some(snapshot.manifest.digest));
        if version <= highest.0 && offered != *highest {
            return Err(Error::NotNext(version, highest.0));
        }
        *highest = offered;
        let newest = self.newest();
        if version == newest && self.chain().distrusted().is_none() {
            self.discard(Lane::Append).await;
            return Ok(());
        }
        let patch = match parent
            .filter(|parent| version > newest && self.chain().can_patch(parent.snapshot.manifest.digest))
        {
            Some(parent) => {
                let snapshot = snapshot.clone();
                self.history.host.blocking(move || snapshot.as_patch(&parent)).await??
            }
            None => None,
        };
        match patch {
            Some(patch) => self.add(Lane::Append, snapshot, self.new_step(snapshot, newest, 0), patch).await,
            None => self.add_base(Lane::Append, snapshot).await,
        }
    }

    /// Acknowledges the newest version, and returns it. Every later writer continues from it or from a successor.
    ///
    /// If its path is known to be damaged, this renews the head but fails, until an append or a compaction writes a base.
    pub async fn confirm(&self) -> Result<Version, Error> {
        let distrusted = self.chain().distrusted();
        let version = self.write_head(|_| {}).await?.confirmed();
        let Some(damaged) = distrusted else { return Ok(version) };
        Err(Error::Broken { version, why: format!("the object of version {damaged} is unusable"), intact: None })
    }

    /// Changes the terms. They may apply even after an error.
    pub async fn change_terms(&self, change: impl FnOnce(&mut Terms)) -> Result<(), Error> {
        self.write_head(|head| change(&mut head.terms)).await.map(drop)
    }

    /// Sets the versions that do not expire, each with whether it is pinned. The next confirmation stores them.
    ///
    /// Only the newest version can be added, because a sweep may be deleting any other.
    pub async fn keep(&self, versions: impl IntoIterator<Item = (Version, bool)>) {
        let head = &mut self.tenure.lock().await.head;
        let before = &std::mem::take(&mut head.pins) | &std::mem::take(&mut head.kept);
        for (version, is_pinned) in versions {
            if before.contains(&version) || version == self.newest() {
                if is_pinned {
                    head.pins.insert(version)
                } else {
                    head.kept.insert(version)
                };
            }
        }
    }

    /// Deletes the objects that no kept version needs, and returns their number.
    ///
    /// If the newest path has lost an object, it fails and deletes nothing. The next append or compaction writes a base.
    pub async fn sweep(&self) -> Result<usize, Error> {
        let upkeep = (self.rebasing.lock().await, self.shortening.lock().await);
        let expected = self.chain().path().to_vec();
        let unfinished = self.drafts.steps();
        let mut listing = self.history.list("").await?;
        // This writer could replace a head that was put back, and would then take the later versions for dead ones.
        self.history.check_successors(self.number, &listing).await?;
        if plan::later_writer(self.number, &listing).is_some() {
            return Err(Error::Taken);
        }
        if let Some(lost) = expected.iter().rfind(|step| !listing.contains_key(step)) {
            // A successor may have deleted it.
            self.write_head(|_| {}).await?;
            self.chain().distrust(lost.to);
            return Err(self.history.unreadable(lost, Flaw::Missing));
        }
        let writers = BTreeSet::from_iter(listing.keys().chain(&unfinished).map(|step| step.writer));
        let head = self.write_head(|head| head.ends.retain(|writer, _| writers.contains(writer))).await?;
        drop(upkeep);
        // An upload may complete its draft at any time.
        let unfinished = [unfinished, self.drafts.steps()].concat();
        listing.retain(|step, _| !unfinished.contains(&Step { size: 0, ..*step }) || expected.contains(step));
        // The listing may lack the versions that were appended meanwhile, and these need the former path.
        let head = Head { path: expected, ..head };
        let garbage = self.history.host.blocking(move || plan::garbage(&head, &listing)).await?;
        let count = garbage.len();
        let delete = |step| async move { self.history.host.delete(&self.history.key(step)).await };
        stream::iter(garbage).map(delete).buffered(CONCURRENT_OBJECTS).try_collect::<()>().await?;
        Ok(count)
    }

    /// Deletes all versions of earlier writers. The head stays, because it fences them.
    pub async fn purge(self) -> Result<(), Error> {
        *self.chain() = Chain::new(Vec::new());
        self.write_head(|head| (head.ends, head.pins, head.kept) = Default::default()).await?;
        self.history.delete_safety_notes().await?;
        self.history.delete_rules().await?;
        self.sweep().await.map(drop)
    }

    async fn write_head(&self, change: impl FnOnce(&mut Head)) -> Result<Head, Error> {
        let mut tenure = self.tenure.lock().await;
        tenure.head.path = self.chain().path().to_vec();
        change(&mut tenure.head);
        tenure.adopt_path();
        tenure.write(&self.history).await?;
        Ok(tenure.head.clone())
    }

    fn chain(&self) -> MutexGuard<'_, Chain> {
        self.chain.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the prefaces of a former writer's path. A new base is due if an object is unusable, or has an earlier secret.
async fn inherit(history: &History, path: Vec<Step>) -> Result<Chain, Error> {
    let mut chain = Chain::new(path.clone());
    let open = |step| async move { (step, Download::open(history, step, 0).await) };
    let mut objects = stream::iter(path).map(open).buffered(CONCURRENT_OBJECTS);
    while let Some((step, opened)) = objects.next().await {
        match opened {
            Ok((preface, data)) => {
                chain.insert(step, preface);
                chain.wants_base |= data.secret != history.secrets.writing().map(Secret::id);
            }
            Err(Error::Unreadable { .. }) => chain.distrust(step.to),
            Err(error) => return Err(error),
        }
    }
    Ok(chain)
}
