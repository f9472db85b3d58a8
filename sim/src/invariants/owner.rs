//! B: a name never has two acknowledged owners in one epoch, no commit with an old epoch is ever applied, and no two
//! saves create the same version.

use std::collections::BTreeMap;

use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::meta::{Command, State};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Segment, Version};
use imbl::ordmap::DiffItem;

use crate::history::{Ask, Call, History, Reply};

/// Returns the contradictions among the replies that clients received.
pub fn violations(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut owners: BTreeMap<(&Name, Epoch), &NodeName> = BTreeMap::new();
    let mut commits: BTreeMap<(SegmentId, Version), (Epoch, Digest)> = BTreeMap::new();
    for call in &history.calls {
        if let Some((epoch, owner)) = acknowledged(call) {
            let known = owners.entry((&call.name, epoch)).or_insert(owner);
            if *known != owner {
                wrong.push(format!("B: {known} and {owner} both own {} in epoch {epoch}", call.name));
            }
        }
        if let Reply::Saved { segment, version, epoch, digest, .. } = call.result() {
            let known = *commits.entry((*segment, *version)).or_insert((*epoch, *digest));
            if known != (*epoch, *digest) {
                wrong.push(format!("B: two saves both created version {version} of {}", call.name));
            }
        }
        if let (Ask::Save { epoch: Some(wanted), .. }, Reply::Saved { epoch, .. }) = (&call.ask, call.result())
            && wanted != epoch
        {
            wrong.push(format!("B: a save of {} in epoch {wanted} was acknowledged in epoch {epoch}", call.name));
        }
    }
    let pairs = commits.iter().zip(commits.iter().skip(1));
    for (((one, earlier), (old, _)), ((other, later), (new, _))) in pairs {
        if one == other && new < old {
            wrong.push(format!(
                "B: version {later} has epoch {new}, but the earlier version {earlier} has epoch {old}"
            ));
        }
    }
    wrong
}

/// Returns a violation for each ownership that `command` ends without being allowed to. Only a release may end one,
/// or the leader's `Disown` while the owner is draining and has no valid lease.
pub fn deposed(before: &State, command: &Command, after: &State) -> Vec<String> {
    let may_end = |segment: &Segment| match command {
        Command::Release { segment: id, epoch, .. } => (*id, *epoch) == (segment.id, segment.epoch),
        Command::Disown { segment: id, node } => {
            let drained = before.members.get(node).is_some_and(|member| member.draining);
            let leased = before.leases.get(id).is_some_and(|lease| lease.is_live(after.time));
            (*id, Some(*node)) == (segment.id, segment.owner) && drained && !leased
        }
        _ => false,
    };
    let ended = before.segments.diff(&after.segments).filter_map(|item| match item {
        DiffItem::Update { old: (_, old), new: (_, new) } => Some((old, new)),
        DiffItem::Add(..) | DiffItem::Remove(..) => None,
    });
    let ended = ended.filter(|(old, new)| old.owner.is_some() && new.owner.is_none() && !may_end(old));
    ended.map(|(old, _)| format!("B: {} lost its owner without a release", old.name)).collect()
}

/// Returns the epoch and owner that a reply acknowledges.
fn acknowledged(call: &Call) -> Option<(Epoch, &NodeName)> {
    match (&call.ask, call.result()) {
        (_, Reply::Saved { epoch, owner: Some(owner), .. } | Reply::Claimed { epoch, owner, .. }) => {
            Some((*epoch, owner))
        }
        // A stale load may combine information from different times.
        (Ask::Load { stale: false, .. }, Reply::Loaded { epoch, owner: Some(owner), .. }) => Some((*epoch, owner)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Moment;
    use cairn_store::id::RequestId;
    use uuid::Uuid;

    fn saved(node: &str, version: u64, epoch: u64) -> Call {
        let digest = Digest::of(node.as_bytes());
        let reply = Reply::Saved {
            segment: SegmentId(Uuid::nil()),
            version: Version(version),
            epoch: Epoch(epoch),
            digest,
            owner: Some(node.parse().unwrap()),
        };
        Call {
            node: node.parse().unwrap(),
            request: RequestId(Uuid::nil()),
            name: "job/a".parse().unwrap(),
            ask: Ask::Claim,
            asked: Moment::default(),
            reply: Some((Moment::default(), reply)),
        }
    }

    #[test]
    fn two_owners_in_an_epoch_or_a_falling_epoch_are_violations() {
        let check = |calls: Vec<Call>| violations(&History { calls, ..History::default() });
        assert!(check(vec![saved("n1", 1, 1), saved("n1", 2, 1), saved("n2", 3, 2)]).is_empty());
        assert_eq!(check(vec![saved("n1", 1, 1), saved("n2", 2, 1)]).len(), 1);
        assert_eq!(check(vec![saved("n1", 1, 2), saved("n2", 2, 1)]).len(), 1);
        assert_eq!(check(vec![saved("n1", 1, 1), saved("n2", 1, 2)]).len(), 1, "two saves, one version");
        let mut guarded = saved("n1", 1, 2);
        guarded.ask = Ask::Save {
            digest: Digest::of(b""),
            replicas: 0,
            ack: cairn_store::segment::Ack::All,
            keep: 1,
            if_version: None,
            epoch: Some(Epoch(1)),
        };
        assert_eq!(check(vec![guarded]).len(), 1);
    }
}
