//! The lasting facts about a name that agents run: which nodes have an agent, and how its command has fared.
//!
//! Agents record only rare events here, as [`Report`]s. Their frequent status stays out of the log.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::access::Right;
use crate::id::NodeId;
use crate::level::Level;
use crate::safety::Cause;
use crate::segment::{Epoch, Version};
use crate::time::{LogTime, WallTime};

/// Longest time between two failures that counts towards [`Failing::span`]. Two short incidents on different days thus
/// do not add up to a long one.
pub const FAILURE_GAP_MAX: Duration = Duration::from_secs(30);
/// Maximum size of [`Failing::nodes`].
const FAILED_NODES_MAX: usize = 16;

/// The replicated state of a segment that has had an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    /// The nodes on which an agent has started and was not stopped on purpose. Some may have been removed since.
    pub agents: BTreeSet<NodeId>,
    /// Whether the command has completed or was stopped on purpose, and no agent has started it since.
    pub is_stopped: bool,
    /// The version from which the command was last started.
    pub started_from: Option<Version>,
    /// The last such version from which it ran well.
    pub proven: Option<Version>,
    /// The time after which all work comes from runs that have failed, or have not yet run well.
    pub worked_until: Option<WallTime>,
    /// The epoch of the last report of an owner.
    pub reported_epoch: Epoch,
    /// The failures since the command last ran well.
    pub failing: Option<Failing>,
    /// The last step back to an older version, for as long as the abandoned version is pinned.
    pub fell_back: Option<FellBack>,
    /// Log time at which the current maintenance began.
    pub maintenance_since: Option<LogTime>,
    /// The versions that only agents have pinned.
    pub pins: BTreeSet<Version>,
    /// The pins that are older than this record. Only an agent's mark can show that such a pin is its own.
    pub earlier_pins: BTreeSet<Version>,
    /// The node that may commit versions in this epoch, in place of an owner that is down.
    pub deputy: Option<(Epoch, NodeId)>,
}

impl Application {
    /// Returns whether an agent may remove the pin of this version.
    pub(crate) fn may_unpin(&self, version: Version) -> bool {
        let is_abandoned = self.fell_back.is_some_and(|step| step.from == version);
        let is_of_agent = self.pins.contains(&version) || self.earlier_pins.contains(&version);
        is_of_agent && !is_abandoned && !self.may_go_back_to(version)
    }

    /// Returns whether a failing command may still need this version, because it is from before the failures.
    pub(crate) fn may_go_back_to(&self, version: Version) -> bool {
        self.failing.as_ref().is_some_and(|failing| version <= failing.head)
    }

    /// Records that the command has run well, or has ended on purpose.
    pub(crate) fn end_failures(&mut self) {
        self.failing = None;
        self.worked_until = None;
    }

    /// Records a failure of the command on `node`.
    pub(crate) fn add_failure(&mut self, node: NodeId, head: Version, now: LogTime) {
        let first = Failing { span: Duration::ZERO, last: now, head, nodes: BTreeSet::new(), has_fallen_back: false };
        let failing = self.failing.get_or_insert(first);
        let gap = Duration::from_millis(now.0.saturating_sub(failing.last.0));
        failing.span = failing.span.saturating_add(gap.min(FAILURE_GAP_MAX));
        failing.last = now;
        if failing.nodes.len() < FAILED_NODES_MAX {
            failing.nodes.insert(node);
        }
    }
}

/// Consecutive failures of a command, under any number of agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failing {
    /// The time for which the command has kept failing. See [`FAILURE_GAP_MAX`].
    pub span: Duration,
    /// Log time of the last failure.
    pub last: LogTime,
    /// The newest version at the first failure.
    pub head: Version,
    /// The nodes on which it has failed.
    pub nodes: BTreeSet<NodeId>,
    /// Whether these failures have caused [`Application::fell_back`].
    pub has_fallen_back: bool,
}

/// An agent's step back to an older version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FellBack {
    /// The abandoned version.
    pub from: Version,
    /// The version from which the command was started instead.
    pub to: Version,
    /// The time of the step.
    pub at: WallTime,
    /// The newest version at that time.
    pub head: Version,
}

impl FellBack {
    /// Returns whether the command has worked with the older state. An agent saves no version before that.
    pub fn has_worked(&self, head: Version) -> bool {
        head > self.head
    }
}

/// An event that an agent records in its [`Application`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// The agent stands by.
    Joined,
    /// The agent exits on purpose.
    Left,
    /// The agent pins a version.
    Pin(Version),
    /// The agent removes a pin, unless a person has set it.
    Unpin(Version),
    /// The agent owns the name in this epoch.
    Owner(Epoch, OwnerReport),
    /// The agent's files may not continue this newest version, which therefore gets a safety pin. Since level 6.
    Safeguard(Version, Cause),
    /// The agent's disk has no room for a save, so a safety pin on its node gives way. Since level 6.
    NoRoom,
    /// The agent has files for a name without a version. No other node may claim it before they are saved. Since level 6.
    HasFiles,
}

impl Report {
    /// Returns the level from which a cluster records the report.
    pub fn level(self) -> Level {
        match self {
            Self::Joined | Self::Left | Self::Pin(_) | Self::Unpin(_) | Self::Owner(..) => Level::APPLICATIONS,
            Self::Safeguard(..) | Self::NoRoom => Level::SAFETY_PINS,
            Self::HasFiles => Level::FIRST_FILES,
        }
    }

    /// Returns the right on the name that the report needs.
    pub fn right(self) -> Right {
        match self {
            Self::Pin(_) | Self::Unpin(_) | Self::Owner(_, OwnerReport::Steady(_) | OwnerReport::FellBack(_)) => {
                Right::Save
            }
            Self::Safeguard(..) | Self::NoRoom => Right::Save,
            Self::Joined | Self::Left | Self::HasFiles | Self::Owner(..) => Right::Claim,
        }
    }
}

/// An event that only the owner's agent records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerReport {
    /// The command starts from this version. `None`: from a state that no version has.
    Started(Option<Version>),
    /// The command has run well for a minute. The agents' pins below this version are no longer needed.
    Steady(Version),
    /// The command has failed.
    Failed,
    /// The command has completed, or was stopped on purpose.
    Stopped,
    /// The agent abandons the newest version for this one. The abandoned version stays pinned until an operator unpins
    /// it, an agent starts from it after all, or later failures cause another step back.
    FellBack(Version),
    /// The agent lets this node commit its saves, because its own node is down.
    Deputy(NodeId),
}
