//! Read-only queries on a state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::archive::{Archive, Object};
use crate::attributes::Attributes;
use crate::id::{CopyId, NodeId, SegmentId, TierId};
use crate::lease::Lease;
use crate::meta::state::{State, Usage};
use crate::name::Name;
use crate::node::{Member, NodeName};
use crate::segment::{CopyState, Segment, Standing, Version, VersionRecord};
use crate::steering::Labels;

impl State {
    /// Returns the segment with this name.
    pub fn by_name(&self, name: &Name) -> Option<&Arc<Segment>> {
        self.names.get(name).and_then(|id| self.segments.get(id))
    }

    /// Returns the segments whose names start with `prefix` and sort after `after`, ordered by name.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str, after: Option<&'a Name>) -> impl Iterator<Item = &'a Segment> {
        // Names sort like their text, so a range finds the first match without a scan.
        let start = match after {
            Some(after) if after.as_str() >= prefix => Bound::Excluded(after.as_str()),
            _ => Bound::Included(prefix),
        };
        self.names
            .range::<(Bound<&str>, Bound<&str>), str>((start, Bound::Unbounded))
            .take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .filter_map(|(_, id)| self.segments.get(id))
            .map(Arc::as_ref)
    }

    /// Returns the record of a version, if it is retained.
    pub fn version(&self, segment: SegmentId, version: Version) -> Option<&Arc<VersionRecord>> {
        self.segments.get(&segment)?.versions.get(&version)
    }

    /// Returns a member's name.
    pub fn name_of(&self, node: NodeId) -> Option<&NodeName> {
        self.members.get(&node).map(|member| &member.profile.name)
    }

    /// Returns the owner's lease on a segment, unless it has expired (R5).
    pub fn lease(&self, segment: SegmentId) -> Option<&Lease> {
        self.leases.get(&segment).filter(|lease| lease.is_live(self.time))
    }

    /// Returns the member with this name.
    pub fn node_named(&self, name: &NodeName) -> Option<&Arc<Member>> {
        self.members.values().find(|m| m.profile.name == *name)
    }

    /// Returns the number and size of the referenced copies on a member.
    pub fn usage_of(&self, node: NodeId) -> Usage {
        self.usage.get(&node).copied().unwrap_or_default()
    }

    /// Returns the bytes of a member's capacity that its referenced copies take. Patched copies share theirs.
    pub fn used_bytes(&self, node: NodeId) -> u64 {
        let Usage { copies, bytes } = self.usage_of(node);
        self.measured.get(&node).copied().filter(|_| copies > 0).unwrap_or(bytes)
    }

    /// Returns the segments that a node owns. Scans all segments.
    pub fn owned_by(&self, node: NodeId) -> impl Iterator<Item = &Segment> {
        self.segments.values().map(Arc::as_ref).filter(move |segment| segment.owner == Some(node))
    }

    /// Returns whether a node is a member and is up.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.up)
    }

    /// Returns whether copies on a node count as safe: it is a member, up and not draining.
    pub fn stays(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|m| m.up && !m.draining)
    }

    /// Returns the number of missing durable copies, which is 0 for a fully replicated version.
    ///
    /// Following R9, it counts replicas on nodes that are up and not draining. It also compares the total on all
    /// nodes, which detects the loss of the owner's own copy. If no safe node has a copy, at least one is missing,
    /// however few were requested.
    pub fn missing_copies(&self, segment: &Segment, version: &VersionRecord) -> usize {
        let all = version.copies_wanted();
        let safe = || version.durable().map(|copy| copy.node).filter(|node| self.stays(*node));
        let missing = match segment.owner {
            Some(owner) => usize::from(version.wanted).saturating_sub(safe().filter(|node| *node != owner).count()),
            None => all.saturating_sub(safe().count()),
        };
        let alone = usize::from(safe().next().is_none());
        missing.max(all.saturating_sub(version.durable().count())).max(alone)
    }

    /// Returns the number of durable copies on nodes that are up and not draining.
    pub fn live_copies(&self, version: &VersionRecord) -> usize {
        version.durable().filter(|copy| self.stays(copy.node)).count()
    }

    /// Returns the number of copies that a version lacks right now, as operators are shown it. Unlike
    /// [`State::missing_copies`], it also counts the copy of an owner that is down.
    pub fn lacking_copies(&self, segment: &Segment, version: &VersionRecord) -> usize {
        self.missing_copies(segment, version).max(version.copies_wanted().saturating_sub(self.live_copies(version)))
    }

    /// Returns whether the newest version [lacks copies](State::lacking_copies).
    pub fn lacks_copies(&self, segment: &Segment) -> bool {
        segment.versions.get(&segment.head).is_some_and(|version| self.lacking_copies(segment, version) > 0)
    }

    /// Returns the referenced copies on a node, in any state. Scans all segments.
    pub fn copies_on(&self, node: NodeId) -> BTreeSet<CopyId> {
        let versions = self.segments.values().flat_map(|segment| segment.versions.values());
        versions.flat_map(|version| &version.copies).filter(|c| c.node == node).map(|c| c.id).collect()
    }

    /// Returns the cluster's global storage: the one that most members use, whether or not it is reachable now.
    pub fn tier(&self) -> Option<TierId> {
        let mut reached: BTreeMap<TierId, usize> = BTreeMap::new();
        self.tiers.values().filter_map(|reach| reach.known()).for_each(|tier| *reached.entry(tier).or_default() += 1);
        // On a tie, the lowest id wins.
        reached.into_iter().rev().max_by_key(|(_, members)| *members).map(|(tier, _)| tier)
    }

    /// Returns a segment's archive policy and objects.
    pub fn archive(&self, segment: SegmentId) -> Option<&Archive> {
        self.archives.get(&segment).map(Arc::as_ref)
    }

    /// Returns the attributes of the file from which a version was saved.
    pub fn attributes_of(&self, segment: SegmentId, version: Version) -> Option<&Attributes> {
        self.attributes.get(&(segment, version)).map(Arc::as_ref)
    }

    /// Returns the labels with which a version was saved.
    pub fn labels_of(&self, segment: SegmentId, version: Version) -> Option<&Labels> {
        self.labels.get(&(segment, version)).map(Arc::as_ref)
    }

    /// Returns a version's object in global storage, in any state.
    pub fn object_of(&self, segment: SegmentId, version: Version) -> Option<&Object> {
        self.archive(segment)?.objects.get(&version)
    }

    /// Returns whether a version has a durable object that some member can read.
    pub fn is_archived(&self, segment: SegmentId, version: Version) -> bool {
        let reached = |tier| self.tiers.values().any(|reach| reach.readable() == Some(tier));
        self.object_of(segment, version).is_some_and(|o| o.state == CopyState::Durable && reached(o.tier))
    }

    /// Returns the newest version of a segment that its history in global storage has, or [`Version::NONE`].
    pub fn newest_in_history(&self, segment: SegmentId) -> Version {
        self.cursors.get(&segment).map_or(Version::NONE, |cursor| cursor.uploaded_to(self.tier()))
    }

    /// Returns the standing of an object in global storage, by the same rule as for a copy.
    pub fn object_standing(&self, segment: SegmentId, version: Version, object: CopyId) -> Standing {
        let Some(found) = self.segments.get(&segment) else {
            return if self.gone.contains_key(&segment) { Standing::Ended } else { Standing::Open };
        };
        if !found.versions.contains_key(&version) {
            return if version <= found.head { Standing::Ended } else { Standing::Open };
        }
        let archive = self.archive(segment);
        match archive.and_then(|archive| archive.objects.get(&version)).filter(|known| known.id == object) {
            Some(known) if known.state == CopyState::Durable => Standing::Referenced,
            Some(_) => Standing::Lost,
            None if archive.is_some_and(|archive| archive.has_ended(version, object)) => Standing::Ended,
            None => Standing::Open,
        }
    }

    /// Returns the standing of a copy.
    pub fn standing(&self, segment: SegmentId, version: Version, copy: CopyId) -> Standing {
        let Some(segment) = self.segments.get(&segment) else {
            return if self.gone.contains_key(&segment) { Standing::Ended } else { Standing::Open };
        };
        match segment.versions.get(&version) {
            // Version numbers have no gaps and are never reused, so one at or below the head was dropped.
            None if version <= segment.head => Standing::Ended,
            None => Standing::Open,
            Some(record) if record.ended.contains(&copy) => Standing::Ended,
            Some(record) => match record.copies.iter().find(|c| c.id == copy) {
                Some(found) if found.state == CopyState::Durable => Standing::Referenced,
                Some(_) => Standing::Lost,
                None => Standing::Open,
            },
        }
    }
}
