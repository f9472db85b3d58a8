//! Counts of the events in a run, for the summary over many seeds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use serde::{Deserialize, Serialize};

/// The effects of a crash on writes that were not synced.
pub const LOSSES: [&str; 2] = ["LostWrites", "TornWrites"];

/// The kinds of calls that must each succeed at least once in a large batch of seeds.
pub const ASKED: [&str; 22] = [
    "save",
    "upload",
    "patch",
    "patched copy",
    "compaction",
    "load",
    "trusting load",
    "load --claim",
    "load --stale",
    "claim",
    "renew",
    "release",
    "rm",
    "pin",
    "unpin",
    "watch",
    "drain",
    "remove a node",
    "cut",
    "move",
    "rollback",
    "rule",
];

/// The counters of one run. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct Tally(Rc<RefCell<Counts>>);

/// The counts of one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts {
    /// Injected faults, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Calls, by operation and result.
    pub calls: BTreeMap<String, u64>,
    /// Rejections by the state machine, by kind.
    pub rejections: BTreeMap<String, u64>,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// Number of names that were searched for a linearisation.
    pub searched: u64,
    /// Number of names that the search skipped, mostly for having too many calls.
    pub left_out: u64,
}

impl Tally {
    /// Counts an injected fault.
    pub fn fault(&self, kind: &str) {
        *self.0.borrow_mut().faults.entry(kind.to_owned()).or_default() += 1;
    }

    /// Counts the writes that crashes lost or tore.
    pub fn losses(&self, lost: u64, torn: u64) {
        for (kind, count) in LOSSES.iter().zip([lost, torn]).filter(|(_, count)| *count > 0) {
            *self.0.borrow_mut().faults.entry((*kind).to_owned()).or_default() += count;
        }
    }

    /// Counts a finished call.
    pub fn call(&self, what: String) {
        *self.0.borrow_mut().calls.entry(what).or_default() += 1;
    }

    /// Returns the numbers of finished calls and injected faults.
    pub fn so_far(&self) -> (u64, u64) {
        let counts = self.0.borrow();
        (counts.calls.values().sum(), counts.faults.values().sum())
    }

    /// Counts the names that the linearisability search covered and skipped.
    pub fn searched(&self, names: usize, left_out: usize) {
        let mut counts = self.0.borrow_mut();
        counts.searched += names as u64;
        counts.left_out += left_out as u64;
    }

    /// Returns all counts. The caller takes `rejections` from the trace.
    pub fn counts(&self, rejections: BTreeMap<String, u64>, virtual_ms: u64) -> Counts {
        Counts { rejections, virtual_ms, ..self.0.borrow().clone() }
    }
}

impl Counts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        let sum = |into: &mut BTreeMap<String, u64>, from: &BTreeMap<String, u64>| {
            from.iter().for_each(|(kind, count)| *into.entry(kind.clone()).or_default() += count);
        };
        sum(&mut self.faults, &other.faults);
        sum(&mut self.calls, &other.calls);
        sum(&mut self.rejections, &other.rejections);
        self.virtual_ms += other.virtual_ms;
        self.searched += other.searched;
        self.left_out += other.left_out;
    }
}
