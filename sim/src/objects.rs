//! An in-memory object store that serves as global storage. All machines share it, and it fails as real stores do.
//!
//! - `fault`: the current faults, for one machine or for all.
//! - `contents`: the stored objects.
//! - `mem`: a node's client of the store.
//! - `upload`: an upload in progress.
//!
//! A request may take effect without a reply, even after its sender has given up on it. The methods that the
//! simulation itself uses bypass the faults.

mod contents;
mod fault;
mod mem;
#[cfg(test)]
mod tests;
mod upload;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use cairn_node::env::{Listed, ObjectError};
use cairn_node::global::history::HistoryHost;
use cairn_node_history::History;
use cairn_node_history::format::secrets::Secrets;
use cairn_store::name::Name;

pub use fault::Fault;
pub use mem::MemObjects;

use crate::clock::SimClock;
use crate::rng::SplitMix;
use crate::spawn::SimSpawn;
use contents::{Shelf, Write};
use fault::Faults;

/// Longest delay of a write whose sender has already received an error, in milliseconds.
const LATE_MS_MAX: u64 = 20_000;
/// Number of objects per page of a listing. The contents can change between two pages.
const PAGE: usize = 7;

/// The object store of a run. Clones share the same store.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    rng: SplitMix,
    compares: AtomicBool,
    /// Whether interrupted uploads can be resumed.
    resumes: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    shelf: Shelf,
    faults: Faults,
}

impl Store {
    /// Creates an empty store. The seed decides whether it verifies checksums and whether it can resume uploads.
    pub fn new(seed: u64) -> Self {
        let rng = SplitMix::of(seed, "tier", 0);
        let (compares, resumes) = (AtomicBool::new(rng.below(2) == 0), rng.below(2) == 0);
        Self(Arc::new(Inner { rng, compares, resumes, state: Mutex::default() }))
    }

    /// Returns a client for a node that is starting on `machine`.
    pub fn open(&self, machine: &str) -> MemObjects {
        MemObjects::new(machine, self.clone())
    }

    /// Returns the history of a name, as a machine without a node reaches it.
    pub fn history(&self, name: &Name, rng: &SplitMix) -> History {
        let rng = || SplitMix::new(rng.below(u64::MAX));
        let host = HistoryHost {
            objects: Arc::new(self.open("reader")),
            clock: Arc::new(SimClock::new(Default::default())),
            rng: Arc::new(rng()),
            spawn: Arc::new(SimSpawn::new(rng(), Default::default())),
        };
        History::new(Arc::new(host), Secrets::UNENCRYPTED, name)
    }

    /// Whether the store verifies the checksums of uploads.
    pub fn compares(&self) -> bool {
        self.0.compares.load(Ordering::Relaxed)
    }

    /// Enables or disables checksum verification.
    pub fn set_compares(&self, compares: bool) {
        self.0.compares.store(compares, Ordering::Relaxed);
    }

    /// Injects a fault for one machine, or for all if `machine` is `None`. A machine's own fault takes precedence.
    pub fn fail(&self, machine: Option<&str>, fault: Fault) {
        self.lock().faults.set(machine, fault);
    }

    /// Clears the fault of one machine.
    pub fn clear_fault(&self, machine: &str) {
        self.lock().faults.clear(machine);
    }

    /// Clears all faults. Delayed writes still arrive.
    pub fn clear_faults(&self) {
        self.lock().faults = Faults::default();
    }

    /// Returns all keys.
    pub fn keys(&self) -> Vec<String> {
        self.lock().shelf.keys().cloned().collect()
    }

    /// Returns the stored bytes of an object.
    pub fn bytes(&self, key: &str) -> Option<Bytes> {
        self.lock().shelf.get(key).cloned()
    }

    /// Inverts one byte of a stored object.
    ///
    /// # Errors
    /// The object does not exist, or `offset` is out of range.
    pub fn flip(&self, key: &str, offset: usize) -> anyhow::Result<()> {
        self.damage(key, |bytes| {
            let mut bytes = bytes.to_vec();
            *bytes.get_mut(offset)? ^= u8::MAX;
            Some(bytes.into())
        })
    }

    /// Truncates an object to `length` bytes.
    ///
    /// # Errors
    /// The object does not exist, or is no longer than `length`.
    pub fn cut(&self, key: &str, length: usize) -> anyhow::Result<()> {
        self.damage(key, |bytes| (length < bytes.len()).then(|| bytes.slice(..length)))
    }

    /// Deletes an object, as if by hand.
    ///
    /// # Errors
    /// The object does not exist.
    pub fn remove(&self, key: &str) -> anyhow::Result<()> {
        self.lock().shelf.delete_by_hand(key).with_context(|| format!("object {key} does not exist"))
    }

    /// Gives an object an earlier content, as if by hand.
    pub fn put_back(&self, key: &str, bytes: Bytes) {
        self.apply(Write::Put(key.to_owned(), bytes));
    }

    /// Whether a fault has damaged or deleted the object, and it has not been written again since.
    pub fn is_damaged(&self, key: &str) -> bool {
        self.lock().shelf.is_damaged(key)
    }

    /// Takes the keys that nodes have deleted since the last call.
    pub(crate) fn take_removed(&self) -> Vec<String> {
        self.lock().shelf.take_removed()
    }

    fn damage(&self, key: &str, change: impl FnOnce(&Bytes) -> Option<Bytes>) -> anyhow::Result<()> {
        let mut state = self.lock();
        let changed = change(state.shelf.get(key).with_context(|| format!("object {key} does not exist"))?);
        state.shelf.damage(key, changed.with_context(|| format!("object {key} is too short"))?);
        Ok(())
    }

    fn apply(&self, write: Write) -> bool {
        self.lock().shelf.apply(write)
    }

    /// Applies a write whose sender has received an error, either immediately or after a delay.
    fn apply_unacknowledged(&self, write: Write) {
        let late = Duration::from_millis(self.0.rng.below(LATE_MS_MAX));
        if self.0.rng.below(2) == 0 {
            self.lock().shelf.apply(write);
        } else {
            self.lock().shelf.apply_at(now() + late, write);
        }
    }

    fn page(&self, prefix: &str, after: &str) -> Vec<Listed> {
        self.lock().shelf.page(prefix, after, PAGE)
    }

    /// Locks the state and applies the delayed writes that are due. Every access goes through here.
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.shelf.catch_up(now());
        state
    }
}

/// Returns the simulated time. Between two steps, when no node uses the store, it is zero.
fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

fn failed(why: &str) -> ObjectError {
    ObjectError::Failed(why.to_owned())
}
