//! The times of one machine's writes, with which the proofs of its agent are compared.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_agent::machine::Proof;

use super::ledger::Ledger;
use crate::invariants::aged::{self, Write};

/// The writes since the machine's boot, and the proofs that are not checked yet.
#[derive(Default)]
pub(super) struct Ages {
    written: RefCell<BTreeMap<u64, Duration>>,
    last: Cell<Option<Proof>>,
    /// Each proof with the writes that were at the path. The oracle may learn of a version after the agent.
    pending: RefCell<Vec<(Proof, Vec<Write>)>>,
}

impl Ages {
    /// Forgets the times, because the machine's clock starts again.
    pub(super) fn reboot(&self) {
        self.written.take();
    }

    pub(super) fn wrote(&self, step: u64, now: Duration) {
        self.written.borrow_mut().insert(step, now);
    }

    /// Records the agent's proof, if it is new. Steps from another machine or boot are older than any proof.
    pub(super) fn reported(&self, proof: Option<Proof>, steps: impl FnOnce() -> Vec<u64>) {
        let last = self.last.replace(proof);
        let Some(proof) = proof.filter(|_| proof != last) else { return };
        let written = self.written.borrow();
        let writes = steps().into_iter().map(|step| (step, written.get(&step).copied().unwrap_or_default()));
        self.pending.borrow_mut().push((proof, writes.collect()));
    }

    /// Checks the proofs whose versions are known.
    pub(super) fn check(&self, machine: &str, ledger: &Ledger) {
        self.pending.borrow_mut().retain(|(proof, writes)| {
            let versions = ledger.committed_since(proof.version);
            let Some((_, saved)) = versions.iter().find(|(version, _)| *version == proof.version) else {
                return versions.is_empty();
            };
            if let Some(wrong) = aged::violation(machine, *proof, writes, saved) {
                ledger.add_violation(wrong);
            }
            false
        });
    }
}
