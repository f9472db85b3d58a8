//! Decides which copies to re-replicate and which to release.
//!
//! A version needs N + 1 durable copies, including the owner's, on nodes that are not draining (R9). An
//! under-replicated version gets one copy at a time, from a holder or else from global storage. Versions with the
//! fewest copies come first. A fully replicated version releases the copies that it does not need: lost ones, those
//! on draining nodes, and surplus ones (R8).
//!
//! A fully replicated version with two copies in one zone is *spread*: it gets a copy in a zone that has none, which makes
//! one of the two surplus. Each such move adds a zone, so the moves end.
//!
//! The versions of a large state go to the same nodes, which then need only the changes between them.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use imbl::OrdMap;

use crate::archive::Archive;
use crate::digest::BLOCK_BYTES;
use crate::id::{CopyId, NodeId, SegmentId, TierId};
use crate::plan::place::{Candidate, Wish, place};
use crate::segment::{Copy, CopyState, Segment, Version, VersionRecord};

/// Part of a node's capacity up to which spreading fills it, in percent. The rest is left to saves and repairs.
const SPREAD_FILL_PERCENT: u64 = 75;
/// Number of failed attempts to copy a version after which it moves behind the versions with fewer failures.
const FAILURES_PER_ROUND: u32 = 3;

/// A member, as repair sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// The member's placement data.
    pub candidate: Candidate,
    /// Whether the member has been down for too long for its copies to count.
    pub gone: bool,
    /// The global storage that the member can reach.
    pub tier: Option<TierId>,
}

/// The inputs of a plan other than members and segments.
#[derive(Clone, Debug, Default)]
pub struct Rule {
    /// Limit for each of: copies to make, copies to release, and stuck versions to list.
    pub most: usize,
    /// Versions with a step in progress.
    pub busy: BTreeSet<(SegmentId, Version)>,
    /// Bytes in transit to each node.
    pub arriving: BTreeMap<NodeId, u64>,
    /// Nodes that recently failed to take or release a copy of a version.
    pub failed: BTreeSet<(SegmentId, Version, NodeId)>,
    /// Number of consecutive failures to copy each version, to any node.
    pub failures: BTreeMap<(SegmentId, Version), u32>,
    /// The archive of each segment.
    pub archives: OrdMap<SegmentId, Arc<Archive>>,
    /// The versions that a history can deliver, each with its storage.
    pub histories: BTreeMap<(SegmentId, Version), TierId>,
    /// Whether nodes store patches.
    pub has_patches: bool,
}

/// The repair work to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The copies to make, most urgent first, followed by the copies to release. At most one step per version.
    pub steps: Vec<Step>,
    /// Some of the versions that cannot be repaired now.
    pub stuck: Vec<Stuck>,
    /// Number of under-replicated versions, including busy ones.
    pub lacking: u64,
    /// Total size of the missing copies, in bytes.
    pub bytes: u64,
}

/// A version in a plan. The most urgent sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Case {
    /// Number of durable copies that count.
    pub live: usize,
    /// Number of required copies.
    pub wanted: usize,
    /// The segment.
    pub segment: SegmentId,
    /// The version.
    pub version: Version,
    /// Size of one copy, in bytes.
    pub size: u64,
}

/// One step of a plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Make a copy.
    Make {
        /// The version.
        of: Case,
        /// The target node.
        to: NodeId,
    },
    /// Release a copy.
    Retire {
        /// The version.
        of: Case,
        /// The copy.
        copy: CopyId,
        /// Its holder.
        node: NodeId,
        /// The remaining copies, each of which must be verified first (R8).
        stay: Vec<(NodeId, CopyId)>,
    },
}

impl Step {
    /// Returns the version that the step concerns.
    pub fn case(&self) -> &Case {
        match self {
            Self::Make { of, .. } | Self::Retire { of, .. } => of,
        }
    }
}

/// A version that lacks copies and cannot get one now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stuck {
    /// The version.
    pub of: Case,
    /// The reason.
    pub why: Why,
}

/// Reason why a version cannot get a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Why {
    /// No node that is up has a durable copy or can reach one in global storage.
    NoSource,
    /// Every node is down, draining or full, or already has a copy.
    NoTarget,
}

/// Plans the repairs for these members and segments.
pub fn plan<'a>(sites: &[Site], segments: impl IntoIterator<Item = &'a Segment>, rule: &Rule) -> Plan {
    let mut planner = Planner::new(sites, rule);
    for segment in segments {
        for (version, record) in &segment.versions {
            planner.consider(segment, *version, record);
        }
    }
    planner.finish()
}

struct Planner<'a> {
    rule: &'a Rule,
    sites: BTreeMap<NodeId, &'a Site>,
    /// Their usage includes bytes in transit and, in the final pass, the copies that this plan assigns.
    candidates: Vec<Candidate>,
    /// Number of zones with a node that is up and not draining.
    zones: usize,
    /// Each step with the number of rounds in which its version has failed. The least urgent is on top.
    makes: BinaryHeap<(u32, Step)>,
    /// The versions to spread. They get the places in the plan that `makes` leaves.
    crowded: Vec<(Case, &'a Segment, &'a VersionRecord)>,
    /// Limited separately from `makes`, because releasing copies may free the space that those need.
    retires: BinaryHeap<Step>,
    /// The records of the versions in `makes`.
    records: BTreeMap<(SegmentId, Version), (&'a Segment, &'a VersionRecord)>,
    /// The nodes to which the final pass has assigned a version of each segment.
    assigned: BTreeMap<SegmentId, BTreeSet<NodeId>>,
    stuck: BinaryHeap<Stuck>,
    lacking: u64,
    bytes: u64,
}

impl<'a> Planner<'a> {
    fn new(sites: &'a [Site], rule: &'a Rule) -> Self {
        let mut candidates: Vec<Candidate> = sites.iter().map(|site| site.candidate.clone()).collect();
        for candidate in &mut candidates {
            let arriving = rule.arriving.get(&candidate.node).copied().unwrap_or_default();
            candidate.bytes = candidate.bytes.saturating_add(arriving);
        }
        let staying = candidates.iter().filter(|it| it.up && !it.draining && !it.is_witness());
        let zones = staying.map(|candidate| &candidate.zone).collect::<BTreeSet<_>>().len();
        let sites = sites.iter().map(|site| (site.candidate.node, site)).collect();
        Self {
            rule,
            sites,
            candidates,
            zones,
            makes: BinaryHeap::new(),
            crowded: Vec::new(),
            retires: BinaryHeap::new(),
            records: BTreeMap::new(),
            assigned: BTreeMap::new(),
            stuck: BinaryHeap::new(),
            lacking: 0,
            bytes: 0,
        }
    }

    fn consider(&mut self, segment: &'a Segment, version: Version, record: &'a VersionRecord) {
        let wanted = record.copies_wanted();
        let live = record.durable().filter(|copy| self.counts(copy.node)).count();
        let of = Case { live, wanted, segment: segment.id, version, size: record.size };
        if live < wanted {
            self.lacking += 1;
            let missing = u64::try_from(wanted - live).unwrap_or(u64::MAX);
            self.bytes = self.bytes.saturating_add(record.size.saturating_mul(missing));
        }
        if self.rule.busy.contains(&(segment.id, version)) {
            return;
        }
        if live < wanted {
            self.make(of, segment, record);
        } else if let Some(step) = self.retire(of, segment, record) {
            self.retires.push(step);
            if self.retires.len() > self.rule.most {
                self.retires.pop();
            }
        } else if self.crowded.len() < self.rule.most && self.spread_target(of, segment, record).is_some() {
            self.crowded.push((of, segment, record));
        }
    }

    /// Returns whether copies on a node count: it is not draining, and is up or only briefly down.
    fn counts(&self, node: NodeId) -> bool {
        self.sites.get(&node).is_some_and(|site| !site.gone && !site.candidate.draining)
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.sites.get(&node).is_some_and(|site| site.candidate.up)
    }

    fn stays(&self, node: NodeId) -> bool {
        self.sites.get(&node).is_some_and(|site| site.candidate.up && !site.candidate.draining)
    }

    fn make(&mut self, of: Case, segment: &'a Segment, record: &'a VersionRecord) {
        let rounds = self.rule.failures.get(&(of.segment, of.version)).map_or(0, |count| count / FAILURES_PER_ROUND);
        // If the plan is full, skip a version that is less urgent than all chosen ones.
        let full = self.makes.len() >= self.rule.most;
        if full && self.makes.peek().is_some_and(|(its_rounds, last)| (*its_rounds, *last.case()) <= (rounds, of)) {
            return;
        }
        match self.target(of, segment, record) {
            Ok(to) => {
                self.records.insert((of.segment, of.version), (segment, record));
                self.makes.push((rounds, Step::Make { of, to }));
                if self.makes.len() > self.rule.most
                    && let Some((_, out)) = self.makes.pop()
                {
                    self.records.remove(&(out.case().segment, out.case().version));
                }
            }
            Err(why) => self.give_up(Stuck { of, why }),
        }
    }

    /// Reserves space for a chosen step. Steps come in order of urgency, so a later one may get another target or
    /// none.
    fn assign(&mut self, step: Step) -> Option<Step> {
        let of = *step.case();
        let (segment, record) = *self.records.get(&(of.segment, of.version))?;
        let to = self.target(of, segment, record).map_err(|why| self.give_up(Stuck { of, why })).ok()?;
        Some(self.reserve(of, to))
    }

    /// Counts a new copy against the capacity of `to`, and returns its step.
    fn reserve(&mut self, of: Case, to: NodeId) -> Step {
        if self.may_patch(of) && !self.assigned.entry(of.segment).or_default().insert(to) {
            return Step::Make { of, to };
        }
        let taken = self.candidates.iter_mut().find(|candidate| candidate.node == to);
        taken.into_iter().for_each(|candidate| candidate.bytes = candidate.bytes.saturating_add(of.size));
        Step::Make { of, to }
    }

    /// Returns the seed for the placement of a version. All versions of a large state have the same.
    fn tie(&self, of: Case) -> u64 {
        u64::from_le_bytes(last_bytes(of.segment)) ^ if self.may_patch(of) { 0 } else { of.version.0 }
    }

    fn may_patch(&self, of: Case) -> bool {
        self.rule.has_patches && of.size > BLOCK_BYTES as u64
    }

    /// Returns the nodes that can probably store a version as a patch: they are not full, and have or will get the
    /// version before it or the newest one.
    fn neighbours(&self, of: Case, segment: &Segment) -> BTreeSet<NodeId> {
        if !self.may_patch(of) {
            return BTreeSet::new();
        }
        let near =
            segment.versions.range(..of.version).next_back().into_iter().chain(segment.versions.last_key_value());
        let holders = near.flat_map(|(_, record)| record.durable()).map(|copy| copy.node);
        let assigned = self.assigned.get(&of.segment).into_iter().flatten().copied();
        let has_room = |node: &NodeId| self.sites.get(node).is_some_and(|s| s.candidate.bytes < s.candidate.capacity);
        holders.chain(assigned).filter(has_room).collect()
    }

    /// Returns the storage that has the version as a durable object or in a history, if a node that is up can reach it.
    fn tier_of(&self, of: &Case) -> Option<TierId> {
        let object = self.rule.archives.get(&of.segment).and_then(|archive| archive.objects.get(&of.version));
        let as_object = object.filter(|object| object.state == CopyState::Durable).map(|object| object.tier);
        let in_history = self.rule.histories.get(&(of.segment, of.version)).copied();
        let is_reached =
            |tier: &TierId| self.sites.values().any(|site| site.tier == Some(*tier) && site.candidate.up);
        as_object.into_iter().chain(in_history).find(is_reached)
    }

    /// Chooses the target for a new copy. A node whose copy is missing comes first. Otherwise placement decides as
    /// for a save, but avoids a node whose copy was corrupt. If the source is global storage, the target must reach
    /// it.
    fn target(&self, of: Case, segment: &Segment, record: &VersionRecord) -> Result<NodeId, Why> {
        let held = record.durable().any(|copy| self.is_up(copy.node));
        let tier = self.tier_of(&of).filter(|_| !held);
        if !held && tier.is_none() {
            return Err(Why::NoSource);
        }
        let reaches = |node: &NodeId| tier.is_none() || self.sites.get(node).is_some_and(|site| site.tier == tier);
        let failed = |node: &NodeId| self.rule.failed.contains(&(of.segment, of.version, *node));
        let holders: BTreeSet<NodeId> = record.durable().map(|copy| copy.node).collect();
        let beside: BTreeSet<NodeId> = holders.iter().copied().filter(|node| self.counts(*node)).collect();
        let all = || self.candidates.iter().map(|candidate| candidate.node);
        let lost = |node: &NodeId, state| record.copies.iter().any(|copy| copy.node == *node && copy.state == state);
        let tie = self.tie(of);
        let neighbours = self.neighbours(of, segment);
        let wish =
            Wish { count: 1, size: of.size, beside, holders: neighbours, is_patch: true, tie, ..Wish::default() };
        let best_of = |fits: &dyn Fn(&NodeId) -> bool| {
            let can = |node: &NodeId| !holders.contains(node) && !failed(node) && reaches(node) && fits(node);
            let without = all().filter(|node| !can(node)).collect();
            place(&self.candidates, &Wish { without, ..wish.clone() }).first().copied()
        };
        if let Some(again) = best_of(&|node| lost(node, CopyState::Missing)) {
            return Ok(again);
        }
        // A node that corrupted one copy may corrupt the next, but spreading over zones matters more.
        let best = best_of(&|_| true);
        let is_damaged = record.copies.iter().any(|copy| copy.state == CopyState::Corrupt);
        let fresh = if is_damaged { best_of(&|node| !lost(node, CopyState::Corrupt)) } else { best };
        let zone = |node: NodeId| self.sites.get(&node).map(|site| site.candidate.zone.as_str());
        let crowd = |node: NodeId| wish.beside.iter().filter(|other| zone(**other) == zone(node)).count();
        match (fresh, best) {
            (Some(fresh), Some(best)) if crowd(fresh) <= crowd(best) => Ok(fresh),
            (_, best) => best.ok_or(Why::NoTarget),
        }
    }

    /// Chooses a node in a further zone for a version that has exactly its copies, two of them in one zone.
    fn spread_target(&self, of: Case, segment: &Segment, record: &VersionRecord) -> Option<NodeId> {
        let staying = || record.durable().filter(|copy| self.stays(copy.node));
        let zones: BTreeSet<&str> =
            staying().filter_map(|copy| Some(self.sites.get(&copy.node)?.candidate.zone.as_str())).collect();
        if zones.len() >= of.wanted.min(self.zones) || of.live != of.wanted || staying().count() != of.wanted {
            return None;
        }
        let holders = self.neighbours(of, segment);
        let fits = |candidate: &&Candidate| {
            let bytes = candidate.bytes.saturating_add(if holders.contains(&candidate.node) { 0 } else { of.size });
            !zones.contains(candidate.zone.as_str())
                && bytes <= candidate.capacity / 100 * SPREAD_FILL_PERCENT
                && !self.rule.failed.contains(&(of.segment, of.version, candidate.node))
        };
        let elsewhere: Vec<Candidate> = self.candidates.iter().filter(fits).cloned().collect();
        let wish = Wish { count: 1, size: of.size, holders, is_patch: true, tie: self.tie(of), ..Wish::default() };
        place(&elsewhere, &wish).first().copied()
    }

    /// Returns a step that releases an unneeded copy of a fully replicated version, if it has one.
    fn retire(&self, of: Case, segment: &Segment, record: &VersionRecord) -> Option<Step> {
        let staying: Vec<&Copy> = record.durable().filter(|copy| self.stays(copy.node)).collect();
        // Copies on nodes that are briefly down count as live, but cannot be verified now.
        if staying.len() < of.wanted {
            return None;
        }
        let lost = record.copies.iter().find(|copy| copy.state != CopyState::Durable);
        let leaving =
            || record.durable().find(|copy| self.sites.get(&copy.node).is_none_or(|s| s.candidate.draining));
        let released = lost.or_else(leaving).or_else(|| self.surplus(of, segment, &staying))?;
        if self.rule.failed.contains(&(of.segment, of.version, released.node)) {
            return None;
        }
        let stay = staying.iter().filter(|copy| copy.id != released.id).map(|copy| (copy.node, copy.id)).collect();
        Some(Step::Retire { of, copy: released.id, node: released.node, stay })
    }

    /// Chooses a surplus replica in the zone with the most copies: on an unsteady node, or else on the fullest.
    fn surplus<'c>(&self, of: Case, segment: &Segment, staying: &[&'c Copy]) -> Option<&'c Copy> {
        if staying.len() <= of.wanted {
            return None;
        }
        let candidate = |node: NodeId| self.sites.get(&node).map(|site| &site.candidate);
        let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
        for site in staying.iter().filter_map(|copy| candidate(copy.node)) {
            *zones.entry(&site.zone).or_default() += 1;
        }
        let rank = |copy: &&&Copy| {
            let site = candidate(copy.node);
            let crowd = site.and_then(|site| zones.get(site.zone.as_str()).copied());
            let fill = site.map(|site| u128::from(site.bytes) * 1000 / u128::from(site.capacity.max(1)));
            (crowd, site.map(|site| site.is_unsteady), fill, copy.id)
        };
        staying.iter().filter(|copy| segment.owner != Some(copy.node)).max_by_key(rank).copied()
    }

    fn give_up(&mut self, stuck: Stuck) {
        self.stuck.push(stuck);
        if self.stuck.len() > self.rule.most {
            self.stuck.pop();
        }
    }

    fn finish(mut self) -> Plan {
        let chosen = std::mem::take(&mut self.makes).into_sorted_vec();
        let mut steps: Vec<Step> = chosen.into_iter().filter_map(|(_, step)| self.assign(step)).collect();
        let places = self.rule.most.saturating_sub(steps.len());
        for (of, segment, record) in std::mem::take(&mut self.crowded).into_iter().take(places) {
            steps.extend(self.spread_target(of, segment, record).map(|to| self.reserve(of, to)));
        }
        steps.extend(std::mem::take(&mut self.retires).into_sorted_vec());
        let stuck = self.stuck.into_sorted_vec();
        Plan { steps, stuck, lacking: self.lacking, bytes: self.bytes }
    }
}

/// Returns eight bytes that differ between segments. The last bytes of a UUIDv7 are random.
fn last_bytes(segment: SegmentId) -> [u8; 8] {
    let [.., a, b, c, d, e, f, g, h] = segment.0.into_bytes();
    [a, b, c, d, e, f, g, h]
}

#[cfg(test)]
mod tests;
