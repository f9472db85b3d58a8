//! The number of files and bytes in the newest version of each application that saves through this node.
//!
//! Counting reads a version's whole index. Deleted records and pages become zeros, so a patch that is small beside the
//! last count cannot have removed half of the state, and needs no new count.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use cairn_client_files::tree::Totals;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;

/// Maximum number of segments that are remembered. A further one clears the table.
const SEGMENTS_MAX: usize = 4096;
/// Smallest record of a file in an image, in bytes.
const RECORD_BYTES_MIN: u64 = 64;

/// The last count of a state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counted {
    pub(crate) totals: Totals,
    /// The bytes that patches have changed since.
    pub(crate) drift: u64,
}

impl Counted {
    /// Returns the count after a patch of `changed` bytes, unless that may have removed half of the state.
    pub(crate) fn after(self, changed: u64) -> Option<Self> {
        let least = self.totals.files.saturating_mul(RECORD_BYTES_MIN).min(self.totals.bytes);
        let drift = self.drift.saturating_add(changed);
        (drift.saturating_add(changed) <= least).then_some(Self { drift, ..self })
    }
}

/// The counts, each with the digest of the version to which it applies.
#[derive(Default)]
pub(crate) struct StateSizes(Mutex<BTreeMap<SegmentId, (Digest, Counted)>>);

impl StateSizes {
    pub(crate) fn get(&self, segment: SegmentId, digest: Digest) -> Option<Counted> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&segment).filter(|(known, _)| *known == digest).map(|(_, counted)| *counted)
    }

    pub(crate) fn set(&self, segment: SegmentId, digest: Digest, counted: Counted) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= SEGMENTS_MAX && !all.contains_key(&segment) {
            all.clear();
        }
        all.insert(segment, (digest, counted));
    }
}
