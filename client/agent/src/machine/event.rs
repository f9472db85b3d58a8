//! The driver's reports to the machine.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client_protocol::api::agent::FormerOwner;
use cairn_client_protocol::api::apps::Disruption;
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::lease::{Moment, Term};
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::node::NodeName;
use cairn_store::safety::Cause;
use cairn_store::segment::{Epoch, Version};
use rustix::process::Signal;

use super::fall_back::History;

/// An input to the machine. Times use the same clock as the `now` of [`Machine::handle`](super::Machine::handle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The time returned by [`Machine::wake_at`](super::Machine::wake_at) has been reached.
    Tick,
    /// A request from a signal or a cluster manager.
    Order(Order),

    /// Reply to `Look`: the segment, if it is registered, and the origin of the state at the path.
    Seen(Option<Seen>, Here),
    /// Reply to `Receive`: the newest version is on this node, and at the path if requested.
    Received {
        /// The version number.
        version: Option<Version>,
        /// The digest of the version at the path. `None` if no version was written there.
        digest: Option<Digest>,
        /// The current fingerprint of the path.
        print: Option<Print>,
    },
    /// Reply to `Claim`: this node owns the name.
    Claimed {
        /// The registration of the name, if the claim has created it.
        registered: Option<SegmentId>,
        /// The epoch of the ownership.
        epoch: Epoch,
        /// The newest version.
        head: Option<Version>,
    },
    /// Reply to `Claim`: another node was first, or the claim is not possible.
    Refused(Fault),
    /// Reply to `Look`, `Receive`, `Claim`, `Review` or `GoBack`: the action failed.
    Failed(Fault),
    /// Reply to `Review`.
    Reviewed(History),
    /// Reply to `GoBack`: the version that is now at the path, and its fingerprint. `None` if the path was left
    /// as it is.
    WentBack(Option<(Version, Print)>),
    /// Reply to `RollBack`: the new version.
    RolledBack(Result<Version, Fault>),
    /// Reply to `Confirm`: whether the order is certainly still pending.
    Confirmed(bool),
    /// Reply to `Release`. A lease that could not be released expires by itself.
    Released(Result<(), Fault>),

    /// The lease was granted or renewed.
    Renewed(Lease),
    /// The cluster reported that the lease has ended.
    LeaseLost(Fault),

    /// The command has started with this process id.
    Started(i32),
    /// The command could not be started.
    NotStarted(String),
    /// The lease was not renewed in time, and the guard has asked the command to stop.
    Late,
    /// The guard has frozen the command, because the lease was not renewed in time.
    Frozen,
    /// The guard resumes the frozen command.
    Thawed,
    /// The command and all its descendants have exited. Includes the current fingerprint of the path.
    Ended(Ended, Option<Print>),
    /// Reply to `CheckHealth`: success, or the reason why the check failed.
    Checked(Result<(), String>),
    /// The running command has ceased to serve its clients for this reason, or serves them again.
    Disrupted(Option<Disruption>),

    /// Reply to `Inspect`: the state at the path. `None` if there is none.
    Inspected(Option<Look>),
    /// Reply to `Glance`.
    Glanced(Look),
    /// Reply to `Cut`: the result, and the time for which the command was paused.
    Cut(Cut, Duration),
    /// Reply to `FindWriter`.
    OtherWriter(Option<OtherWriter>),
    /// The disk has failed to store a write to the state, so its files may have other bytes than the command wrote.
    Damaged(Fault),
    /// A standby's node has lost its data directory.
    NodeReplaced,
    /// Reply to `AfterSave`.
    AfterSaved,
    /// Reply to `Save`: the newest version now has the inspected content.
    Saved {
        /// The version number.
        version: Version,
        /// Size in bytes. `None` if the content had already been saved.
        new: Option<u64>,
        /// Whether fewer copies than requested are durable.
        under_replicated: bool,
    },
    /// Reply to `Inspect` or `Save`: the action failed.
    NotSaved(Unsaved),
    /// The result of a commit for the command's fsyncs. The driver reports each failure, and some of the successes.
    Synced(Result<Version, Unsaved>),
    /// Reply to `Pin`: the version is pinned, by this agent (`true`) or earlier by another user.
    Pinned(Version, bool),
    /// Reply to `Safeguard`: whether the pin is set. Otherwise the cluster has no safety pins, or has refused this one.
    Safeguarded(bool),
    /// Reply to `Unpin`.
    Unpinned(Version),
    /// Reply to `Pin` or `Unpin`: the action failed.
    NotPinned(Fault),
}

/// A request to an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Stop the command with this signal, and exit.
    End(i32),
    /// Save now.
    Save,
    /// Pass a signal to the command.
    Pass(i32),
    /// Claim the name (from a cluster manager).
    Promote,
    /// Save, release the name and return to standby (from a cluster manager).
    Demote,
    /// Abandon the current order, which has timed out (from a cluster manager).
    Cancel,
    /// Stop the command for a task, which the driver has accepted. See
    /// [`Machine::takes_tasks`](super::Machine::takes_tasks).
    Execute(Task),
}

/// A task for which the agent that owns the name stops its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Save, and release the name to another node.
    HandOver,
    /// Like `HandOver`, but without an operator: the agent's own node is down, and the driver saves through another.
    Evacuate,
    /// Like `HandOver`, but without an operator: the command serves no clients, and a standby is better off.
    Relocate {
        /// See [`Relocation`](super::Relocation).
        is_application_at_fault: bool,
    },
    /// Save, make the bytes of this version the newest, and start the command from them.
    RollBack(Version),
}

/// A segment, as seen by a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The registration of the name.
    pub segment: SegmentId,
    /// The current epoch.
    pub epoch: Epoch,
    /// The current owner, if there is one.
    pub owner: Option<NodeName>,
    /// Whether the owner is this agent's node.
    pub ours: bool,
    /// The remaining time of the owner's lease. `None`: there is no lease.
    pub lease: Option<Duration>,
    /// The condition of the owner's agent, if that is another one and its lease has expired.
    pub former_owner: FormerOwner,
    /// Whether a fitter standby should claim the name first. It is false during a lease.
    pub is_outranked: bool,
    /// Whether the owner of this epoch saves with `--sync`.
    pub is_synced: bool,
    /// The newest version.
    pub head: Option<Version>,
    /// The newest version in this node's local storage.
    pub received: Option<Version>,
    /// The pinned versions.
    pub pinned: BTreeSet<Version>,
}

impl Seen {
    /// Returns the owner's name for a message.
    pub(super) fn owner_name(&self) -> String {
        self.owner.as_ref().map_or_else(|| "no node".into(), ToString::to_string)
    }
}

/// The origin of the state at the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Here {
    /// There is no state.
    Nothing,
    /// The newest version.
    Newest,
    /// An older version, unchanged.
    Copy,
    /// The state of this agent's last ownership. No other node has owned the name since, so nothing is newer.
    Ours {
        /// The state's fingerprint if the command did not exit cleanly, in which case it may be partially written.
        doubtful: Option<Print>,
        /// Whether the command has stopped in order while it had no lease. Its state is then saved as that of a stop.
        is_stopped: bool,
        /// The reason why the newest version needs a safety pin, if the state may not simply continue it.
        safeguard: Option<Cause>,
    },
    /// A state of this name that the newest version supersedes.
    Outdated,
    /// A state without a mark. It belongs to another application, or predates the use of the name here.
    Foreign,
    /// A state on which the command must not start, and which no version can replace.
    Refused(Refusal),
}

/// The reason for [`Here::Refused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The path no longer leads to the files beside the agent's mark.
    Covered,
    /// The state is left from before the name was removed.
    NameRemoved,
    /// The state is left from another cluster, which still replies.
    OtherCluster,
}

impl Here {
    /// Returns this agent's state as its command has left it.
    pub(super) fn ours(doubtful: Option<Print>) -> Self {
        Self::Ours { doubtful, is_stopped: false, safeguard: None }
    }
}

/// The deadlines of a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// Time at which a renewal is due.
    pub renew_at: Duration,
    /// Time at which the guard asks the command to stop.
    pub stop_at: Duration,
    /// Time at which the guard kills the command. Afterwards another node may own the name.
    pub kill_at: Duration,
}

impl From<Term> for Lease {
    fn from(term: Term) -> Self {
        let [renew_at, stop_at, kill_at] = [term.renew_at(), term.stop_at(), term.kill_at()].map(Moment::since_boot);
        Self { renew_at, stop_at, kill_at }
    }
}

/// The exit status of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Ended {
    /// The exit code, if the command exited by itself.
    pub code: Option<i32>,
    /// The signal that terminated the command, if any.
    pub signal: Option<i32>,
    /// Number of processes that the command left behind and that were killed.
    pub left: usize,
}

impl Ended {
    /// Returns whether the command was terminated by a signal other than SIGHUP, SIGINT, SIGTERM or its stop signal.
    pub(super) fn is_crash(&self, stop_signal: Option<i32>) -> bool {
        let requests = [Signal::HUP, Signal::INT, Signal::TERM].map(Signal::as_raw);
        self.signal.is_some_and(|signal| !requests.contains(&signal) && Some(signal) != stop_signal)
    }

    /// Returns the exit code that a shell would report, but never 0.
    pub(super) fn exit_code(&self) -> u8 {
        let code = self.code.or(self.signal.map(|signal| 128 + signal)).unwrap_or(1);
        // Code 0 gets here only if the command left processes behind, which counts as a failure.
        u8::try_from(code).ok().filter(|code| *code != 0).unwrap_or(1)
    }

    /// Describes the exit status for messages.
    pub(super) fn describe(&self) -> String {
        let how = match (self.code, self.signal) {
            (Some(code), _) => format!("ended with code {code}"),
            (None, Some(signal)) => format!("was ended by signal {signal}"),
            (None, None) => "ended".into(),
        };
        match self.left {
            0 => how,
            1 => format!("{how}, and left a process behind, which was killed"),
            left => format!("{how}, and left {left} processes behind, which were killed"),
        }
    }
}

/// A fingerprint of the state at the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Print {
    /// Identity of the file or directory. It changes when the path is replaced by a rename.
    pub file: u64,
    /// Hash of the sizes, times and inodes of its contents.
    pub content: u64,
    /// Whether `content` reflects every change. If not, the bytes must be compared.
    pub sure: bool,
}

impl Print {
    /// Returns whether the state is certainly unchanged since `before`.
    pub fn is_still(&self, before: &Self) -> bool {
        self.sure && before.sure && self == before
    }
}

/// Whether a process has a file of the state open for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// No process has a file open for writing.
    None,
    /// A process has a file open for writing.
    Open,
    /// The file system or the file's owner does not permit the test.
    Unknown,
}

/// A process that has outlived the command, or never belonged to it, and can change the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherWriter {
    /// The process and its file, as a clause for messages.
    pub description: String,
    /// Whether it has a file open for writing, but was not seen to change anything.
    pub is_idle: bool,
    /// Whether it may be the program itself, of which the command was only a client.
    pub may_be_program: bool,
}

/// The files of the state that are open for writing, including databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// No file is open.
    Nothing,
    /// A checkpoint is being written, and is probably useless until it is closed.
    Checkpoint,
    /// The files are in use, like those of a database or a log.
    Files,
}

/// The result of an attempt to take a cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cut {
    /// The cut is ready to be saved. These files were open at its instant.
    Taken(Open),
    /// The cut was dropped for this reason.
    Dropped(String),
    /// The command was stopped or has ended meanwhile.
    Interrupted,
}

/// The result of inspecting the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Look {
    /// The fingerprint of the state.
    pub print: Print,
    /// Whether a file other than a database is still being written.
    pub writer: Writer,
    /// Whether a save is always consistent, even after a crash, as with a database snapshot.
    pub sound: bool,
    /// The open files, for the decision about a cut.
    pub open: Open,
    /// Whether the state contains an SQLite database.
    pub has_database: bool,
    /// Whether the newest version is a cut.
    pub follows_cut: bool,
    /// Whether another process has saved the newest version, with other content than the agent.
    pub is_overtaken: bool,
    /// Whether the command has ended and left a directory without a visible entry.
    pub is_bare: bool,
    /// Whether the command has begun to exit, and its result is still unknown.
    pub is_exiting: bool,
    /// Whether the state is a single file, and the command has kept writing to a side file that is not saved.
    pub has_side_file: bool,
    /// Whether a cut costs only its changes, whereas a copy costs the whole state.
    pub prefers_cut: bool,
}

impl Look {
    /// Returns the look at ordinary files.
    pub fn new(print: Print, writer: Writer) -> Self {
        let open = if writer == Writer::Open { Open::Files } else { Open::Nothing };
        Self {
            print,
            writer,
            sound: false,
            open,
            has_database: false,
            follows_cut: false,
            is_overtaken: false,
            is_bare: false,
            is_exiting: false,
            has_side_file: false,
            prefers_cut: false,
        }
    }
}

/// The reason why the state was not saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unsaved {
    /// The ownership has ended, so no further saves are possible.
    Lost(Fault),
    /// The state could not be copied, for example because it changed meanwhile. A cut may succeed.
    NotCopied(Fault),
    /// The application has saved a version that may be newer than the cut, or has changed bytes that the cut needs. Another
    /// cut may succeed.
    Overtaken(Fault),
    /// A later save may succeed.
    Failed(Fault),
}
