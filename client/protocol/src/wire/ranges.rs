//! The frames of transfers in which the receiver requests only the bytes that it lacks. They were added in 0.2.0.
//!
//! ```text
//! push   owner ──RangePush──► holder       pull   loader ──RangePull──► holder
//!        owner ◄─PushAnswer─ holder               loader ◄─PullAnswer, table, HoleList─ holder
//!        owner ◄─Ask…─ holder                     loader ──Ask…──► holder
//!        owner ──Sealed, table──► holder
//!        owner ◄─PushDone─ holder          relay  holder ──Follow, Ask…──► the holder before it in the chain
//! ```
//!
//! The receiver works through the file [`Span`] by span, and sends an [`Ask`] for the data of each. It fills in the
//! holes, and the blocks that it has in an earlier version. It verifies whole blocks, wherever their bytes came from.
//!
//! A copy of at most one block takes one message in each direction instead: [`SmallPush`] or [`SmallPull`].
//!
//! A member knows from the cluster's level that its peers understand these frames. A client sends [`PROBE`] first.

use std::ops::Range;

use cairn_store::digest::{BLOCK_BYTES, Checksum, Digest};
use cairn_store::disk::{HOLES_MAX, Holes};
use cairn_store::id::{CopyId, NodeId, RequestId};
use cairn_store::time::LogTime;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Pull, Push, WireError};

/// Number of bytes that a span leaves out before it ends. The receiver has to hash them, during which the sender
/// sees no progress.
pub const SPAN_SKIPPED_BYTES: u64 = 64 << 20;
/// Maximum number of reused blocks in a span. The receiver has to read and write them too.
const SPAN_REUSED_MAX: usize = 8;
/// Maximum number of checksums in one frame.
pub const CHECKSUMS_MAX: usize = 16 << 10;
/// Maximum number of ranges in one request: between all holes and all reused blocks of a span.
const RANGES_MAX: usize = HOLES_MAX + SPAN_REUSED_MAX + 1;

/// A pull of a copy that never exists. A node of 0.1.0 refuses it, and a newer one replies with [`RangesSupported`].
pub const PROBE: Pull = Pull { request: RequestId(Uuid::nil()), copy: CopyId(Uuid::max()), from_block: 0 };

/// The reply to [`PROBE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangesSupported;

/// A [`Push`] whose holder requests the bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangePush {
    /// The copy to make.
    pub push: Push,
    /// The holes of the file.
    pub holes: HoleList,
    /// The sources that the holder may use instead of the owner.
    pub shortcuts: Shortcuts,
    /// Whether another holder will [`Follow`] this copy.
    pub is_followed: bool,
}

/// Sources that spare the owner's link. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortcuts {
    /// Take unchanged blocks from an earlier version.
    pub reuse: bool,
    /// Take the other bytes from this copy, which is being written on this node.
    pub upstream: Option<(NodeId, CopyId)>,
}

/// A [`Pull`] whose loader requests the bytes. The reply has a [`HoleList`] after the block table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangePull {
    /// The id of the client's request.
    pub request: RequestId,
    /// The copy's id.
    pub copy: CopyId,
}

/// A [`Push`] that is followed by its bytes. The only reply is a [`PushDone`](super::PushDone).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmallPush {
    /// The copy to make.
    pub push: Push,
    /// The holes of the file. Their zeros are sent too.
    pub holes: HoleList,
    /// The digest of the bytes, which is also their block table.
    pub digest: Digest,
    /// The sender's log time.
    pub time: LogTime,
}

/// A [`RangePull`] whose reply is followed by all bytes, including the zeros in the holes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmallPull(pub RangePull);

/// A request to read a copy while it is being pushed. The reply is a [`PushAnswer`](super::PushAnswer).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow(pub CopyId);

/// The holes of a whole file, not yet validated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoleList(pub Vec<Range<u64>>);

/// A receiver's message to a sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Requests these ranges as one payload. They ascend, and follow those of earlier requests.
    Bytes(Vec<Range<u64>>),
    /// Requests [`Checksums`] from this block on. Only an owner replies, as soon as it has computed one.
    Checksums(u64),
    /// Requests [`Written`] as soon as a followed copy is longer than this number of bytes.
    Written(u64),
    /// Reports that the receiver is working, and has the bytes before this offset. There is no reply.
    Progress(u64),
    /// Ends the requests.
    End,
}

/// The checksums of consecutive blocks, at most [`CHECKSUMS_MAX`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksums(pub Vec<Checksum>);

/// The number of bytes that a followed copy has. If that is no more than before, its transfer has stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written(pub u64);

frames!(RangesSupported = 16, RangePush = 17, RangePull = 18, HoleList = 19, Ask = 20);
frames!(Checksums = 22, Follow = 23, Written = 24, SmallPush = 25, SmallPull = 26);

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

/// Checks that untrusted ranges are not empty, ascend and are all within `rest`. Returns the end of the last one.
pub fn check_ranges(ranges: &[Range<u64>], rest: Range<u64>) -> Result<u64, WireError> {
    let follow = |at, range: &Range<u64>| (at <= range.start && !range.is_empty()).then_some(range.end);
    let end = ranges.iter().try_fold(rest.start, follow).filter(|end| *end <= rest.end);
    end.filter(|_| (1..=RANGES_MAX).contains(&ranges.len())).ok_or_else(|| {
        WireError::Body(format!("a request needs 1 to {RANGES_MAX} ascending ranges within the bytes {rest:?}"))
    })
}

/// Consecutive blocks whose data a receiver requests together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The bytes that the span covers.
    pub bytes: Range<u64>,
    /// The ranges to request. The other bytes are in holes or in reused blocks.
    pub data: Vec<Range<u64>>,
    /// The indices of the blocks that the receiver already has, in ascending order.
    pub reused: Vec<u64>,
}

impl Span {
    /// Returns the first span of `rest`, which starts at a block boundary. `has` says whether the receiver already
    /// has the block with an index.
    pub fn first(holes: &Holes, rest: Range<u64>, mut has: impl FnMut(u64) -> bool) -> Self {
        let mut span = Self { bytes: rest.start..rest.start, data: Vec::new(), reused: Vec::new() };
        let mut skipped = 0;
        while span.bytes.end < rest.end && skipped < SPAN_SKIPPED_BYTES && span.reused.len() < SPAN_REUSED_MAX {
            let block = span.bytes.end..rest.end.min(span.bytes.end + BLOCK_BYTES as u64);
            let (index, data_bytes) = (block.start / BLOCK_BYTES as u64, holes.data_bytes(block.clone()));
            span.bytes.end = block.end;
            skipped += block.end - block.start;
            if data_bytes > 0 && has(index) {
                span.reused.push(index);
                continue;
            }
            skipped -= data_bytes;
            for data in holes.data(block) {
                match span.data.last_mut() {
                    Some(last) if last.end == data.start => last.end = data.end,
                    _ => span.data.push(data),
                }
            }
        }
        span
    }

    /// Returns the length of the payload, in bytes.
    pub fn data_bytes(&self) -> u64 {
        self.data.iter().map(|data| data.end - data.start).sum()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::single_range_in_vec_init, reason = "these are lists of ranges")]

    use cairn_store::id::SegmentId;
    use cairn_store::segment::{Epoch, SIZE_MAX, Version};
    use futures::executor::block_on;

    use super::*;
    use crate::wire::{Frame, HEADER_BYTES, send};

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
        let first = Span::first(&holes, 0..size, |_| false);
        assert_eq!((first.bytes, first.data), (0..75 * MIB, vec![0..4096, 40 * MIB..50 * MIB]));
        let empty = Span { bytes: 200 * MIB..size, data: vec![], reused: vec![] };
        assert_eq!(Span::first(&holes, 200 * MIB..size, |_| true), empty);
        assert_eq!(Span::first(&Holes::default(), MIB..size, |_| false).data, [MIB..size]);
    }

    #[test]
    fn span_requests_only_the_blocks_that_the_receiver_lacks() {
        let size = 100 * MIB;
        let holes = Holes::checked(size, vec![5..MIB + 9]).unwrap();
        let span = Span::first(&holes, 0..size, |block| ![1, 2, 7].contains(&block));
        assert_eq!(span.data, [MIB + 9..3 * MIB, 7 * MIB..8 * MIB]);
        assert_eq!((span.bytes, span.reused.len()), (0..11 * MIB, SPAN_REUSED_MAX));
    }

    #[test]
    fn ranges_must_ascend_within_the_rest_of_the_file() {
        assert_eq!(check_ranges(&[10..11, 11..12, 50..100], 10..100).unwrap(), 100);
        for ranges in [&[][..], &[9..11], &[10..10], &[10..101], &[20..30, 25..40], &[10..u64::MAX, 20..30]] {
            assert!(check_ranges(ranges, 10..100).is_err(), "{ranges:?}");
        }
    }

    #[test]
    fn longest_lists_fit_into_frames() {
        let list = |count: usize| (SIZE_MAX - 2 * count as u64..SIZE_MAX).step_by(2).map(|at| at..at + 1).collect();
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
        let shortcuts = Shortcuts { reuse: true, upstream: Some((NodeId(u64::MAX), PROBE.copy)) };
        let push = RangePush { push, holes: HoleList(list(HOLES_MAX)), shortcuts, is_followed: true };
        assert!(sent(&push).len() > 18 * HOLES_MAX);
        assert!(sent(&Ask::Bytes(list(RANGES_MAX))).len() > 18 * RANGES_MAX);
        assert!(sent(&Checksums(vec![[255; 32]; CHECKSUMS_MAX])).len() > 32 * CHECKSUMS_MAX);
    }

    #[test]
    fn frames_are_frozen() {
        let parts = |bytes: Vec<u8>| (bytes[6], bytes[HEADER_BYTES..].to_vec());
        assert_eq!(parts(sent(&RangesSupported)), (16, vec![]));
        assert_eq!(parts(sent(&HoleList(vec![1..2, 3..4096]))), (19, vec![2, 1, 2, 3, 251, 0, 16]));
        let asks = [Ask::Bytes(vec![1..2]), Ask::Checksums(7), Ask::Written(7), Ask::Progress(7), Ask::End];
        let bodies = [vec![0, 1, 1, 2], vec![1, 7], vec![2, 7], vec![3, 7], vec![4]];
        assert_eq!(asks.map(|ask| parts(sent(&ask))), bodies.map(|body| (20, body)));
        assert_eq!(parts(sent(&Written(7))), (24, vec![7]));
    }
}
