//! Histograms that record nothing.
//!
//! raft-log keeps histograms of its flushes, which cannot be turned off and which Cairn never reads. The first histogram of
//! the real `base2histogram` fills 25 MiB of tables, more than all the rest of an idle node. The workspace therefore patches
//! in this crate, which has only the items that raft-log and openraft compile against.

use std::fmt;

/// A histogram that stays empty.
#[derive(Debug, Default)]
pub struct Histogram;

impl Histogram {
    /// Ignores a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Returns the statistics of no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The number of samples, and their percentiles from 0.1 to 99.9.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no samples")
    }
}
