//! The requests that only agents send (R22).

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_store::application::Report;
use cairn_store::id::{NodeId, RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

use super::SegmentDetail;

/// Label of the saves of `--sync`. Its value is the epoch, in which only the agent may save new content (R23).
pub const SYNCED_IN: &str = "synced-in";

/// The words by which an agent recognises that the node which it saves through is full.
pub const NO_OWN_ROOM: &str = "has no space for";
/// The words by which it recognises a copy that would fit if its program were stopped.
pub const ONLY_IN_RESERVE: &str = "except in the program's reserve";

/// Returns whether these labels come from an agent that runs with `--sync` in this epoch.
pub fn is_synced_in(labels: &Labels, epoch: Epoch) -> bool {
    labels.get(SYNCED_IN).is_some_and(|value| *value == epoch.to_string())
}

/// A request to record an event of an agent. The reply is false if the cluster's level has no such records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendReport {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The segment's name.
    pub name: Name,
    /// The agent's node.
    pub node: NodeName,
    /// The event.
    pub report: Report,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the [`Situation`] of an application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowSituation {
    /// The segment's name.
    pub name: Name,
    /// Choose a deputy even if the owner's node is up, because the agent cannot save through it.
    #[serde(default)]
    pub is_node_sick: bool,
    /// The size of the version for which that node has no room, in bytes, or else 0.
    #[serde(default)]
    pub refused_size: u64,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// The facts on which the owner's agent decides to go back to an older version, or to hand the name over. The default
/// allows neither.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Situation {
    /// The time for which the command has kept failing, under any agent.
    pub failing_for: Duration,
    /// The newest version at the first of these failures.
    pub first_failed: Option<Version>,
    /// The time after which all work comes from the failing runs.
    pub worked_until: Option<WallTime>,
    /// Whether one of these failures was on another node than the owner.
    pub has_failed_elsewhere: bool,
    /// The last version from which the command has started and run well.
    pub proven: Option<Version>,
    /// Whether a standby would take over if the name were released.
    pub has_standby: bool,
    /// Whether there are such standbys, and the application has served no clients on any of them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_last_resort: bool,
    /// A standby's node that would accept a save. `None` while the owner is up.
    pub deputy: Option<Deputy>,
    /// The versions to which no agent may go back, because of safety pins.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub barred: BTreeSet<Version>,
    /// The pace at which the replying node scrubs. A node before release 0.5.0 does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrub: Option<ScrubPace>,
}

/// The pace at which a node verifies its copies, and a standby its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubPace {
    /// The time between two verifications.
    pub period: Duration,
    /// The maximum rate, in bytes per second.
    pub rate: u64,
}

impl Default for ScrubPace {
    fn default() -> Self {
        Self { period: Duration::from_hours(7 * 24), rate: 32 << 20 }
    }
}

/// A node that can commit versions in place of an owner that is down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deputy {
    /// Its id.
    pub node: NodeId,
    /// Its RPC address.
    pub endpoint: String,
}

/// A request for the [`FormerOwner`] of a name whose lease has expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowFormerOwner {
    /// The segment's name.
    pub name: Name,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// The condition of an agent whose lease has expired, on which a standby decides whether to claim the name (R24).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FormerOwner {
    /// It is about to claim the name for its unsaved files, or has had no time to do so since an outage of the quorum.
    Returning,
    /// Its node is marked as up, but has not replied.
    Silent,
    /// It is dead or cut off, has nothing to save, or may not own the name.
    #[default]
    Gone,
}

/// A request to renew a lease that may have expired. The reply is the duration of the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviveLease {
    /// The id, which is new for each attempt.
    pub request: RequestId,
    /// The segment's name.
    pub name: Name,
    /// The registration that the agent has claimed. A later one may reach the same epoch.
    pub segment: SegmentId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The duration of a new lease.
    pub span: Duration,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to close the commit log of an epoch, if it is open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseLog {
    /// The segment's name.
    pub name: Name,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// Longest time to wait for a quorum and a keeper.
    pub wait: Duration,
}

/// The reply to [`CloseLog`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedLog {
    /// The segment after the close.
    pub segment: SegmentDetail,
    /// Whether its head is still the last version of that log.
    pub is_head: bool,
}
