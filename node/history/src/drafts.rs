//! The large uploads that one machine has begun, so that it continues them after an outage or a restart.
//!
//! A *draft* keeps the object's key, salt and manifest, with the store's [`Bookmark`]. Two rules make it safe to use again:
//!
//! - **The same bytes.** A nonce must never seal two contents. The draft's fingerprint covers everything that determines
//!   the frames, and any difference begins a new object with a new salt.
//! - **No other writer.** The key names the writer that has begun the object, so the object is dead after a restart. The
//!   next writer adds it to the head once it is complete. It may do so only if every take since was this machine's own,
//!   because another writer may be deleting it, or may have given its number to other bytes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use futures::future::BoxFuture;
use futures::lock::Mutex as AsyncMutex;
use serde::{Deserialize, Serialize};

use crate::format::step::Step;
use crate::history::History;
use crate::host::Bookmark;

/// The purpose of a draft. A history has at most one of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lane {
    /// The upload of a new version.
    Append,
    /// The upload of a base, for a version that the history has.
    Rebase,
    /// The upload of a span.
    Shorten,
    /// The upload of a base, for a pinned version that the history has skipped.
    Pin,
}

/// An object, before and during its upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Draft {
    pub(crate) step: Step,
    pub(crate) salt: [u8; 32],
    /// The manifest in the object. That of a later attempt may have another epoch, or other labels.
    pub(crate) manifest: Manifest,
    pub(crate) fingerprint: Digest,
    /// The maximum size of the object, in bytes.
    pub(crate) size_max: u64,
    pub(crate) bookmark: Option<Bookmark>,
}

/// The drafts of one segment, in the form that a machine stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DraftRecord {
    /// The token of this machine's last attempt at a take, after that of its own which the attempt was to replace.
    tokens: Vec<String>,
    /// The first of the consecutive writers that end with that take, and that all were this machine's.
    first_writer: u32,
    drafts: BTreeMap<Lane, Draft>,
}

impl DraftRecord {
    /// Returns whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.drafts.is_empty()
    }

    /// Deletes the finished parts of all drafts. `history` returns the history of a name.
    pub async fn abandon(self, history: impl Fn(&Name) -> History) {
        for draft in self.drafts.into_values() {
            let history = history(&draft.manifest.name);
            draft.delete_parts(&history).await;
        }
    }
}

/// The progress of an upload, in bytes before compression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sending {
    /// The key of the object.
    pub key: String,
    /// The version.
    pub version: Version,
    /// The bytes that the store has.
    pub done: u64,
    /// All bytes of the object.
    pub total: u64,
}

type Store = Box<dyn Fn(DraftRecord) -> BoxFuture<'static, ()> + Send + Sync>;

/// The drafts of one segment, which its successive writers share. The default lasts only as long as the process.
#[derive(Default)]
pub struct Drafts {
    record: Mutex<DraftRecord>,
    store: AsyncMutex<Option<Store>>,
    sending: Mutex<BTreeMap<Lane, Sending>>,
}

impl Drafts {
    /// Continues from a stored record. `store` gets each change; if it fails, parts are only sent again.
    pub fn new(
        record: DraftRecord,
        store: impl Fn(DraftRecord) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self { record: record.into(), store: AsyncMutex::new(Some(Box::new(store))), sending: Mutex::default() }
    }

    /// Returns the version whose upload should be continued.
    pub fn version(&self, lane: Lane) -> Option<Version> {
        lock(&self.record).drafts.get(&lane).map(|draft| draft.step.to)
    }

    /// Returns the drafts' versions, beginning with that of which the store has the most bytes.
    pub fn furthest_first(&self) -> Vec<Version> {
        let record = lock(&self.record);
        let mut drafts = Vec::from_iter(record.drafts.values());
        drafts.sort_by_key(|draft| Reverse(draft.bookmark.as_ref().map(|bookmark| bookmark.piece)));
        drafts.into_iter().map(|draft| draft.step.to).collect()
    }

    /// Returns the progress of a running or interrupted upload.
    pub fn sending(&self, lane: Lane) -> Option<Sending> {
        lock(&self.sending).get(&lane).cloned()
    }

    pub(crate) fn show(&self, lane: Lane, progress: Option<Sending>) {
        let mut sending = lock(&self.sending);
        sending.remove(&lane);
        sending.extend(progress.map(|progress| (lane, progress)));
    }

    pub(crate) fn get(&self, lane: Lane) -> Option<Draft> {
        lock(&self.record).drafts.get(&lane).cloned()
    }

    /// Returns the names of the drafts' objects, each with the size 0.
    pub(crate) fn steps(&self) -> Vec<Step> {
        lock(&self.record).drafts.values().map(|draft| draft.step).collect()
    }

    /// Records an attempt to replace the token `former`, whose reply may get lost. Returns the drafts that are unusable.
    pub(crate) async fn before_take(&self, former: Option<&str>, token: &str, writer: u32) -> Vec<Draft> {
        let mut ended = BTreeMap::new();
        self.change(|record| {
            record.tokens.retain(|own| Some(own.as_str()) == former);
            if record.tokens.is_empty() {
                record.first_writer = writer;
                ended = std::mem::take(&mut record.drafts);
            }
            record.tokens.push(token.into());
        })
        .await;
        ended.into_values().collect()
    }

    /// Replaces the draft of a lane, unless `writer` is from before another machine's take.
    pub(crate) async fn set(&self, writer: u32, lane: Lane, draft: Option<Draft>) {
        self.change(|record| match draft {
            _ if writer < record.first_writer => {}
            Some(draft) => drop(record.drafts.insert(lane, draft)),
            None => drop(record.drafts.remove(&lane)),
        })
        .await;
    }

    async fn change(&self, change: impl FnOnce(&mut DraftRecord)) {
        let store = self.store.lock().await;
        let changed = {
            let mut record = lock(&self.record);
            let was_empty = record.is_empty();
            change(&mut record);
            (!was_empty || !record.is_empty()).then(|| record.clone())
        };
        if let Some((store, record)) = store.as_ref().zip(changed) {
            store(record).await;
        }
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
