//! Decides whether a copy on disk may be deleted.

use crate::id::ClusterId;
use crate::segment::Standing;
use crate::time::LogTime;

/// A copy on disk, and its standing in one applied prefix of this node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The cluster in its `.toc`.
    pub cluster: ClusterId,
    /// The copy's standing in the state.
    pub standing: Standing,
    /// Log time until which the copy can become referenced.
    pub until: LogTime,
}

/// Returns whether to delete a copy (R1): its reference has ended, or its receipt expired without one. A copy of
/// another cluster is never deleted.
pub fn collectable(found: Found, cluster: ClusterId, time: LogTime) -> bool {
    if found.cluster != cluster {
        return false;
    }
    match found.standing {
        // A lost copy is kept for inspection until its reference ends.
        Standing::Referenced | Standing::Lost => false,
        Standing::Ended => true,
        Standing::Open => time > found.until,
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_copies_that_can_never_be_referenced_are_collected() {
        let ours = ClusterId(Uuid::from_u128(1));
        let found = |standing| Found { cluster: ours, standing, until: LogTime(100) };
        let cases = [
            (Standing::Referenced, 1000, false),
            (Standing::Lost, 1000, false),
            (Standing::Ended, 0, true),
            (Standing::Open, 100, false),
            (Standing::Open, 101, true),
        ];
        for (standing, time, expected) in cases {
            assert_eq!(collectable(found(standing), ours, LogTime(time)), expected, "{standing:?} at {time}");
            let foreign = Found { cluster: ClusterId(Uuid::from_u128(2)), ..found(standing) };
            assert!(!collectable(foreign, ours, LogTime(time)));
        }
    }
}
