//! The machine's requests to its driver.

use std::time::Duration;

use cairn_client_protocol::fault::Fault;
use cairn_store::application::Report;
use cairn_store::safety::Cause;
use cairn_store::segment::{Ack, Epoch, Version};
use serde::Serialize;

use super::mark::Mark;
use super::origin::Origin;

/// A request to the driver. If an action lists replies, the driver sends exactly one of these events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Fetch the segment's details and check the path. Reply: `Seen` or `Failed`.
    Look {
        /// Wait for a change first.
        wait: bool,
        /// Also check the path.
        path: bool,
    },
    /// Load the newest version to this node. Reply: `Received` or `Failed`.
    Receive {
        /// Also write it to the path. Existing state that is not a copy of a version is moved aside.
        to_path: bool,
    },
    /// Durably write the mark next to the path. There is no reply.
    Write(Mark),
    /// Claim the name. Reply: `Claimed`, `Refused` or `Failed`. `Renewed` and `LeaseLost` may follow.
    Claim {
        /// The epoch that must be current. `None`: the name must be new, and is registered.
        if_epoch: Option<Epoch>,
    },
    /// Start the command. Reply: `Started` or `NotStarted`, then `Ended`.
    Start(Option<Version>),
    /// Send a signal to the command.
    Signal(i32),
    /// Kill the command and its descendants.
    Kill,
    /// Run the health check. Reply: `Checked`.
    CheckHealth,
    /// Inspect the state at the path before the next action, without a hook and beside any save. Reply: `Glanced`,
    /// unless there is no state.
    Glance,
    /// Abandon any save in progress, and search for a process that writes the state although the command has ended.
    /// Reply: `OtherWriter`.
    FindWriter {
        /// Time for which the state must have been unchanged.
        quiet: Duration,
        /// Whether any change since the last save counts.
        since_save: bool,
    },
    /// Abandon any save in progress, run `--before-save`, and inspect the state at the path.
    /// Reply: `Inspected` or `NotSaved`.
    Inspect {
        /// Whether the application is running, so that a snapshot command can be used.
        live: bool,
    },
    /// Read all files of the state as of one instant. Reply: `Cut`.
    Cut {
        /// Whether to pause the command meanwhile.
        pause: bool,
    },
    /// Run `--after-save`, with the version that matches the path. Reply: `AfterSaved`.
    AfterSave(Option<Version>),
    /// Pin a version. Reply: `Pinned` or `NotPinned`.
    Pin(Version),
    /// Give the newest version a safety pin. Reply: `Safeguarded`, or `NotPinned` with a transient fault.
    Safeguard(Version, Cause),
    /// Remove a pin that this agent set. Reply: `Unpinned` or `NotPinned`.
    Unpin(Version),
    /// Save the inspected state, and sync it at the path so that a power cut cannot leave it older than the newest
    /// version. Reply: `Saved` or `NotSaved`.
    Save {
        /// The copies to wait for. `None` uses the user's setting.
        ack: Option<Ack>,
        /// Whether to save the cut that was just taken, instead of a copy or a snapshot.
        cut: bool,
        /// The origin to record with the version.
        origin: Origin,
    },
    /// Fetch the name's versions and failures. Reply: `Reviewed` or `Failed`.
    Review,
    /// Move the state at the path aside and load this older version, or else the newest. Reply: `WentBack` or `Failed`.
    GoBack(Option<Version>),
    /// Record an event in the cluster, in the background. There is no reply.
    Report(Report),
    /// Run `--heartbeat` in the background, with the version that matches the path. There is no reply.
    Heartbeat(Version),
    /// Commit the bytes of this version as the newest, for the operator's task. Reply: `RolledBack`.
    RollBack(Version),
    /// Report to the operator why the task was not done. There is no reply.
    Decline(String),
    /// Like `Decline`, and once the task can no longer take effect, like `Look` at the path. Reply: `Seen` or `Failed`.
    Withdraw(String),
    /// Check that the operator still waits for the task. Reply: `Confirmed`.
    Confirm,
    /// Release the name, which is owned in this epoch. Reply: `Released`.
    Release(Epoch),
    /// Show the user a message.
    Say(Note),
    /// Exit the agent. No events follow.
    Exit(Exit),
}

/// A message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The type of event.
    pub topic: Topic,
    /// The epoch of the ownership.
    pub epoch: Option<Epoch>,
    /// The newest version.
    pub version: Option<Version>,
    /// Human-readable description.
    pub text: String,
    /// Whether to suppress the message if it repeats the previous one of its topic.
    pub once: bool,
}

/// The subject of a note. The names are part of the JSON interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// The agent is waiting for the cluster to reply or for another transient error to clear.
    Waiting,
    /// Another node holds the lease.
    StandingBy,
    /// A version was written to the path.
    Applied,
    /// The previous content of the path was moved aside.
    Replaced,
    /// This node owns the name.
    Claimed,
    /// The command has started.
    Started,
    /// A version was saved.
    Saved,
    /// A save failed or was deferred. It will be retried.
    SaveFailed,
    /// The agent received a signal to exit.
    Ending,
    /// The command has exited.
    Ended,
    /// The command will be restarted after a delay.
    Restarting,
    /// The command is being stopped, for example because the lease was not renewed in time.
    Stopping,
    /// The lease is lost.
    Lost,
    /// The lease was released.
    Released,
}

/// The result with which an agent exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The agent finished and its state is saved.
    Done,
    /// A standby's node has lost its data directory. The host starts the agent again, with the node that replaces it.
    NodeReplaced,
    /// The command failed, or its last state was not saved.
    Failed {
        /// The exit code: the command's, or 1.
        code: u8,
        /// Description of the failure.
        message: String,
        /// Suggested next step.
        hint: String,
    },
    /// Any other failure.
    Fault(Fault),
}
