//! The frames of transfers that leave out the holes of a file. They were added in 0.2.0.
//!
//! ```text
//! push   owner ──SparsePush──► holder       pull   loader ──SparsePull──► holder
//!        owner ◄─PushAnswer─ holder                loader ◄─PullAnswer, table, HoleList─ holder
//!        the spans, then as in a plain push        the spans
//! ```
//!
//! The payload consists of the bytes outside the holes. The receiver fills in the zeros and verifies whole blocks, as
//! in a plain transfer. Hashing a large hole takes minutes, during which a sender would see no progress. Both sides
//! therefore divide the file into [`spans`], and the sender waits for a [`SpanDone`] before each further span.
//!
//! A member knows from the cluster's level that its peers understand these frames. A client sends [`PROBE`] first.

use std::ops::Range;

use cairn_store::digest::BLOCK_BYTES;
use cairn_store::disk::Holes;
use cairn_store::id::{CopyId, RequestId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Frame, Pull, Push, WireError};

/// Bytes of holes after which a span ends at the next block boundary.
pub const SPAN_HOLE_BYTES: u64 = 64 << 20;

/// A pull of a copy that never exists. A node of 0.1.0 refuses it, and a newer one replies with [`SparseSupported`].
pub const PROBE: Pull = Pull { request: RequestId(Uuid::nil()), copy: CopyId(Uuid::max()), from_block: 0 };

/// The reply to [`PROBE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparseSupported;

/// A [`Push`] of a file with holes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparsePush(pub Push, pub HoleList);

/// A [`Pull`] whose reply has a [`HoleList`] after the block table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparsePull(pub Pull);

/// The holes of a whole file, not yet validated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoleList(pub Vec<Range<u64>>);

/// The receiver's confirmation that it has handled all bytes before this offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpanDone(pub u64);

macro_rules! frames {
    ($($frame:ident = $number:literal),*) => { $(impl Frame for $frame { const NUMBER: u16 = $number; })* };
}
frames!(SparseSupported = 16, SparsePush = 17, SparsePull = 18, HoleList = 19, SpanDone = 20);

impl HoleList {
    /// Returns the list of these holes.
    pub fn of(holes: &Holes) -> Self {
        Self(holes.ranges().to_vec())
    }

    /// Validates the list for a file of `size` bytes.
    pub fn checked(self, size: u64) -> Result<Holes, WireError> {
        Holes::checked(size, self.0).map_err(|error| WireError::Body(error.to_string()))
    }
}

/// Divides `part`, which starts at a block boundary, into spans. Without holes, it is a single span.
pub fn spans(holes: &Holes, part: Range<u64>) -> Vec<Range<u64>> {
    let (mut spans, mut start) = (Vec::new(), part.start);
    while start < part.end {
        let end = span_end(holes, start..part.end);
        spans.push(start..end);
        start = end;
    }
    spans
}

fn span_end(holes: &Holes, rest: Range<u64>) -> u64 {
    let mut left = SPAN_HOLE_BYTES;
    for hole in holes.within(rest.clone()) {
        if hole.end - hole.start >= left {
            let boundary = (hole.start + left).checked_next_multiple_of(BLOCK_BYTES as u64);
            return boundary.map_or(rest.end, |boundary| boundary.min(rest.end));
        }
        left -= hole.end - hole.start;
    }
    rest.end
}

#[cfg(test)]
mod tests {
    #![allow(clippy::single_range_in_vec_init, reason = "these are lists of spans")]

    use cairn_store::disk::HOLES_MAX;
    use cairn_store::id::SegmentId;
    use cairn_store::segment::{Epoch, SIZE_MAX, Version};
    use futures::executor::block_on;

    use super::*;
    use crate::wire::{HEADER_BYTES, send};

    const MIB: u64 = 1 << 20;

    fn sent(frame: &impl Frame) -> Vec<u8> {
        let mut bytes = Vec::new();
        block_on(send(&mut bytes, frame)).unwrap();
        bytes
    }

    #[test]
    fn span_ends_at_the_block_in_which_its_holes_reach_the_limit() {
        let size = 200 * MIB + 5;
        let holes = Holes::checked(size, vec![4096..40 * MIB, 50 * MIB..size]).unwrap();
        assert_eq!(spans(&holes, 0..size), [0..75 * MIB, 75 * MIB..139 * MIB, 139 * MIB..size]);
        assert_eq!(spans(&holes, 136 * MIB..size), [136 * MIB..200 * MIB, 200 * MIB..size]);
        assert_eq!(spans(&Holes::default(), MIB..size), [MIB..size]);
        assert!(spans(&holes, size..size).is_empty());
    }

    #[test]
    fn longest_list_fits_into_a_push() {
        let first = SIZE_MAX - 2 * HOLES_MAX as u64;
        let holes = HoleList((first..SIZE_MAX).step_by(2).map(|at| at..at + 1).collect());
        let push = Push {
            request: PROBE.request,
            segment: SegmentId(Uuid::max()),
            name: "n".repeat(255).parse().unwrap(),
            version: Version(u64::MAX),
            epoch: Epoch(u64::MAX),
            save: true,
            copy: PROBE.copy,
            size: SIZE_MAX,
        };
        assert!(sent(&SparsePush(push, holes)).len() > 18 * HOLES_MAX);
    }

    #[test]
    fn frames_are_frozen() {
        let parts = |bytes: Vec<u8>| (bytes[6], bytes[HEADER_BYTES..].to_vec());
        assert_eq!(parts(sent(&SparseSupported)), (16, vec![]));
        assert_eq!(parts(sent(&SparsePull(PROBE))), (18, parts(sent(&PROBE)).1));
        assert_eq!(parts(sent(&HoleList(vec![1..2, 3..4096]))), (19, vec![2, 1, 2, 3, 251, 0, 16]));
        assert_eq!(parts(sent(&SpanDone(7))), (20, vec![7]));
    }
}
