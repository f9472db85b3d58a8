//! Decides which keepers of a commit log may close it (R25).

use serde::{Deserialize, Serialize};

/// A keeper's statement that it accepts no further record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// Its last record.
    pub position: u64,
    /// Whether it has read that number from its disk after a restart. A rotten last record then looks like a torn one.
    pub is_recovered: bool,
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
