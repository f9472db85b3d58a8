//! The request for the applications: the names that failover agents run.

mod serving;

use std::net::IpAddr;
use std::time::Duration;

use cairn_store::application::FellBack;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

pub use serving::{Disruption, DisruptionKind, Readiness, Starts, TrackRecord};

/// Time for which a command without a health check must run before it counts as healthy.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// A request for one page of applications, ordered by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListApps {
    /// List only names with this prefix.
    pub prefix: String,
    /// The last name of the previous page.
    pub after: Option<Name>,
    /// Maximum number of applications, up to [`PAGE_MAX`](super::PAGE_MAX).
    pub limit: u32,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
    /// Reply at once from the node's last periodic check. A node before release 0.5.0 ignores this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_stale: bool,
}

/// The reply to [`ListApps`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Apps {
    /// The applications that the caller may see.
    pub apps: Vec<App>,
    /// The executors whose agents are unknown, because they do not reply or an upgrade has not finished.
    pub silent_nodes: Vec<NodeName>,
    /// Whether an unfinished upgrade keeps nodes from reporting their agents.
    #[serde(default)]
    pub needs_upgrade: bool,
    /// Whether a node of the cluster has global storage.
    #[serde(default)]
    pub has_global_storage: bool,
}

/// A name that has an agent, or has had one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// The segment's name.
    pub name: Name,
    /// Whether the command runs.
    pub state: AppState,
    /// The owner. `None` after a release.
    pub node: Option<NodeName>,
    /// The segment's epoch. `None` until the name is registered.
    pub epoch: Option<Epoch>,
    /// The newest version.
    pub head: Option<Version>,
    /// Time at which the newest version was committed.
    pub saved: Option<WallTime>,
    /// Start of the running command, by its machine's clock. Agents of 0.2.0 do not report it.
    pub since: Option<WallTime>,
    /// Time since that start.
    pub running_for: Option<Duration>,
    /// The result of the health check. `None` if there is no check, or no running command.
    pub health: Option<Check>,
    /// Time since the agent noticed an unsaved change, or zero. `None` without a report from the owner's agent.
    pub unsaved_for: Option<Duration>,
    /// Length of the last pause. `None` if the command was never paused.
    pub pause: Option<Duration>,
    /// Time for which the command has kept failing. `None` once it has run well for a minute.
    pub failing_for: Option<Duration>,
    /// Whether takeovers are disabled.
    pub maintenance: bool,
    /// The last step back to an older version, until the abandoned version is unpinned.
    pub fell_back: Option<FellBack>,
    /// The agents on other nodes, the most up-to-date first.
    pub standbys: Vec<Standby>,
    /// The problems that need an operator.
    pub alarms: Vec<Alarm>,
    /// The work that a failure would lose.
    #[serde(default)]
    pub exposure: Exposure,
    /// The reasons why writes are less safe than they seem.
    #[serde(default)]
    pub warnings: Vec<Warning>,
    /// The way in which the state is saved. `None` without an agent of release 0.4.0 or newer.
    #[serde(default)]
    pub mode: Option<Mode>,
    /// The addresses that follow the application.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// The takeover by the owner's agent. `None` if that agent has not stood by for another node.
    #[serde(default)]
    pub takeover: Option<Takeover>,
    /// The node whose files a name without a version waits for, while no agent runs there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_node: Option<NodeName>,
    /// The reason why the owner serves no clients, if it knows of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disruption: Option<Disruption>,
    /// The [`Readiness::release`] of the owner, or of the last one that has reported any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The node whose agent passes alarms to its `--notify` command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notifier: Option<NodeName>,
}

/// A change of the owner, as the new owner's agent has measured it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The end of the former ownership.
    pub cause: TakeoverCause,
    /// Time from the former owner's last renewal, or from its release, to the start of the command.
    pub length_ms: u64,
    /// Estimate of the longest time whose writes are lost. It is 0 if no synced write was lost, and `None` if unknown.
    pub lost_ms: Option<u64>,
    /// The reason why the loss is unknown under `--sync`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unproven: Option<Unproven>,
}

/// The reason why a takeover under `--sync` is not known to have every synced write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unproven {
    /// No keeper of the commit log has stayed up, and not all of them have shown an intact log.
    RestartedKeepers,
    /// A keeper has more records than the closed log.
    SurplusRecords,
    /// The owner's node has no record of the takeover, for example after its restart.
    Unrecorded,
    /// A container can write to a mount outside the state. This reason holds without `--sync` too.
    UnsavedVolume,
    /// A reason of a later release.
    #[serde(other)]
    Other,
}

/// The way in which an ownership has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TakeoverCause {
    /// The lease has expired, because the owner died or was cut off.
    Expiry,
    /// The owner has released the name, for a move, a stop or after failures.
    Release,
}

/// The way in which an agent saves its state: `--sync`, or the value of `--capture`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the flags describe them")]
pub enum Mode {
    Auto,
    Pause,
    Closed,
    Mount,
    Sync,
    /// A mode of a later release.
    #[serde(other)]
    Other,
}

impl Mode {
    /// Returns the word in JSON and tables.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Pause => "pause",
            Self::Closed => "closed",
            Self::Mount => "mount",
            Self::Sync => "sync",
            Self::Other => "other",
        }
    }
}

/// Upper bounds of the age of the oldest change that a place lacks. `None` means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// The bound for a change that no version has.
    pub unsaved: Option<Duration>,
    /// The bound for a change that no other machine has.
    pub unreplicated: Option<Duration>,
    /// The bound for a change that global storage lacks. Also `None` without global storage.
    pub unarchived: Option<Duration>,
}

impl App {
    /// Returns a key that sorts applications with alarms first, and those with warnings next.
    pub fn urgency(&self) -> impl Ord + use<> {
        (self.alarms.is_empty(), self.warnings.is_empty())
    }

    /// Returns whether a standby is known to have another release than the owner.
    pub fn has_other_release(&self, standby: &Standby) -> bool {
        let theirs = standby.readiness.as_ref().and_then(|readiness| readiness.release.as_ref());
        theirs.zip(self.release.as_ref()).is_some_and(|(theirs, own)| theirs != own)
    }

    /// Returns whether the command runs and passes its health check or, without one, has run for 5 s.
    pub fn is_healthy(&self) -> bool {
        self.running_for
            .is_some_and(|span| self.health.map_or(span >= HEALTHY_AFTER, |check| check == Check::Passing))
    }
}

/// The state of an application's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AppState {
    /// The command runs on the owner.
    Running,
    /// The owner's agent loads the state, or waits to restart the command.
    Starting,
    /// The owner's agent stops the command, or saves its last state.
    Stopping,
    /// The command has completed, or was stopped on purpose.
    Stopped,
    /// No agent holds the name.
    Down,
    /// The command may run, but there is no report from its agent.
    Unknown,
}

impl AppState {
    /// All states.
    pub const ALL: [Self; 6] =
        [Self::Running, Self::Starting, Self::Stopping, Self::Stopped, Self::Down, Self::Unknown];

    /// Returns the word in JSON, tables and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// The result of a running command's health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// No check has passed since the command started.
    Starting,
    /// The last check passed.
    Passing,
    /// The last check failed, and an earlier one passed.
    Failing,
}

impl Check {
    /// Returns the word in JSON and tables.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Passing => "passing",
            Self::Failing => "failing",
        }
    }
}

/// An agent that waits to take over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The agent's node.
    pub node: NodeName,
    /// Whether it can take over: its loads succeed, its node is not draining, and the placement does not exclude it.
    pub eligible: bool,
    /// The version at the agent's path. `None` if it has written none, or is of release 0.2.0.
    pub version: Option<Version>,
    /// Number of newer versions.
    pub behind: Option<u64>,
    /// Age of the oldest newer version that is still kept; zero if there is none.
    pub lag: Option<Duration>,
    /// The verification of its files for moves. `None` if the agent or its node is older than release 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
    /// The evidence that it could start. `None` under a cluster manager, and before release 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Readiness>,
    /// Whether the application has served no clients on its machine, and has not served for an hour anywhere since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_given_up: bool,
}

impl Standby {
    /// Returns the reason why it could not start the application, if it knows of one.
    pub fn obstacle(&self) -> Option<&str> {
        self.readiness.as_ref()?.obstacle.as_deref()
    }
}

/// A standby's verification of its files, for the last move to its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// The order of that move. `None` before the first one.
    pub order: Option<RequestId>,
    /// Whether the files have passed, or were loaded again.
    pub is_done: bool,
}

/// A problem of an application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// The kind of problem.
    #[serde(rename = "type")]
    pub kind: AlarmKind,
    /// The line in `cairn cluster health`.
    pub message: String,
}

/// The kind of an [`Alarm`]. Clients of 0.3.0 cannot read any other, so new kinds belong to [`WarningKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmKind {
    /// The command should run, and does not.
    RunsNowhere,
    /// A change of the state is overdue.
    NotSaved,
    /// An agent has abandoned the newest version.
    FellBack,
    /// Every standby has disappeared without being stopped.
    NoStandby,
    /// The placement excludes every node that could run the command.
    Unplaceable,
    /// A maintenance may have been forgotten.
    LongMaintenance,
}

impl AlarmKind {
    /// All kinds, the most urgent first.
    pub const ALL: [Self; 6] = [
        Self::RunsNowhere,
        Self::NotSaved,
        Self::FellBack,
        Self::NoStandby,
        Self::Unplaceable,
        Self::LongMaintenance,
    ];

    /// Returns the word in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::RunsNowhere => "runs_nowhere",
            Self::NotSaved => "not_saved",
            Self::FellBack => "fell_back",
            Self::NoStandby => "no_standby",
            Self::Unplaceable => "unplaceable",
            Self::LongMaintenance => "long_maintenance",
        }
    }
}

/// A reason why an application or its writes are less safe than they seem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// The kind of risk.
    #[serde(rename = "type")]
    pub kind: WarningKind,
    /// The line in `cairn cluster health`.
    pub message: String,
    /// Whether the cluster counts as unhealthy.
    pub fails_health: bool,
}

/// The kind of a [`Warning`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    /// A process writes the files below the mount.
    Bypass,
    /// The command runs, and nothing has ever been saved.
    NoVersion,
    /// Files that may have unsaved changes were moved aside.
    MovedAside,
    /// There is a standby, but the loss of one machine would end the quorum.
    FragileQuorum,
    /// The command runs with `--sync`, and writes but hardly ever syncs.
    RarelySyncs,
    /// There is a standby, and an agent starts containers that it cannot stop.
    Unfenced,
    /// A container can write to a mount outside the state.
    UnsavedVolume,
    /// The service was added with different settings on two machines.
    SettingsDiffer,
    /// The application continues under `--allow-single-copy`, and no other node has its newest version.
    SingleCopy,
    /// Files that were changed during a stop have replaced the newest version.
    ChangedFiles,
    /// A keeper has records of a commit log that no version has.
    SurplusRecords,
    /// The path of an agent no longer leads to the files on which it has started.
    CoveredPath,
    /// A machine has files that were never saved, or on which its agent refuses to start.
    UnusedFiles,
    /// The owner serves no clients, or this node cannot find out whether it does.
    NotServing,
    /// A standby lacks the program, an image or a link.
    StandbyNotReady,
    /// A standby has another program or other images than the owner.
    ReleaseDiffers,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl WarningKind {
    /// The kinds that this release raises, the most urgent first.
    pub const ALL: [Self; 16] = [
        Self::SurplusRecords,
        Self::CoveredPath,
        Self::Bypass,
        Self::Unfenced,
        Self::NotServing,
        Self::SingleCopy,
        Self::NoVersion,
        Self::UnsavedVolume,
        Self::StandbyNotReady,
        Self::ReleaseDiffers,
        Self::UnusedFiles,
        Self::MovedAside,
        Self::ChangedFiles,
        Self::FragileQuorum,
        Self::RarelySyncs,
        Self::SettingsDiffer,
    ];

    /// Returns the word in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Bypass => "bypass",
            Self::NoVersion => "no_version",
            Self::ChangedFiles => "changed_files",
            Self::MovedAside => "moved_aside",
            Self::FragileQuorum => "fragile_quorum",
            Self::RarelySyncs => "rarely_syncs",
            Self::Unfenced => "unfenced",
            Self::SingleCopy => "single_copy",
            Self::CoveredPath => "covered_path",
            Self::UnusedFiles => "unused_files",
            Self::UnsavedVolume => "unsaved_volume",
            Self::SettingsDiffer => "settings_differ",
            Self::SurplusRecords => "surplus_records",
            Self::NotServing => "not_serving",
            Self::StandbyNotReady => "standby_not_ready",
            Self::ReleaseDiffers => "release_differs",
            Self::Other => "other",
        }
    }
}
