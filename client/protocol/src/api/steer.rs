//! The requests that steer a segment: its rules, the orders to its agent, and
//! rollbacks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_store::application::FellBack;
use cairn_store::id::{RequestId, SegmentId};
use cairn_store::meta::{Kept, Source};
use cairn_store::name::Name;
use cairn_store::safety::Cause;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::{Labels, OrderStep, Rule, Rules, Task};
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

/// A request for the parts of a segment that [`SegmentDetail`](super::SegmentDetail) lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowSteering {
    /// The segment's name.
    pub name: Name,
    /// The newest version whose labels are requested. `None` is the head.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels_up_to: Option<Version>,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// The reply to [`ShowSteering`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Steered {
    /// The segment's rules.
    pub rules: Rules,
    /// The labels of each version that has some.
    pub labels: BTreeMap<Version, Labels>,
    /// The newest version whose labels did not fit into this reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_labels: Option<Version>,
    /// The versions that only agents have pinned.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub agent_pins: BTreeSet<Version>,
    /// An agent's last step back, for as long as the abandoned version is pinned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fell_back: Option<FellBack>,
    /// The versions that have a safety pin. [`VersionDetail::pinned`](super::VersionDetail::pinned) does not cover them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub safety_pins: BTreeMap<Version, ShownSafetyPin>,
}

/// A safety pin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownSafetyPin {
    /// The [word](Cause::as_str) for its cause, which may be one of a later release.
    pub cause: String,
    /// The time at which it took effect.
    pub since: WallTime,
}

impl ShownSafetyPin {
    /// Describes a pin.
    pub fn new(cause: Cause, since: WallTime) -> Self {
        Self { cause: cause.as_str().into(), since }
    }
}

/// A request to replace one of a segment's rules. The reply has all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRule {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The segment's name.
    pub name: Name,
    /// The new rule.
    pub rule: Rule,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to give an order to the agent that holds a segment's lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostOrder {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The segment's name.
    pub name: Name,
    /// The order's task.
    pub task: Task,
    /// Only check that the task is possible.
    pub dry_run: bool,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// The reply to [`PostOrder`]. The task is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Posted {
    /// The name has no lease, so the task needs no agent. Nothing was posted.
    Unleased,
    /// The order has this id or, in a dry run, would have it.
    Order(RequestId),
}

/// A request to change an order. The reply is the order, or `None` if it has expired or was replaced.
/// [`OrderStep::Extend`] waits up to [`POLL`](super::POLL) for the order's end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceOrder {
    /// The segment's name.
    pub name: Name,
    /// The order's id.
    pub order: RequestId,
    /// The change.
    pub step: OrderStep,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// An agent's request for its next order. The reply is `None` if there was none in time. Needs no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitOrder {
    /// The segment's name.
    pub name: Name,
    /// The epoch in which the agent owns the name.
    pub epoch: Epoch,
    /// Longest time to wait for an order.
    pub wait: Duration,
}

/// A request to commit the bytes of an older version as the newest. It is polled like a save.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollBack {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The segment's name.
    pub name: Name,
    /// The older version.
    pub version: Version,
    /// The order that the agent is executing. A name with a lease needs one.
    pub order: Option<RequestId>,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A step of a restore: the rules and labels of segments that have been restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreKept {
    /// The state that is being restored.
    pub source: Source,
    /// A batch of its rules and labels.
    pub kept: Vec<(SegmentId, Kept)>,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}
