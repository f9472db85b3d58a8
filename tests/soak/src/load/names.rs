//! The active names of a workload, and what the clients know about them.

use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_sim::history::Ask;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use cairn_tests::chance::Chance;

use super::Workload;

/// Number of calls after which a name is retired. It is below the limit of the linearizability check.
const CALLS: usize = 32;
/// Number of calls without a reply after which a name is retired early.
const OPEN: usize = 5;
/// Number of recent requests per name that may be repeated.
const REMEMBERED: usize = 4;
/// Number of versions that small segments keep, which is enough for all of them.
pub(crate) const KEEP_SMALL: u32 = 64;
/// Number of versions that large segments keep.
pub(crate) const KEEP_LARGE: u32 = 3;

/// Name prefix of large segments.
const LARGE: &str = "large/";

/// A request, with everything needed to repeat it.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) node: usize,
    pub(super) request: RequestId,
    pub(super) ask: Ask,
    /// Stamp and size that determine the contents of a save.
    pub(super) bytes: Option<(u64, usize)>,
}

/// An active name and its last known state.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) name: Name,
    pub(super) large: bool,
    pub(super) owner: usize,
    pub(super) head: Option<Version>,
    pub(super) epoch: Option<Epoch>,
    pub(super) asked: Vec<Asked>,
    calls: usize,
    open: usize,
}

/// All names of a workload.
pub(super) struct Names(Mutex<Inner>);

struct Inner {
    slots: Vec<Slot>,
    made: u64,
    done: Vec<Name>,
}

impl Names {
    pub(super) fn new(workload: Workload) -> Self {
        let mut inner = Inner { slots: Vec::new(), made: 0, done: Vec::new() };
        for index in 0..workload.names {
            let slot = inner.make(index < workload.large);
            inner.slots.push(slot);
        }
        Self(Mutex::new(inner))
    }

    /// Picks the name for the next call. Replaces it with a new name first if it is due for retirement.
    pub(super) fn draw(&self, chance: &mut Chance) -> Slot {
        let mut inner = self.lock();
        let index = usize::try_from(chance.below(inner.slots.len() as u64)).expect("an index");
        if inner.slots[index].calls >= CALLS || inner.slots[index].open >= OPEN {
            let large = inner.slots[index].large;
            let next = inner.make(large);
            let old = std::mem::replace(&mut inner.slots[index], next);
            inner.done.push(old.name);
        }
        inner.slots[index].calls += 1;
        // The call counts as open until it gets a reply.
        inner.slots[index].open += 1;
        inner.slots[index].clone()
    }

    /// Applies the outcome of a call to the slot of `name`, if that name is still active.
    pub(super) fn learn(&self, name: &Name, learn: impl FnOnce(&mut Slot)) {
        let mut inner = self.lock();
        if let Some(slot) = inner.slots.iter_mut().find(|slot| slot.name == *name) {
            learn(slot);
        }
    }

    pub(super) fn take_done(&self) -> Vec<Name> {
        std::mem::take(&mut self.lock().done)
    }

    pub(super) fn active(&self) -> Vec<Name> {
        self.lock().slots.iter().map(|slot| slot.name.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn make(&mut self, large: bool) -> Slot {
        self.made += 1;
        let text = format!("{}{}", if large { LARGE } else { "small/" }, self.made);
        let name = text.parse().expect("a name");
        let (owner, calls, open) = (0, 0, 0);
        Slot { name, large, owner, head: None, epoch: None, asked: Vec::new(), calls, open }
    }
}

impl Slot {
    /// Records that a call got a reply.
    pub(super) fn answered(&mut self) {
        self.open = self.open.saturating_sub(1);
    }

    /// Stores a request so that it can be repeated.
    pub(super) fn remember(&mut self, asked: Asked) {
        self.asked.retain(|known| known.request != asked.request);
        self.asked.push(asked);
        if self.asked.len() > REMEMBERED {
            self.asked.remove(0);
        }
    }
}
