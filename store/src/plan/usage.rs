//! Decides when a node reports the bytes that its copies take. Each report is an entry in the Raft log.

use std::time::Duration;

/// Minimum interval between two reports of a number.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A change is reported once it exceeds this fraction of the last report.
const REPORTED_DIVISOR: u64 = 16;
/// A change is also reported once it exceeds this fraction of the node's capacity.
const CAPACITY_DIVISOR: u64 = 100;

/// Returns whether to report `measured` bytes, `age` after the last report. `None` stands for plain copies only, whose
/// sizes the cluster knows.
pub fn is_report_due(reported: Option<u64>, measured: Option<u64>, capacity: u64, age: Duration) -> bool {
    match (reported, measured) {
        (None, None) => false,
        // Until the first report, every patched version counts at its full size.
        (None, Some(_)) => true,
        _ if age < REPORT_INTERVAL_MIN => false,
        (Some(_), None) => true,
        (Some(old), Some(new)) => old.abs_diff(new) > (old / REPORTED_DIVISOR).min(capacity / CAPACITY_DIVISOR),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_patch_and_large_changes_are_reported() {
        let cases = [
            (None, None, 60, false),
            (None, Some(1), 0, true),
            (Some(160), None, 4, false),
            (Some(160), None, 5, true),
            (Some(160), Some(170), 60, false),
            (Some(160), Some(171), 4, false),
            (Some(160), Some(149), 5, true),
            (Some(9000), Some(9101), 5, true),
        ];
        for (reported, measured, age, expected) in cases {
            let is_due = is_report_due(reported, measured, 10_000, Duration::from_secs(age));
            assert_eq!(is_due, expected, "{reported:?} to {measured:?} after {age} s");
        }
    }
}
