//! Decides which keepers of a commit log may close it, and whether a closed log has every confirmed record (R25).

use serde::{Deserialize, Serialize};

/// A keeper's statement that it accepts no further record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// Its last record.
    pub position: u64,
    /// Whether it has read that number from its disk after a restart. A rotten last record then looks like a torn one.
    pub is_recovered: bool,
}

/// The evidence that a log has ended with every confirmed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completeness {
    /// A keeper that has not restarted has no later record, or no keeper has one.
    Proven,
    /// A keeper has later records, which may have been confirmed.
    Exceeded,
    /// Only restarted keepers have replied, and not all of them.
    Unknown,
}

impl Completeness {
    /// Judges a log that has ended at `position`, by the seals of those among its `keepers` whose logs are intact.
    pub fn of(position: u64, seals: &[Seal], keepers: usize) -> Self {
        if seals.iter().any(|seal| !seal.is_recovered && seal.position <= position) {
            Self::Proven
        } else if seals.iter().any(|seal| seal.position > position) {
            Self::Exceeded
        } else if seals.len() == keepers {
            Self::Proven
        } else {
            Self::Unknown
        }
    }
}

/// Returns whether a keeper with this `seal` is known to have every confirmed record. `seals` has the received replies,
/// and `is_complete` means that no other keeper will reply.
pub fn may_close(seal: Seal, seals: &[Seal], is_complete: bool) -> bool {
    let is_vouched = seals.iter().any(|other| !other.is_recovered && other.position <= seal.position);
    is_vouched || is_complete && seals.iter().all(|other| other.position <= seal.position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_log_is_complete_only_by_a_running_keeper_or_by_all() {
        let running = |position| Seal { position, is_recovered: false };
        let restarted = |position| Seal { position, is_recovered: true };
        let of = |seals: &[Seal]| Completeness::of(5, seals, 2);
        assert_eq!(of(&[running(5), restarted(6)]), Completeness::Proven);
        assert_eq!(of(&[restarted(5), restarted(4)]), Completeness::Proven);
        assert_eq!(of(&[restarted(5), running(6)]), Completeness::Exceeded);
        assert_eq!(of(&[restarted(5)]), Completeness::Unknown);
        assert_eq!(of(&[]), Completeness::Unknown);
    }

    #[test]
    fn restarted_keeper_closes_only_if_another_vouches_for_it_or_none_has_more() {
        let running = |position| Seal { position, is_recovered: false };
        let restarted = |position| Seal { position, is_recovered: true };
        let first_may = |seals: &[Seal], is_complete| may_close(seals[0], seals, is_complete);
        assert!(first_may(&[running(5), restarted(6)], false));
        assert!(first_may(&[restarted(5), running(5), running(6)], false));
        assert!(first_may(&[restarted(6), restarted(5)], true));
        assert!(!first_may(&[restarted(6), restarted(5)], false));
        assert!(!first_may(&[restarted(5), restarted(6)], true));
        assert!(!first_may(&[restarted(5), running(6)], true));
    }
}
