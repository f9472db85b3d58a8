//! The machine on which an agent runs, as the [driver](super::driver) sees it.
//!
//! A host makes no decisions and keeps no knowledge about the name. `cairn` has one for Linux, and the simulation has
//! another.

#![expect(async_fn_in_trait, reason = "the driver runs on one thread, so its futures need not be `Send`")]

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Loaded;
use cairn_client_protocol::api::apps::{Disruption, Verification};
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::lease::{Moment, Term};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Verified;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Kind, Version};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::machine::{Action, Cut, Ended, Event, KnownCluster, Look, Machine, Mark, Note, OtherWriter, Print};

/// Returns whether a hung disk keeps the agent from both saving and handing over.
pub type StuckCheck = Box<dyn Fn() -> bool + Send + Sync>;

/// Everything that an agent needs apart from the cluster.
pub trait Host: Processes + StateFiles + StateScrub + StateCapture + StateMount + StateLog {
    /// The machine's clock.
    type Clock: Clock;

    /// Returns the clock.
    fn clock(&self) -> Self::Clock;

    /// Runs a task that continues while the driver's thread is blocked.
    fn spawn(&self, task: BoxFuture<'static, ()>) -> AbortHandle;

    /// Returns the name of the local node.
    fn node(&self) -> &NodeName;

    /// Returns the local node's cluster.
    fn cluster(&self) -> KnownCluster;

    /// Returns whether a node of another cluster still replies at one of its recorded endpoints.
    async fn is_alive(&self, cluster: &KnownCluster) -> bool;

    /// Returns whether the local node has lost the data directory that it had at the agent's start. May block if that
    /// directory hangs.
    fn is_node_replaced(&self) -> bool;

    /// Returns whether that directory is still in place, and does not hang.
    fn has_node(&self) -> bool {
        !self.is_node_replaced()
    }

    /// Returns the check that precedes each renewal of a lease.
    fn stuck_check(&self) -> StuckCheck {
        Box::new(|| false)
    }

    /// Returns a client of the local node.
    fn local_client(&self, timeout: Duration) -> Client;

    /// Returns a client of any node, which tries the local one first.
    fn any_client(&self, timeout: Duration) -> Client;

    /// Checks that nothing outside the agent speaks against claiming the name now. An error fails the claim.
    async fn check_claim(&self) -> Result<(), Fault> {
        Ok(())
    }

    /// Shows the user a message.
    fn say(&self, note: Note);

    /// Receives each step of the machine, before its actions are executed.
    fn observe(&self, step: &MachineStep<'_>);
}

/// An event, and the machine's reaction to it. The first step has [`Event::Tick`].
#[derive(Clone, Copy, Debug)]
pub struct MachineStep<'a> {
    /// The event.
    pub event: &'a Event,
    /// The machine after the event.
    pub machine: &'a Machine,
    /// The actions that it has returned.
    pub actions: &'a [Action],
}

/// A clock that keeps running while the machine is suspended (R5).
pub trait Clock: Clone + Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Moment;

    /// Waits until `at`.
    fn sleep_until(&self, at: Moment) -> impl Future<Output = ()> + Send;
}

/// The application's command, and the user's hooks.
pub trait Processes {
    /// A running command. Dropping it kills the command.
    type Command: GuardedCommand;

    /// Starts the command under a guard, which stops it by itself unless `terms` brings a new term in time (R5).
    async fn start(
        &self,
        epoch: Epoch,
        version: Option<Version>,
        terms: watch::Receiver<Term>,
    ) -> Result<Self::Command, Fault>;

    /// Runs a hook, if the user has set it. The error is a message for the user.
    async fn run_hook(&self, hook: Hook) -> Result<(), String>;

    /// Returns the epoch of an ownership whose agent was killed before it had run [`Hook::OnRelease`].
    fn unreleased(&self) -> Option<Epoch>;

    /// Runs the health check. The error is the reason why it failed.
    async fn check_health(&self) -> Result<(), String>;

    /// Returns whether this machine is known to lack the program or an image.
    fn is_obstructed(&self) -> bool {
        false
    }

    /// Waits until the reason why the running command serves no clients differs from `known`, and returns it.
    async fn next_disruption(&self, _known: Option<Disruption>) -> Option<Disruption> {
        std::future::pending().await
    }
}

/// A command of the user that runs around an ownership or a save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// `--on-claim`.
    OnClaim(Epoch),
    /// `--on-release`.
    OnRelease(Epoch),
    /// `--before-save`.
    BeforeSave,
    /// `--after-save`, with the version that matches the state.
    AfterSave(Option<Version>),
    /// `--heartbeat`, with the version that matches the state.
    Heartbeat(Version),
}

/// The application's command under its guard.
pub trait GuardedCommand {
    /// Waits for the guard's next message. [`GuardMessage::Ended`] and [`GuardMessage::Failed`] are final. Cancel-safe.
    async fn next(&mut self) -> GuardMessage;

    /// Sends a signal to the command.
    async fn signal(&self, number: i32);

    /// Kills the command with all its descendants.
    async fn kill(&self);

    /// Returns whether the command is known to be exiting or gone, although the guard has not reported that yet.
    fn is_exiting(&self) -> bool {
        false
    }

    /// Returns how the guard failed, if the command was killed for that reason.
    fn guard_failure(&self) -> Option<&'static str>;
}

/// A message from the guard to the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuardMessage {
    /// The command has started.
    Started {
        /// Its process id.
        pid: i32,
    },
    /// The lease was not renewed in time, so the command is being sent its stop signal.
    Stopping,
    /// The lease was not renewed in time. The command cannot run until the next term.
    Frozen,
    /// The frozen command is about to run again.
    Thawed,
    /// The command and all its descendants have exited.
    Ended(Ended),
    /// The command could not be started.
    Failed(String),
}

/// The state path, and the mark beside it.
pub trait StateFiles {
    /// Returns the kind of the state, or `None` if the path does not exist.
    fn kind(&self) -> Option<Kind>;

    /// Returns whether there is no state yet. An empty directory may count as none.
    fn is_blank(&self) -> bool;

    /// Returns whether the state is a *bare* directory: the names of all its entries start with a dot. It may be
    /// called while the command runs on the agent's mount.
    fn is_bare(&self) -> bool;

    /// Returns a number that changes when the directory is replaced, or `None` if the state is no directory.
    fn directory_id(&self) -> Option<u64>;

    /// Checks that the path still leads to the files on which the agent has started. The agent's mount must be removed.
    fn check_uncovered(&self) -> Result<(), Fault>;

    /// Returns the size in bytes, if it is known without reading the state.
    fn size(&self) -> Option<u64>;

    /// Returns whether the state has changes beside its path, which its digest does not cover.
    fn has_log(&self) -> bool;

    /// Returns the state's fingerprint, or `None` if the path does not exist.
    async fn print(&self) -> Option<Print>;

    /// Reads the whole state, and returns the digest that a version of it would have.
    async fn digest(&self) -> Option<Digest>;

    /// Returns whether a save can compare the files of the last stop with their version without reading them.
    fn has_stored_hashes(&self) -> bool {
        false
    }

    /// Returns whether the state is a loaded directory that has not changed since.
    async fn is_as_loaded(&self) -> bool;

    /// Makes the next load replace the state instead of patching it.
    async fn forget_delivered(&self);

    /// Reads the mark. Returns `None` if it is missing or damaged.
    fn read_mark(&self) -> Option<Mark>;

    /// Writes the mark durably, unless the path is [covered](Self::check_uncovered). An abandoned write must not take
    /// effect after a later one.
    async fn write_mark(&self, mark: &Mark) -> Result<(), Fault>;

    /// Moves the state aside, and returns its new path. Unless it `is_foreign`, it is deleted once it is old.
    fn put_aside(&self, is_foreign: bool) -> Result<Option<PathBuf>, Fault>;

    /// Lets the next load replace the state without leaving a copy, because a version has its content.
    fn give_up_saved(&self) -> Result<(), Fault>;

    /// Moves the unsaved logs of a single file aside, and returns the old and the new path of each.
    fn put_logs_aside(&self) -> Result<Vec<(PathBuf, PathBuf)>, Fault>;

    /// Deletes states that were moved aside, if a load of `size` bytes needs their space.
    fn make_room(&self, size: u64) -> Result<(), Fault>;

    /// Loads a version onto the node. If the options have an output, durably gives the state its content.
    async fn load(&self, client: &Client, options: LoadOptions) -> Result<Loaded, Fault>;
}

/// The verification of a standby's files on their disk. By default, there is none.
pub trait StateScrub {
    /// Whether the host verifies files.
    const SCRUBS: bool = false;

    /// Verifies the part of the loaded version at `offset`, which is 0 or the result of the last call.
    async fn verify_part(&self, _offset: u64) -> Verified {
        Verified::Unknown
    }

    /// Makes the next reads of the state come from the disk.
    async fn evict(&self) {}

    /// Reports the verification for a move to the node.
    fn report_verification(&self, _verification: Verification) {}
}

/// A hash of everything that a cut would save. It is comparable only within one mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub u128);

/// The reading of a state for its saves.
pub trait StateCapture {
    /// A state that is ready to be saved. Dropping it frees its space.
    type Staged: StagedState;

    /// Records that a command starts. With `has_closed_version`, its files are those of a version that is not a cut.
    async fn begin_run(&self, has_closed_version: bool);

    /// Frees the resources of the ownership's cuts.
    fn end_ownership(&self);

    /// Finds out whether the last save must avoid the local node's spool.
    async fn prepare_hand_over(&self) {}

    /// Checks that the path is of a type that can be saved.
    fn check(&self) -> Result<(), Fault>;

    /// Looks at the state. With `is_for_save`, a save may follow. Returns `None` if there is no state.
    async fn look(&self, is_for_save: bool) -> Option<Look>;

    /// Takes a cut, during a pause of the command if `pause` is set. Also returns the duration of the pause.
    async fn cut(&self, pause: bool) -> (Cut, Duration);

    /// Returns the fingerprint of the cut that was just taken.
    fn last_cut(&self) -> Option<Fingerprint>;

    /// Stages the cut that was just taken for the node of `client`, and makes the state at the path at least as durable.
    /// With `--sync`, takes a new cut instead, and leaves a mounted state [volatile](StateMount::is_volatile).
    /// Fails with a conflict if another cut is needed.
    async fn stage_cut(&self, client: &Client) -> Result<Self::Staged, Fault>;

    /// Stages a copy of the state. Fails if the state changes meanwhile or, unless it `may_be_open`, has a writer.
    async fn stage_copy(&self, may_be_open: bool) -> Result<Self::Staged, Fault>;

    /// Runs the snapshot command, and stages its output. Also returns whether that output is empty.
    async fn stage_snapshot(&self) -> Result<(Self::Staged, bool), Fault>;

    /// Makes the state durable at its path.
    async fn sync(&self) -> Result<(), Fault>;

    /// Waits until a sync of the state has reported a lost write. No save succeeds for the rest of the ownership, and the
    /// state is [volatile](StateMount::is_volatile). Cancel-safe.
    async fn until_damaged(&self) -> Fault;

    /// Returns a process that has the state open for writing, or changes it before it has been `quiet` for that long.
    /// With `since_save`, any change since the last save counts. The command must have ended.
    async fn find_writer(&self, quiet: Duration, since_save: bool) -> Option<OtherWriter>;

    /// Returns a clause about a process that writes the state while the running command is paused, and would outlive it.
    async fn find_lasting_writer(&self) -> Option<String> {
        None
    }

    /// Saves a staged state through the node of `client`.
    async fn save(&self, client: &Client, options: SaveOptions<Self::Staged>) -> Result<SaveOutcome, Fault>;

    /// Records that the files of the last look or cut are those of the newest version. Open files count only if they
    /// `are_in_use`: a version with half a checkpoint must not end the wait for later ones.
    fn set_saved(&self, are_in_use: bool);
}

/// The file system over the state, through which the command writes with `--capture mount` and `--sync`.
pub trait StateMount {
    /// Prepares the state for a run of the command: mounts the file system, if the settings ask for it.
    async fn mount(&self) -> Result<(), Fault>;

    /// Removes the mount, if there is one, and makes a volatile state durable. Waiting fsyncs fail.
    async fn unmount(&self);

    /// Waits until a mount no longer serves the command. Cancel-safe.
    async fn until_mount_breaks(&self);

    /// Returns whether a command has run on the state with `--sync`, and was not followed by an unmount. Its fsyncs went
    /// to the cluster instead of the disk, so the files may lack acknowledged writes after a power failure. A state
    /// of which the disk has lost a write is volatile too.
    fn is_volatile(&self) -> bool;
}

/// The fsyncs that wait on that file system with `--sync`.
pub trait WaitingFsyncs {
    /// Waits until an fsync of the command is waiting. Cancel-safe.
    async fn until_fsync(&self);

    /// Returns the number of fsyncs that have arrived so far.
    fn fsyncs(&self) -> u64;

    /// Lets the first `count` fsyncs succeed.
    fn complete_fsyncs(&self, count: u64);
}

/// The state as the subject of a commit log.
pub trait StateLog: WaitingFsyncs {
    /// The state as the log's thread sees it.
    type Cuts: LogCuts;

    /// Runs `work` on the log's thread, which may block and waits for its own sockets. A connection that `work` opens is
    /// usable only in later calls, and only until one of them fails or is cancelled.
    async fn on_log_thread<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(&Self::Cuts) -> T + Send + 'static,
    ) -> Result<T, Fault>;

    /// Records that a commit log has ended. The next patch applies to the version with this digest, which has the last
    /// confirmed cut or the one after it. With `None`, the newest version's content is unknown.
    async fn set_folded(&self, head: Option<Digest>);
}

/// The source of a commit log's records. Its plain methods may block.
pub trait LogCuts: WaitingFsyncs {
    /// Identifies a cut.
    type Id;

    /// Takes a cut. Returns `None` unless it is a patch that names `parent` and fits into a record.
    fn take_cut(&self, parent: Digest) -> Result<Option<LogCut<Self::Id>>, Fault>;

    /// Records that the log has confirmed a cut. The next patch follows it, and still names `parent`.
    fn set_appended(&self, cut: Self::Id, parent: Digest);
}

/// A cut for a commit log.
#[derive(Debug)]
pub struct LogCut<Id> {
    /// Its id.
    pub id: Id,
    /// The size of the state, in bytes.
    pub size: u64,
    /// `None` if nothing has changed.
    pub patch_file: Option<Arc<[u8]>>,
}

/// The bytes of the next version.
pub trait StagedState {
    /// Returns whether they are a file or a directory.
    fn kind(&self) -> Kind;

    /// Returns their number.
    fn size(&self) -> u64;

    /// Returns the attributes of a single file.
    fn attributes(&self) -> Option<&Attributes>;

    /// Returns their digest, or `None` if it is unknown.
    async fn digest(&self) -> Option<Digest>;
}
