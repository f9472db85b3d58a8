//! The settings of an agent.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_protocol::api::apps::Mode;
use cairn_store::segment::Ack;

/// The way in which the files of a running command are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Capture {
    /// Pause the command if a file is open for writing or the state keeps changing, but wait for a checkpoint that is
    /// being written.
    #[default]
    Auto,
    /// Take a cut for each save, without waiting.
    Pause,
    /// Never pause the command. Save an open file only once it has held still for an interval.
    Closed,
    /// Track the command's writes through a file system over its state. A pause then does not grow with the state.
    Mount,
    /// Like `Mount`, but each fsync of the command waits for a version, and the command is never paused.
    Sync,
}

impl Capture {
    /// Returns whether the command runs on a mount.
    pub fn is_mounted(self) -> bool {
        matches!(self, Self::Mount | Self::Sync)
    }

    /// Returns whether every save of the running command is a cut.
    pub(super) fn always_cuts(self) -> bool {
        self == Self::Pause || self.is_mounted()
    }
}

impl From<Capture> for Mode {
    fn from(capture: Capture) -> Self {
        match capture {
            Capture::Auto => Self::Auto,
            Capture::Pause => Self::Pause,
            Capture::Closed => Self::Closed,
            Capture::Mount => Self::Mount,
            Capture::Sync => Self::Sync,
        }
    }
}

/// The settings of an agent.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Wait while another node holds the lease, and take over when it expires.
    pub standby: bool,
    /// Let a cluster manager decide when to take over and when to release the name. There is no command to run.
    pub managed: bool,
    /// With `managed`: the previous agent was killed while promoted. Claim the name again and save the state, unless
    /// another node has owned the name since.
    pub resumed: bool,
    /// Claim the name with a lease, and renew it.
    pub leased: bool,
    /// Whether the command outlasts an expired lease, usually frozen by the guard. The agent then revives that lease.
    pub freezes: bool,
    /// The path of the state, for messages.
    pub state: PathBuf,
    /// The copies that a save waits for.
    pub ack: Ack,
    /// Whether a save needs no replica while all nodes that could hold one are down.
    pub allows_single_copy: bool,
    /// Interval between two saves. `None`: only on request and at the end.
    pub every: Option<Duration>,
    /// The way in which the state is read.
    pub capture: Capture,
    /// Whether a command runs before each inspection of the state.
    pub before_save: bool,
    /// Whether a command runs after each save.
    pub after_save: bool,
    /// The signal that asks the command to stop. `None`: the signal that the agent has received, or else SIGTERM.
    pub stop_signal: Option<i32>,
    /// Time between asking the command to stop and killing it.
    pub grace: Duration,
    /// Number of consecutive restarts before the agent releases the lease.
    pub restarts: u32,
    /// The agent's exit code after the last restart. `None`: the command's.
    pub failure_code: Option<u8>,
    /// Maximum time that the cluster may be unreachable before the name is owned. `None` means no limit.
    pub timeout: Option<Duration>,
    /// Time for which the last save is retried.
    pub last_save: Duration,
    /// Keep the lease and retry for as long as the last save fails, whatever the reason.
    pub must_save: bool,
    /// Whether a command writes the snapshots, which requires the application to be running.
    pub live_snapshot: bool,
    /// Interval between two health checks. `None`: there is no check.
    pub health_every: Option<Duration>,
    /// Number of consecutive failed health checks after which the command counts as crashed.
    pub health_failures: u32,
    /// Time after a start for which failed health checks do not count, unless one has succeeded.
    pub health_start: Duration,
    /// Most good work that a failing command may give up. Zero allows only skipping half a checkpoint.
    pub fall_back: Duration,
    /// Time for which the agent's node may be down before the agent hands the name over. `None`: it never does.
    pub hand_over_after: Option<Duration>,
    /// Whether a command runs whenever the whole state is found to be saved.
    pub heartbeat: bool,
    /// Whether [orphaned](super::Orphan) files may become the first version.
    pub accepts_orphans: bool,
    /// Whether to wait instead of exiting if they may not, because a service manager would start the agent again.
    pub waits_if_refused: bool,
    /// Whether the agent has just taken its history from another machine.
    pub follows_other_machine: bool,
}

impl Default for Settings {
    /// The defaults of `cairn run`.
    fn default() -> Self {
        Self {
            standby: false,
            managed: false,
            resumed: false,
            leased: true,
            freezes: false,
            state: PathBuf::new(),
            ack: Ack::All,
            allows_single_copy: false,
            every: Some(Duration::from_secs(10)),
            capture: Capture::Auto,
            before_save: false,
            after_save: false,
            stop_signal: None,
            grace: Duration::from_secs(10),
            restarts: 5,
            failure_code: None,
            timeout: None,
            last_save: Duration::from_secs(30),
            must_save: false,
            live_snapshot: false,
            health_every: None,
            health_failures: 3,
            health_start: Duration::from_secs(60),
            fall_back: Duration::from_secs(600),
            hand_over_after: Some(Duration::from_secs(10)),
            heartbeat: false,
            accepts_orphans: false,
            waits_if_refused: false,
            follows_other_machine: false,
        }
    }
}
