//! The commands with which operators steer a segment.

use serde::{Deserialize, Serialize};

use super::{Request, Source};
use crate::id::{RequestId, SegmentId};
use crate::segment::{Epoch, Receipt, Version};
use crate::steering::{Labels, OrderStep, Rule, Rules, Task};

/// A command that steers a segment. New variants must be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SteerCommand {
    /// Replaces a part of the segment's rules.
    Set {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The new rule.
        rule: Rule,
    },
    /// Gives an order to the holder of the segment's lease.
    Post {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The order's id.
        order: RequestId,
        /// The order's task.
        task: Task,
    },
    /// Changes an order. It has no effect on one that has ended or was replaced.
    Advance {
        /// The segment.
        segment: SegmentId,
        /// The order's id.
        order: RequestId,
        /// The change.
        step: OrderStep,
    },
    /// Commits a new version with the bytes of an older one.
    RollBack {
        /// The client's request.
        request: Request,
        /// The new version.
        rollback: RollBack,
    },
    /// Restores the rules and labels of segments that [`Command::Readmit`](super::Command::Readmit) restored.
    Restore {
        /// The state that is being restored.
        source: Source,
        /// A batch of its rules and labels.
        kept: Vec<(SegmentId, Kept)>,
    },
    /// Commits a new version with the bytes of [given files](crate::steering::GIVEN_FILES), and removes their segment.
    /// Since level 6.
    TakeGiven {
        /// The client's request.
        request: Request,
        /// The new version.
        rollback: RollBack,
        /// The segment of the given files.
        given: SegmentId,
    },
}

/// The new version that a [`SteerCommand::RollBack`] asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollBack {
    /// The segment.
    pub segment: SegmentId,
    /// The epoch that must be current.
    pub epoch: Epoch,
    /// The head that the new version follows.
    pub after: Version,
    /// The version whose bytes, attributes and labels it gets.
    pub version: Version,
    /// The receipts for the copies of the new version.
    pub receipts: Vec<Receipt>,
    /// The order that the agent is executing. A segment with a lease needs one.
    pub order: Option<RequestId>,
}

/// A part of a segment that a backup keeps beside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kept {
    /// Its rules.
    Rules(Rules),
    /// The labels of one of its versions.
    Labels(Version, Labels),
}
