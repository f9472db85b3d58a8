//! Actions that a scenario requests from the world. turmoil accepts them only between two steps.

use std::cell::RefCell;
use std::time::Duration;

use tokio::sync::oneshot;

/// An action on machines or on the links between two groups of hosts.
#[derive(Clone, Debug)]
pub enum Action {
    /// Cuts the power. Unsynced writes may be lost.
    Crash(Vec<String>),
    /// Restores the power.
    Start(Vec<String>),
    /// Kills the nodes' processes. The machines and their applications keep running.
    Kill(Vec<String>),
    /// Starts a killed node again, unless its machine has lost its power meanwhile.
    Respawn(String),
    /// Replaces the disks of a machine that is off with empty ones.
    Wipe(String),
    /// Makes a machine that is off and has empty disks create a cluster at its next start.
    Found(String),
    /// Discards the node of a machine that is off, but keeps its copies. The machine restarts as a new node, which
    /// creates or joins a cluster.
    LayAside {
        /// Name of the machine.
        name: String,
        /// Whether the new node creates a cluster.
        founds: bool,
    },
    /// Drops messages between the groups in both directions. Connections break permanently.
    Partition(Vec<String>, Vec<String>),
    /// Drops messages from the first group to the second, but not in the other direction.
    Deafen(Vec<String>, Vec<String>),
    /// Holds back messages between the groups, as TCP does while a cable is unplugged.
    Hold(Vec<String>, Vec<String>),
    /// Sets the highest latency between the groups.
    Slow(Vec<String>, Vec<String>, Duration),
    /// Drops this fraction of the messages between the groups. Each loss also drops the messages in flight.
    Lossy(Vec<String>, Vec<String>, f64),
    /// Restores lossless delivery at the usual latency, and releases held messages.
    Heal(Vec<String>, Vec<String>),
}

/// Queue of actions that are waiting for the end of the current step.
#[derive(Debug, Default)]
pub struct Control(RefCell<Vec<(Action, oneshot::Sender<()>)>>);

impl Control {
    /// Queues `action` and waits until it has been applied.
    pub async fn ask(&self, action: Action) {
        let (sender, done) = oneshot::channel();
        self.0.borrow_mut().push((action, sender));
        // A closed channel means that the run has ended.
        let _ = done.await;
    }

    /// Takes the queued actions.
    pub(super) fn take(&self) -> Vec<(Action, oneshot::Sender<()>)> {
        self.0.take()
    }
}
