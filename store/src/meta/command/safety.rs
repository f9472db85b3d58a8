//! The commands with which nodes set and end safety pins. They belong to level 6.

use serde::{Deserialize, Serialize};

use crate::id::SegmentId;
use crate::safety::Cause;
use crate::segment::Version;

/// A change of a safety pin. A repeated or delayed one does no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SafetyCommand {
    /// Pins the newest version, because a much smaller one is about to follow it.
    Shrinking {
        /// The segment.
        segment: SegmentId,
        /// The version that must be the newest.
        version: Version,
    },
    /// Ends a pin that has expired, gives way to a save, or has proved needless.
    End {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
        /// The cause that the pin must have.
        cause: Cause,
    },
}
