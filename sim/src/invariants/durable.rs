//! D: a committed version has at least as many durable copies as was acknowledged.

use std::collections::BTreeSet;

use cairn_store::digest::Digest;
use cairn_store::id::NodeId;
use cairn_store::name::Name;
use cairn_store::segment::{Copy, Version, VersionRecord};

/// Checks that a version was committed with the owner's copy and `needed` durable replicas. `on_disk` returns the
/// digest of a copy that would survive a power failure at this moment, or `None`. For a copy that a fault destroyed
/// after the acknowledgement, it returns the original digest.
pub fn violations(
    name: &Name,
    version: Version,
    record: &VersionRecord,
    needed: u8,
    on_disk: impl Fn(&Copy) -> Option<Digest>,
) -> Vec<String> {
    let (good, mut wrong) = inspect(name, version, record, on_disk);
    let own = good.contains(&record.owner);
    let others = good.len() - usize::from(own);
    let needed = usize::from(needed);
    if others < needed {
        wrong.push(format!("D: version {version} of {name} has {others} durable replicas, but needs {needed}"));
    }
    if !own {
        wrong.push(format!("D: version {version} of {name} was acknowledged without its owner's own copy"));
    }
    wrong
}

/// Like [`violations`], for a version that was committed earlier. Repair may have moved any of its copies since,
/// including the owner's.
pub fn violations_since(
    name: &Name,
    version: Version,
    record: &VersionRecord,
    needed: u8,
    on_disk: impl Fn(&Copy) -> Option<Digest>,
) -> Vec<String> {
    let (good, mut wrong) = inspect(name, version, record, on_disk);
    let needed = usize::from(needed) + 1;
    if good.len() < needed {
        wrong.push(format!("D: version {version} of {name} has {} durable copies, but needs {needed}", good.len()));
    }
    wrong
}

/// Returns the nodes with intact durable copies, and a violation for each other copy.
fn inspect(
    name: &Name,
    version: Version,
    record: &VersionRecord,
    on_disk: impl Fn(&Copy) -> Option<Digest>,
) -> (BTreeSet<NodeId>, Vec<String>) {
    let (mut good, mut wrong) = (BTreeSet::new(), Vec::new());
    for copy in record.durable() {
        match on_disk(copy) {
            Some(digest) if digest == record.digest => drop(good.insert(copy.node)),
            Some(_) => wrong.push(lacks(name, version, copy.node, "has the wrong bytes")),
            None => wrong.push(lacks(name, version, copy.node, "is not durable")),
        }
    }
    (good, wrong)
}

fn lacks(name: &Name, version: Version, node: NodeId, what: &str) -> String {
    format!("D: the copy of version {version} of {name} on node {node} {what}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_store::id::{CopyId, RequestId};
    use cairn_store::segment::{CopyState, Epoch};
    use cairn_store::time::WallTime;
    use uuid::Uuid;

    #[test]
    fn only_intact_durable_copies_count() {
        let copy = |node: u64| Copy {
            id: CopyId(Uuid::from_u128(node.into())),
            node: NodeId(node),
            state: CopyState::Durable,
        };
        let digest = Digest::of(b"right");
        let record = VersionRecord {
            size: 5,
            digest,
            created: WallTime(0),
            epoch: Epoch(1),
            owner: NodeId(1),
            request: RequestId(Uuid::nil()),
            wanted: 2,
            copies: vec![copy(1), copy(2), copy(3)],
            ended: Vec::new(),
            pinned: false,
        };
        let check = |on_disk: &dyn Fn(u64) -> Option<Digest>| {
            violations(&"a".parse().unwrap(), Version(1), &record, 2, |copy| on_disk(copy.node.0)).len()
        };
        assert_eq!(check(&|_| Some(digest)), 0);
        assert_eq!(check(&|node| (node != 3).then_some(digest)), 2, "a missing copy, and too few replicas");
        assert_eq!(check(&|node| (node != 1).then_some(digest)), 2, "the owner's copy is missing");
        assert_eq!(check(&|node| Some(if node == 2 { Digest::of(b"wrong") } else { digest })), 2);
        let moved = VersionRecord { copies: vec![copy(2), copy(3), copy(4)], ..record };
        let later =
            |needed| violations_since(&"a".parse().unwrap(), Version(1), &moved, needed, |_| Some(digest)).len();
        assert_eq!((later(2), later(3)), (0, 1), "moved copies count");
    }
}
