//! Decides whether a save has enough receipts.

use crate::segment::Ack;

/// The progress of a save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Whether the owner's own copy is durable.
    pub own: bool,
    /// Number of distinct other nodes with a durable copy.
    pub others: u8,
    /// Number of targets that may still send a receipt.
    pub hopeful: u8,
}

/// The next action for a save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Commit now.
    Enough,
    /// Wait for more receipts.
    Wait,
    /// The required number can no longer be reached: give up without committing.
    Never,
}

/// Decides whether to commit. It counts distinct *other* nodes, and always requires the owner's own copy (R9).
pub fn enough(ack: Ack, wanted: u8, standing: Standing) -> Verdict {
    let need = ack.needed(wanted);
    if standing.others.saturating_add(standing.hopeful) < need {
        Verdict::Never
    } else if standing.own && standing.others >= need {
        Verdict::Enough
    } else {
        Verdict::Wait
    }
}

/// Returns the acknowledgement of a default save in a cluster in which `members` other nodes take copies. Nodes that
/// are down or full count as members, so that a fault never leaves a version with the owner alone.
pub fn attainable(ack: Ack, wanted: u8, members: usize) -> Ack {
    match members {
        _ if members >= usize::from(ack.needed(wanted)) => ack,
        0 => Ack::Local,
        _ => Ack::One,
    }
}

/// Returns the replicas of a default save in a cluster of `members`, including its `witnesses`. A cluster with a witness is
/// meant to be small, so a save there asks for no more than it can ever get.
pub fn default_replicas(wanted: u8, members: usize, witnesses: usize) -> u8 {
    let other_holders = u8::try_from(members.saturating_sub(witnesses + 1)).unwrap_or(u8::MAX);
    if witnesses == 0 { wanted } else { wanted.min(other_holders.max(1)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_witness_lowers_the_default_replicas_and_never_to_zero() {
        let clusters = [(2, 0), (2, 1), (3, 1), (5, 1)];
        assert_eq!(clusters.map(|(members, witnesses)| default_replicas(2, members, witnesses)), [2, 1, 1, 2]);
    }

    #[test]
    fn each_ack_mode_requires_its_number_of_replicas() {
        let cases = [
            (Ack::All, 2, 2),
            (Ack::All, 0, 0),
            (Ack::Quorum, 1, 1),
            (Ack::Quorum, 2, 2),
            (Ack::Quorum, 3, 2),
            (Ack::Quorum, 4, 3),
            (Ack::One, 3, 1),
            (Ack::One, 0, 0),
            (Ack::Local, 3, 0),
        ];
        for (ack, wanted, need) in cases {
            let standing = |others| Standing { own: true, others, hopeful: wanted - others };
            assert_eq!(ack.needed(wanted), need, "{ack} of {wanted}");
            assert_eq!(enough(ack, wanted, standing(need)), Verdict::Enough, "{ack} of {wanted}");
            if need > 0 {
                assert_eq!(enough(ack, wanted, standing(need - 1)), Verdict::Wait, "{ack} of {wanted}");
                let lost = Standing { own: true, others: need - 1, hopeful: 0 };
                assert_eq!(enough(ack, wanted, lost), Verdict::Never, "{ack} of {wanted}");
            }
        }
    }

    #[test]
    fn default_save_waits_for_as_many_replicas_as_there_are_other_members() {
        let acks = [0, 1, 2, 3].map(|members| attainable(Ack::All, 2, members));
        assert_eq!(acks, [Ack::Local, Ack::One, Ack::All, Ack::All]);
        assert_eq!(attainable(Ack::Global, 2, 0), Ack::Global);
    }

    #[test]
    fn owners_copy_is_always_required() {
        let standing = Standing { own: false, others: 2, hopeful: 0 };
        assert_eq!(enough(Ack::All, 2, standing), Verdict::Wait);
        assert_eq!(enough(Ack::Local, 2, standing), Verdict::Wait);
    }
}
