//! The settings of an agent.

use std::path::PathBuf;
use std::time::Duration;

use cairn_store::segment::Ack;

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
    /// The path of the state, for messages.
    pub state: PathBuf,
    /// The copies that a save waits for.
    pub ack: Ack,
    /// Interval between two saves. `None`: only on request and at the end.
    pub every: Option<Duration>,
    /// Time between asking the command to stop and killing it.
    pub grace: Duration,
    /// Number of consecutive restarts before the agent releases the lease.
    pub restarts: u32,
    /// Maximum time that the cluster may be unreachable before the name is owned. `None` means no limit.
    pub timeout: Option<Duration>,
    /// Time for which the last save is retried.
    pub last_save: Duration,
    /// Whether a command writes the snapshots, which requires the application to be running.
    pub live_snapshot: bool,
    /// Interval between two health checks. `None`: there is no check.
    pub health_every: Option<Duration>,
    /// Number of consecutive failed health checks after which the command counts as crashed.
    pub health_failures: u32,
}

impl Default for Settings {
    /// The defaults of `cairn run`.
    fn default() -> Self {
        Self {
            standby: false,
            managed: false,
            resumed: false,
            leased: true,
            state: PathBuf::new(),
            ack: Ack::All,
            every: Some(Duration::from_secs(10)),
            grace: Duration::from_secs(10),
            restarts: 5,
            timeout: None,
            last_save: Duration::from_secs(30),
            live_snapshot: false,
            health_every: None,
            health_failures: 3,
        }
    }
}
