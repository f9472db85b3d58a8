//! Compares the copies on disk with the cluster's metadata.

use std::collections::{BTreeMap, BTreeSet};

use cairn_client_protocol::api::{NodeInfo, SegmentDetail};
use cairn_sim::expect::Expected;
use cairn_sim::invariants::{deleted, durable};
use cairn_store::digest::Digest;
use cairn_store::disk::{CopyInfo, Disk, Found};
use cairn_store::id::{CopyId, NodeId, RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Copy, CopyState, Version, VersionRecord};
use cairn_store::time::WallTime;
use cairn_tests::site::Site;
use uuid::Uuid;

use super::CALL_TIMEOUT;

/// Number of times that a name is checked before a violation is reported.
const CHECK_ATTEMPTS: u32 = 4;
/// Size from which a node keeps an unreferenced copy as a parent, in bytes.
const PARENT_BYTES_MIN: u64 = 8 << 20;

/// The copies on every node's disk.
type CopiesOnDisk = BTreeMap<NodeName, Vec<CopyInfo>>;

fn copies_on_disk(site: &Site) -> anyhow::Result<CopiesOnDisk> {
    let mut all = CopiesOnDisk::new();
    for host in &site.hosts {
        let tocs = all.entry(host.name.clone()).or_default();
        Disk::unchecked(&host.dir).survey(&mut |found| {
            if let Found::Copy(toc) = found {
                tocs.push(toc);
            }
            Ok(())
        })?;
    }
    Ok(all)
}

/// Checks invariant D: each acknowledged version has the requested number of durable copies. With `disks_lose`,
/// copies may be missing but must not have wrong contents. Returns the number of copies compared, and the violations.
pub(super) fn check(
    site: &Site,
    nodes: &[NodeInfo],
    shown: &BTreeMap<Name, (Expected, Option<SegmentDetail>)>,
    disks_lose: bool,
) -> anyhow::Result<(u64, Vec<String>)> {
    let all = copies_on_disk(site)?;
    let ids: BTreeMap<&NodeName, NodeId> = nodes.iter().map(|node| (&node.name, node.id)).collect();
    let (mut compared, mut wrong) = (0, Vec::new());
    for (name, (expected, detail)) in shown {
        let Some(detail) = detail.as_ref().filter(|detail| Some(detail.segment) == expected.segment) else {
            continue;
        };
        let (count, mut found) = compare(site, &all, &ids, name, expected, detail, disks_lose);
        compared += count;
        // A repair may have moved a copy between reading the metadata and reading the disks, so check again. A real
        // violation persists.
        for _ in 1..CHECK_ATTEMPTS {
            if found.is_empty() {
                break;
            }
            let Ok(now) = site.wait(site.client(CALL_TIMEOUT).show(name)) else { break };
            found = compare(site, &copies_on_disk(site)?, &ids, name, expected, &now, disks_lose).1;
        }
        wrong.extend(found);
    }
    Ok((compared, wrong))
}

/// Compares the copies of one name. Returns the number of copies compared, and the violations.
fn compare(
    site: &Site,
    all: &CopiesOnDisk,
    ids: &BTreeMap<&NodeName, NodeId>,
    name: &Name,
    expected: &Expected,
    detail: &SegmentDetail,
    disks_lose: bool,
) -> (u64, Vec<String>) {
    let (mut compared, mut wrong) = (0, Vec::new());
    for found in &detail.versions {
        let Some(acknowledged) = expected.versions.get(&found.version) else { continue };
        let durable = found.holders.iter().filter(|holder| holder.state == CopyState::Durable);
        let (mut copies, mut digests) = (Vec::new(), BTreeMap::new());
        for holder in durable {
            let Some(node) = ids.get(&holder.node).copied() else { continue };
            // A node may have several copies of a version, of which only one is referenced. Any intact copy is
            // accepted.
            let (id, digest) = copy_of(site, all, &holder.node, detail.segment, found.version, acknowledged.digest);
            copies.push(Copy { id, node, state: CopyState::Durable });
            digests.insert(id, digest);
        }
        compared += copies.len() as u64;
        let record = VersionRecord {
            size: found.size,
            digest: acknowledged.digest,
            created: WallTime(0),
            epoch: detail.summary.epoch,
            owner: acknowledged.owner.as_ref().and_then(|owner| ids.get(owner)).copied().unwrap_or(NodeId(0)),
            request: RequestId(Uuid::nil()),
            wanted: acknowledged.needed,
            copies,
            ended: Vec::new(),
            pinned: found.pinned,
        };
        let lost = disks_lose.then_some(record.digest);
        let on_disk = |copy: &Copy| digests.get(&copy.id).copied().flatten().or(lost);
        let needed = if disks_lose { 0 } else { acknowledged.needed };
        wrong.extend(durable::violations_since(name, found.version, &record, needed, on_disk));
    }
    (compared, wrong)
}

/// Returns the id and the actual digest of a node's copy of a version, preferring an intact copy.
fn copy_of(
    site: &Site,
    all: &CopiesOnDisk,
    node: &NodeName,
    segment: SegmentId,
    version: Version,
    digest: Digest,
) -> (CopyId, Option<Digest>) {
    let mut found = (CopyId(Uuid::now_v7()), None);
    let Some(host) = site.hosts.iter().find(|host| host.name == *node) else { return found };
    for toc in all.get(node).into_iter().flatten().filter(|toc| toc.segment == segment && toc.version == version) {
        let read = Disk::unchecked(&host.dir).open_to_verify(toc.copy).ok().and_then(|opened| {
            let mut bytes = vec![0; usize::try_from(opened.content.size()).ok()?];
            opened.content.read_exact_at(&mut bytes, 0).ok().map(|()| Digest::of(&bytes))
        });
        if read == Some(digest) {
            return (toc.copy, read);
        }
        found = (toc.copy, read);
    }
    found
}

/// Checks invariant E: returns a violation for each copy on disk whose segment or version has been removed.
pub(super) fn leftovers(site: &Site) -> anyhow::Result<Vec<String>> {
    let client = site.client(CALL_TIMEOUT);
    let listed = site.wait(client.list_all("", None))?;
    let mut wanted: BTreeMap<SegmentId, (Version, BTreeSet<Version>)> = BTreeMap::new();
    for summary in listed {
        // A name that is removed in the meantime is checked next time.
        let Ok(detail) = site.wait(client.show(&summary.name)) else { continue };
        let versions = detail.versions.iter().map(|found| found.version).collect();
        wanted.insert(detail.segment, (detail.summary.head.unwrap_or_default(), versions));
    }
    let mut wrong = Vec::new();
    for (node, tocs) in copies_on_disk(site)? {
        let copies_on_disk: BTreeSet<CopyId> = tocs.iter().map(|toc| toc.copy).collect();
        let counts = |toc: &&CopyInfo| {
            let known = wanted.get(&toc.segment);
            // A version newer than the head may still be committed.
            let is_listed =
                |(head, versions): &(_, BTreeSet<_>)| toc.version > *head || versions.contains(&toc.version);
            // A node keeps its newest copy of a large state for a while, as the parent of a patch.
            let is_newest = tocs.iter().all(|other| other.segment != toc.segment || other.version <= toc.version);
            known.is_some_and(|known| is_listed(known) || (is_newest && toc.size >= PARENT_BYTES_MIN))
        };
        let counted: BTreeSet<CopyId> = tocs.iter().filter(counts).map(|toc| toc.copy).collect();
        wrong.extend(deleted::unreferenced(&node, &counted, &copies_on_disk));
    }
    Ok(wrong)
}
