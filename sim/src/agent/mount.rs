//! The mount of `--sync`: the fsyncs that wait on it, and the record of those that have returned.

use std::cell::RefCell;

use cairn_client_agent::host::{StateMount, StateScrub, WaitingFsyncs};
use cairn_client_protocol::fault::Fault;
use tokio::sync::watch;

use super::host::SimHost;
use super::site::Site;
use crate::invariants::synced::{self, Fsync};

/// The fsyncs of one machine's commands.
#[derive(Debug, Default)]
pub(super) struct Fsyncs {
    arrived: watch::Sender<u64>,
    answered: watch::Sender<u64>,
}

impl Fsyncs {
    /// Waits until the agent has answered a new fsync.
    pub(super) async fn wait(&self) {
        self.arrived.send_modify(|count| *count += 1);
        let own = *self.arrived.borrow();
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.answered.subscribe().wait_for(|count| *count >= own).await;
    }
}

/// The runs of a name's commands on all machines, and the fsyncs that have returned to them.
#[derive(Debug, Default)]
pub(super) struct Acknowledgements {
    /// The machine of each run, and the steps that it started with.
    runs: RefCell<Vec<(String, Vec<u64>)>>,
    fsyncs: RefCell<Vec<Fsync>>,
}

impl Acknowledgements {
    /// Records and checks the start of a command. Returns the number of its run.
    pub(super) fn began(&self, site: &Site) -> usize {
        let run = self.runs.borrow().len();
        // After a jump of the leader's clock, a former owner may start once more. It can commit nothing.
        if site.ledger.are_leases_exclusive() {
            self.runs.borrow_mut().push((site.machine.name.clone(), site.content().steps));
            self.check(site);
        }
        run
    }

    /// Records and checks the return of an fsync. The reply may reach a machine after its successor has started.
    pub(super) fn returned(&self, site: &Site, fsync: Fsync) {
        self.fsyncs.borrow_mut().push(fsync);
        self.check(site);
    }

    pub(super) fn count(&self) -> usize {
        self.fsyncs.borrow().len()
    }

    /// Checks the newest run. Only an operator's rollback may discard an fsync.
    fn check(&self, site: &Site) {
        let (runs, kept) = (self.runs.borrow(), site.ledger.since_rollback(&self.fsyncs.borrow()));
        let Some((machine, found)) = runs.last() else { return };
        for wrong in synced::violations(machine, runs.len() - 1, found, &kept) {
            site.ledger.add_violation(wrong);
        }
    }
}

impl StateScrub for SimHost {}

impl StateMount for SimHost {
    async fn mount(&self) -> Result<(), Fault> {
        if self.site.has_sync() {
            self.site.home.set_volatile()?;
            self.is_mounted.set(true);
        }
        Ok(())
    }

    async fn unmount(&self) {
        if self.is_mounted.take() {
            self.site.home.end_volatile();
        }
    }

    async fn until_mount_breaks(&self) {
        std::future::pending().await
    }

    fn is_volatile(&self) -> bool {
        self.site.home.is_volatile()
    }
}

impl WaitingFsyncs for SimHost {
    async fn until_fsync(&self) {
        let Fsyncs { arrived, answered } = &self.site.fsyncs;
        // The site outlives its host, so the wait cannot fail.
        let _ = arrived.subscribe().wait_for(|count| self.is_mounted.get() && *count > *answered.borrow()).await;
    }

    fn fsyncs(&self) -> u64 {
        *self.site.fsyncs.arrived.borrow()
    }

    fn complete_fsyncs(&self, count: u64) {
        self.site.fsyncs.answered.send_replace(count);
    }
}
