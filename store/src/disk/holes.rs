//! The holes of sparse files: finding them, validating a peer's list, and choosing which bytes a new file leaves out.
//!
//! Holes never change the content or the digest of a version. A writer leaves out only bytes that it has seen to be
//! zeros, so a wrong list can waste space but cannot change data.

mod search;

use std::cmp::Reverse;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

pub use search::{looks_sparse, search_holes};

/// Maximum number of holes in a list, which must fit into one frame. A file with more keeps its largest ones.
pub const HOLES_MAX: usize = 50_000;
/// Minimum size of a file that is searched for holes, in bytes.
pub const SPARSE_BYTES_MIN: u64 = 128 << 10;
/// Maximum number of holes that one search visits.
const SEARCHED_MAX: usize = 1 << 20;
/// Length and alignment of the zeros that become a hole if the original holes are unknown, in bytes.
const GUESSED_BYTES: usize = 64 << 10;

static ZEROS: [u8; 4096] = [0; 4096];

/// The holes of one file: ascending ranges of bytes that are neither empty nor adjacent. Clones are cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holes(Arc<[Range<u64>]>);

/// The reason why a list of holes is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHoles {
    /// The list has more than [`HOLES_MAX`] entries.
    #[error("a list of {0} holes exceeds the limit of {HOLES_MAX}")]
    TooMany(usize),
    /// A hole is empty, does not start after the previous one, or ends beyond the file.
    #[error("the hole {0:?} is empty, out of order, or beyond the file's {1} bytes")]
    Misplaced(Range<u64>, u64),
}

impl Holes {
    /// Validates an untrusted list for a file of `size` bytes.
    pub fn checked(size: u64, ranges: Vec<Range<u64>>) -> Result<Self, InvalidHoles> {
        if ranges.len() > HOLES_MAX {
            return Err(InvalidHoles::TooMany(ranges.len()));
        }
        let mut previous_end = None;
        for hole in &ranges {
            if hole.is_empty() || hole.end > size || previous_end.is_some_and(|end| hole.start <= end) {
                return Err(InvalidHoles::Misplaced(hole.clone(), size));
            }
            previous_end = Some(hole.end);
        }
        Ok(Self(ranges.into()))
    }

    /// Returns the holes in the first `size` bytes of `file`, and moves its offset. A file whose space is all
    /// allocated has none, and neither has one on a file system that cannot report them.
    pub fn of(file: &File, size: u64) -> Self {
        if size < SPARSE_BYTES_MIN || !looks_sparse(file, size) {
            return Self::default();
        }
        // The list can be invalid only if the file changed during the search.
        Self::checked(size, largest(search_holes(file, size).take(SEARCHED_MAX).collect())).unwrap_or_default()
    }

    /// Joins ascending ranges that may be adjacent, and keeps the largest.
    pub(super) fn joined(ranges: impl Iterator<Item = Range<u64>>) -> Self {
        let mut holes: Vec<Range<u64>> = Vec::new();
        for range in ranges {
            match holes.last_mut() {
                Some(last) if last.end == range.start => last.end = range.end,
                _ => holes.push(range),
            }
        }
        Self(largest(holes).into())
    }

    /// Returns whether there are no holes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all holes.
    pub fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    /// Returns the parts of the holes that are inside `part`.
    pub fn within(&self, part: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let cut = move |hole: &Range<u64>| hole.start.max(part.start)..hole.end.min(part.end);
        self.ending_after(part.start).iter().map(cut).take_while(|hole| !hole.is_empty())
    }

    /// Returns the ranges inside `part` that are not holes.
    pub fn data(&self, part: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let (mut at, end) = (part.start, part.end);
        let before = move |hole: Range<u64>| std::mem::replace(&mut at, hole.end)..hole.start;
        self.within(part).chain(std::iter::once(end..end)).map(before).filter(|data| !data.is_empty())
    }

    /// Returns the number of bytes inside `part` that are not in holes.
    pub fn data_bytes(&self, part: Range<u64>) -> u64 {
        self.data(part).map(|data| data.end - data.start).sum()
    }

    /// Returns the holes of a file that consists only of `part`.
    #[must_use]
    pub fn cut(&self, part: Range<u64>) -> Self {
        let start = part.start;
        Self(self.within(part).map(|hole| hole.start - start..hole.end - start).collect())
    }

    /// Returns the hole or the data that continues at offset `at`, limited to `limit` bytes.
    pub fn run_at(&self, at: u64, limit: usize) -> Run {
        let (end, is_hole) = match self.ending_after(at).first() {
            Some(hole) if hole.start <= at => (hole.end, true),
            Some(hole) => (hole.start, false),
            None => (u64::MAX, false),
        };
        Run { length: usize::try_from(end - at).map_or(limit, |length| length.min(limit)), is_hole }
    }

    fn ending_after(&self, at: u64) -> &[Range<u64>] {
        self.0.get(self.0.partition_point(|hole| hole.end <= at)..).unwrap_or_default()
    }
}

/// Returns the [`HOLES_MAX`] largest holes, in ascending order.
fn largest(mut holes: Vec<Range<u64>>) -> Vec<Range<u64>> {
    if holes.len() > HOLES_MAX {
        holes.select_nth_unstable_by_key(HOLES_MAX, |hole| Reverse(hole.end - hole.start));
        holes.truncate(HOLES_MAX);
        holes.sort_unstable_by_key(|hole| hole.start);
    }
    holes
}

/// Consecutive bytes that are all in a hole, or all outside holes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// Number of bytes.
    pub length: usize,
    /// Whether the bytes are in a hole.
    pub is_hole: bool,
}

/// The parts of a new file that take space on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allocation {
    /// Everything except the holes of the original.
    Known(Holes),
    /// Everything except aligned runs of 64 KiB of zeros. For sources that do not report holes: global storage and
    /// programs of 0.1.0.
    Guessed,
}

impl Allocation {
    /// Returns the allocation of a file without holes.
    pub fn full() -> Self {
        Self::Known(Holes::default())
    }

    /// Returns the holes that are known before the content has arrived.
    pub fn holes(&self) -> Holes {
        match self {
            Self::Known(holes) => holes.clone(),
            Self::Guessed => Holes::default(),
        }
    }

    /// Returns the space to reserve for a file of `size` bytes.
    pub fn bytes(&self, size: u64) -> u64 {
        self.holes().data_bytes(0..size)
    }

    /// Returns the first run of `bytes`, which belong at offset `at`. It is a hole only if it consists of zeros.
    pub(super) fn first_run(&self, at: u64, bytes: &[u8]) -> Run {
        match self {
            Self::Known(holes) => {
                let Run { length, is_hole } = holes.run_at(at, bytes.len());
                Run { length, is_hole: is_hole && bytes.get(..length).is_some_and(is_zero) }
            }
            Self::Guessed => guess_run(at, bytes),
        }
    }
}

fn guess_run(at: u64, bytes: &[u8]) -> Run {
    let unaligned = usize::try_from(at.wrapping_neg() % GUESSED_BYTES as u64).unwrap_or(0);
    if unaligned > 0 {
        return Run { length: unaligned.min(bytes.len()), is_hole: false };
    }
    let mut pieces = bytes.chunks(GUESSED_BYTES).map(|piece| piece.len() == GUESSED_BYTES && is_zero(piece));
    let is_hole = pieces.next().unwrap_or(false);
    let count = 1 + pieces.take_while(|next| *next == is_hole).count();
    Run { length: (count * GUESSED_BYTES).min(bytes.len()), is_hole }
}

/// Returns whether all bytes are zero. Stops at the first one that is not.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|piece| ZEROS.starts_with(piece))
}

#[cfg(test)]
mod tests;
