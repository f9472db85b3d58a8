//! The copy of a head's pins and retention, from which a repair restores them.

use std::collections::BTreeSet;

use cairn_store::id::SegmentId;
use cairn_store::segment::Version;
use cairn_store::steering::Retention;
use serde::{Deserialize, Serialize};

use super::head::Head;

/// The content of the object `rules`. A reader ignores unknown keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rules {
    /// The writer of the head. A later one may have changed the head without this copy, as release 0.4.0 does.
    pub(crate) writer: u32,
    /// The head's `pins`.
    pub(crate) pins: BTreeSet<Version>,
    /// Those of them that a user has set.
    pub(crate) user_pins: BTreeSet<Version>,
    /// The head's retention. `None` if a mirrored node keeps further versions, which change with each save.
    pub(crate) retention: Option<Retention>,
    /// The last segment that has given pins to the head.
    pub(crate) delivered: Option<Delivered>,
}

/// The pins of a segment that the head has received.
///
/// The head also has pins from elsewhere, so only this record shows which side has ended a pin that the other still has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivered {
    pub(crate) segment: SegmentId,
    pub(crate) pins: BTreeSet<Version>,
    /// The pins that the head may or may not have. They are recorded before each write of the head that changes them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) pending: BTreeSet<Version>,
}

impl Rules {
    pub(crate) fn of(head: &Head, delivered: Option<Delivered>) -> Self {
        Self {
            writer: head.writer,
            pins: head.pins.clone(),
            user_pins: head.user_pins(),
            retention: (!head.is_mirrored()).then_some(head.terms.retention),
            delivered,
        }
    }
}
