//! A writer with its local state, and the values that all tests share.

use std::sync::Arc;

use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, CopyId, NodeId, RequestId, SegmentId};
use cairn_store::safety::Cause;
use cairn_store::segment::{Epoch, Kind, Version};
use cairn_store::steering::Retention;
use cairn_store::time::WallTime;
use futures::executor::block_on;
use uuid::Uuid;

use super::memory::Memory;
use crate::format::head::Terms;
use crate::format::secrets::Secret;
use crate::format::step::Step;
use crate::{Choice, Error, History, Parent, Restore, SafetyNote, Snapshot, Writer};

pub(super) fn history(store: &Memory, secrets: &[u8]) -> History {
    let text: String = secrets.iter().map(|byte| Secret([*byte; 32]).line() + "\n").collect();
    History::new(Arc::new(store.clone()), text.parse().unwrap(), &"team/app".parse().unwrap())
}

pub(super) fn terms(retention: Retention) -> Terms {
    Terms {
        cluster: ClusterId(Uuid::nil()),
        segment: SegmentId(Uuid::nil()),
        epoch: Epoch(1),
        retention,
        hold: Default::default(),
        boot: None,
    }
}

pub(crate) fn snapshot(version: Version, created_ms: u64, bytes: &[u8]) -> Snapshot {
    let manifest = Manifest {
        cluster: ClusterId(Uuid::nil()),
        segment: SegmentId(Uuid::nil()),
        name: "team/app".parse().unwrap(),
        kind: Kind::File,
        version,
        epoch: Epoch(1),
        segment_epoch: Epoch(1),
        owner: NodeId(1),
        request: RequestId(Uuid::nil()),
        created_ms,
        size: bytes.len() as u64,
        digest: Digest::of(bytes),
        object: CopyId(Uuid::nil()),
        replicas: 0,
        keep: 1,
        archive: None,
        labels: [].into(),
        attributes: None,
    };
    Snapshot { manifest, content: Arc::new(bytes.to_vec()) }
}

pub(super) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

pub(super) async fn load(history: &History, choice: Choice) -> Result<Vec<u8>, Error> {
    let mut restore = Restore::open(history, choice).await?;
    let mut bytes = Vec::new();
    while let Some(block) = restore.next_block().await? {
        bytes.extend(block);
    }
    Ok(bytes)
}

/// The only writer of a store without faults.
pub(super) struct Machine {
    pub(super) store: Memory,
    pub(super) history: History,
    pub(super) writer: Writer,
    pub(super) bytes: Vec<u8>,
    pub(super) saved: Option<Snapshot>,
    /// The time by which its clock is ahead of the store's, in milliseconds.
    pub(super) skew_ms: u64,
}

impl Machine {
    /// Saves version 1, with `size` bytes.
    pub(super) fn new(size: usize, retention: Retention) -> Self {
        let store = Memory::default();
        let history = history(&store, &[1]);
        let writer = block_on(Writer::take(&history, None, terms(retention))).unwrap();
        let mut machine = Self { store, history, writer, bytes: noise(0, size), saved: None, skew_ms: 0 };
        machine.save();
        machine
    }

    pub(super) fn restart(&mut self, secrets: &[u8]) {
        self.history = history(&self.store, secrets);
        let found = block_on(self.history.head()).unwrap().unwrap();
        self.writer = block_on(Writer::take(&self.history, Some(found.clone()), found.head.terms)).unwrap();
    }

    /// Saves the next version, one second after the last.
    pub(super) fn save(&mut self) {
        self.store.shelf().now.0 += 1000;
        let next = snapshot(self.writer.newest().next(), self.store.shelf().now.0 + self.skew_ms, &self.bytes);
        let parent = self.saved.replace(next.clone()).map(|snapshot| Parent { snapshot, changed: None });
        block_on(self.writer.append(&next, parent)).unwrap();
        self.compact();
    }

    pub(super) fn compact(&self) {
        block_on(self.writer.compact(self.saved.as_ref().unwrap())).unwrap();
    }

    /// Saves `count` versions, each of which changes one byte.
    pub(super) fn work(&mut self, count: usize) {
        for _ in 0..count {
            let at = self.store.below(self.bytes.len());
            self.bytes[at] ^= 1;
            self.save();
        }
    }

    /// Gives the newest version a safety pin, and saves its first `size` bytes.
    pub(super) fn shrink_to(&mut self, size: usize) {
        let note = SafetyNote {
            version: self.writer.newest(),
            since: WallTime(0),
            generation: 0,
            size: self.bytes.len() as u64,
            cause: Cause::Shrunk,
        };
        block_on(self.writer.update_safety_pins(Some(note), |_| true, |_| false)).unwrap();
        self.bytes.truncate(size);
        self.save();
    }

    pub(super) fn safety_pins(&self) -> Vec<u64> {
        block_on(self.history.safety_pins()).unwrap().iter().map(|note| note.version.0).collect()
    }

    /// Confirms, and returns the head's path.
    pub(super) fn path(&self) -> Vec<Step> {
        block_on(self.writer.confirm()).unwrap();
        block_on(self.history.head()).unwrap().unwrap().head.path
    }

    pub(super) fn versions(&self) -> Vec<u64> {
        block_on(self.history.versions()).unwrap().iter().map(|(version, _)| version.0).collect()
    }

    pub(super) fn load(&self, choice: Choice) -> Result<Vec<u8>, Error> {
        block_on(load(&self.history, choice))
    }

    #[track_caller]
    pub(super) fn assert_restorable(&self) {
        assert!(self.load(Choice::Newest).unwrap() == self.bytes);
    }
}
