//! Faults of the object store.

use std::collections::BTreeMap;
use std::time::Duration;

/// A fault of the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The store is unreachable: every call fails immediately.
    Down,
    /// No call gets a reply until the fault ends. Writes may still take effect.
    Silent,
    /// Every call is delayed by this duration.
    Slow(Duration),
    /// Every n-th call fails, as under throttling.
    Flaky(u32),
    /// Access is denied.
    Denied,
    /// Some writes report a failure but take effect, immediately or later.
    Lost,
    /// Some uploads are interrupted, in the middle or at the end, and leave nothing visible.
    Broken,
    /// Some uploaded data is corrupted in transit.
    Garbled,
    /// The bucket has disappeared: the store looks empty and refuses writes.
    Gone,
    /// The store is full. Existing objects can still be read and deleted.
    Full,
}

impl Fault {
    /// One fault of each kind.
    pub const ALL: [Self; 10] = [
        Self::Down,
        Self::Silent,
        Self::Slow(Duration::from_millis(700)),
        Self::Flaky(5),
        Self::Denied,
        Self::Lost,
        Self::Broken,
        Self::Garbled,
        Self::Gone,
        Self::Full,
    ];
}

/// The current faults, for all machines and per machine.
#[derive(Debug, Default)]
pub(super) struct Faults {
    all: Option<Fault>,
    machines: BTreeMap<String, Fault>,
    /// Number of calls made under [`Fault::Flaky`].
    calls: u32,
}

impl Faults {
    pub(super) fn set(&mut self, machine: Option<&str>, fault: Fault) {
        match machine {
            Some(machine) => drop(self.machines.insert(machine.to_owned(), fault)),
            None => self.all = Some(fault),
        }
    }

    pub(super) fn clear(&mut self, machine: &str) {
        self.machines.remove(machine);
    }

    /// Returns the current fault for `machine`.
    pub(super) fn of(&self, machine: &str) -> Option<Fault> {
        self.machines.get(machine).copied().or(self.all)
    }

    /// Counts a call by `machine`, and returns the fault that affects it.
    pub(super) fn meet(&mut self, machine: &str) -> Option<Fault> {
        let fault = self.of(machine)?;
        if let Fault::Flaky(nth) = fault {
            self.calls = self.calls.wrapping_add(1);
            return self.calls.is_multiple_of(nth.max(1)).then_some(fault);
        }
        Some(fault)
    }
}
