//! Versions: commit, retention, removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::application::FellBack;
use crate::attributes::Attributes;
use crate::id::{NodeId, SegmentId};
use crate::level::Level;
use crate::meta::apply::archive::Filing;
use crate::meta::apply::pin::check_room_for_pin;
use crate::meta::command::{Commit, Outcome, Rejection, Reply, Request};
use crate::meta::state::{State, VERSIONS_MAX};
use crate::segment::{
    Copy, CopyState, KEEP_MAX, KEEP_UNCHANGED, Kind, LABEL_BYTES_MAX, LABELS_MAX, REPLICAS_MAX, Receipt, SIZE_MAX,
    Segment, Version, VersionRecord,
};
use crate::time::WallTime;

/// The parts of a new version that release 0.1.0 did not have.
#[derive(Clone, Copy, Default)]
pub(super) struct Details<'a> {
    pub(super) attributes: Option<&'a Attributes>,
    pub(super) pin: bool,
    pub(super) is_first_tree: bool,
}

impl State {
    pub(super) fn commit(
        &mut self,
        request: &Request,
        commit: &Commit,
        filing: Filing,
        details: Details<'_>,
        now: WallTime,
    ) -> Reply {
        let segment = self.segment(commit.segment)?;
        if let Some(earlier) = committed_by(segment, request) {
            return Ok(earlier);
        }
        self.check_executor(commit.owner)?;
        if !self.may_commit(segment, commit.owner) {
            return Err(Rejection::NotOwner { owner: segment.owner });
        }
        if segment.epoch != commit.epoch {
            return Err(Rejection::StaleEpoch { current: segment.epoch });
        }
        if segment.head != commit.after {
            return Err(Rejection::HeadMoved { head: segment.head });
        }
        let labels = segment.labelled(&commit.labels);
        let is_unchanged = commit.keep == KEEP_UNCHANGED && self.level >= Level::TRIMMING;
        let keep = if is_unchanged { segment.keep } else { commit.keep };
        check_bounds(commit, keep, &labels)?;
        if details.is_first_tree && segment.head != Version::NONE {
            return Err(Rejection::NotEmpty);
        }
        if details.pin {
            check_room_for_pin(segment)?;
        }
        let copies = self.countable(&commit.receipts);
        check_enough(commit, &copies)?;
        let filing = self.check_filing(commit.ack, filing)?;
        self.check_no_open_log(commit.segment)?;

        let mut segment = Segment::clone(segment);
        let version = segment.head.next();
        segment.head = version;
        segment.keep = keep;
        if details.is_first_tree {
            segment.kind = Kind::Tree;
        }
        segment.labels = labels;
        segment.modified = now;
        segment.revision = self.revision;
        let record = VersionRecord {
            size: commit.size,
            digest: commit.digest,
            created: now,
            epoch: commit.epoch,
            owner: commit.owner,
            request: request.id,
            wanted: commit.wanted,
            copies,
            ended: Vec::new(),
            pinned: details.pin,
        };
        segment.versions.insert(version, Arc::new(record));
        self.settle_safety_pin(&segment, now);
        self.retain(&mut segment);
        self.put(segment);
        self.file(commit.segment, version, filing);
        self.logs.remove(&commit.segment);
        if let Some(attributes) = details.attributes {
            self.attach(commit.segment, version, attributes);
        }
        if self.level >= Level::STEERING {
            self.label(commit.segment, version, &commit.labels);
        }
        let Commit { segment, epoch, digest, size, .. } = *commit;
        Ok(Outcome::Committed { segment, version, epoch, digest, size })
    }

    /// Changes the number of versions to keep. The first save sets that number, so the segment must have a version.
    pub(super) fn set_keep(&mut self, id: SegmentId, keep: u32) -> Reply {
        let mut segment = Segment::clone(self.segment(id)?);
        if segment.head == Version::NONE {
            return Err(Rejection::NoSuchVersion(segment.head.next()));
        }
        if !(1..=KEEP_MAX).contains(&keep) {
            return Err(Rejection::OutOfBounds("the number of versions to keep".into()));
        }
        segment.keep = keep;
        segment.revision = self.revision;
        self.retain(&mut segment);
        self.put(segment);
        Ok(Outcome::Done)
    }

    /// Removes a version that has passed [`check_removable`].
    pub(super) fn remove_version(&mut self, id: SegmentId, version: Version) -> Reply {
        let mut segment = Segment::clone(self.segment(id)?);
        segment.versions.remove(&version);
        segment.revision = self.revision;
        self.put(segment);
        Ok(Outcome::Done)
    }

    /// Applies retention (R7). Keeps the newest K versions, the newest of those that lack the fewest copies, the
    /// newest with a copy on another node, the newest in global storage, pinned versions, those with a
    /// safety pin, those that uploads need, and those that the segment's order and rules ask for.
    pub(super) fn retain(&self, segment: &mut Segment) {
        let keep = usize::try_from(segment.keep).unwrap_or(usize::MAX);
        let mut kept: BTreeSet<Version> = segment.versions.keys().rev().take(keep).copied().collect();
        kept.extend(fewest_missing(segment));
        // Newer versions could be lost with the owner. A node that is down may return soon or never, so both cases
        // are covered. A draining node does not count, because it gives up its copies.
        let may_come_back = |node| self.members.get(&node).is_some_and(|member| !member.draining);
        kept.extend(newest_elsewhere(segment, |node| self.stays(node)));
        kept.extend(newest_elsewhere(segment, may_come_back));
        kept.extend(self.newest_archived(segment));
        kept.extend(segment.versions.iter().filter(|(_, record)| record.pinned).map(|(version, _)| version));
        // Restored versions may have copies on nodes that have not rejoined yet (R12).
        let floor = self.origin.as_ref().filter(|_| self.is_recovering()).map(|origin| origin.floor);
        let restored = segment.versions.iter().rev().filter(|(_, record)| Some(record.epoch) < floor);
        let restored = restored.map(|(version, _)| *version).filter(|version| !kept.contains(version));
        let restored: Vec<Version> = restored.take(VERSIONS_MAX.saturating_sub(kept.len())).collect();
        kept.extend(restored);
        let uploaded = self.cursors.get(&segment.id).map(|cursor| cursor.version);
        let for_uploads = self.version_in_upload(segment.id).into_iter().chain(uploaded);
        let for_safety = self.safety_pins_of(segment).map(|(version, _)| version);
        for version in for_safety.chain(for_uploads).chain(self.steered_versions(segment)) {
            if kept.len() < VERSIONS_MAX {
                kept.insert(version);
            }
        }
        segment.versions.retain(|version, _| kept.contains(version));
    }

    /// Returns the versions that a node with little room may give up, because their history has a later one. A person's
    /// pin, a safety pin, a rule or an order keeps a version. The version that a step back has abandoned stays unless
    /// `may_give_up` allows that step.
    pub fn expendable_versions(
        &self,
        segment: &Segment,
        may_give_up: impl Fn(FellBack) -> bool,
    ) -> BTreeSet<Version> {
        let application = self.applications.get(&segment.id);
        let is_agent_pin = |version: &Version| {
            application.is_some_and(|it| it.pins.contains(version) && !it.may_go_back_to(*version))
        };
        let pinned = segment.versions.iter().filter(|(version, record)| record.pinned && !is_agent_pin(version));
        let mut needed: BTreeSet<Version> = pinned.map(|(version, _)| *version).collect();
        needed.extend(self.safety_pins_of(segment).map(|(version, _)| version));
        needed.extend(self.steered_versions(segment));
        let step_back = application.and_then(|application| application.fell_back);
        needed.extend(step_back.filter(|step| !may_give_up(*step)).map(|step| step.from));
        let uploaded = self.newest_in_history(segment.id).min(segment.head);
        segment.versions.range(..uploaded).map(|(version, _)| *version).filter(|it| !needed.contains(it)).collect()
    }

    /// Applies retention again after a version became better protected or a rule changed, which may release older ones.
    pub(super) fn retain_better(&mut self, id: SegmentId) -> Reply {
        let mut segment = Segment::clone(self.segment(id)?);
        let before = segment.versions.len();
        self.retain(&mut segment);
        if segment.versions.len() < before {
            segment.revision = self.revision;
            self.put(segment);
        }
        Ok(Outcome::Done)
    }

    /// Returns the newest version that would survive the loss of all nodes. Only storage that members still use
    /// counts, because no newer version would ever replace one elsewhere. While they use none, any storage may return.
    fn newest_archived(&self, segment: &Segment) -> Option<Version> {
        let may_return = || self.level >= Level::TRIMMING && self.tier().is_none();
        let is_used = |tier| self.tiers.values().any(|reach| reach.known() == Some(tier)) || may_return();
        let objects = self.archives.get(&segment.id)?.objects.iter().rev();
        let mut whole = objects.filter(|(_, o)| o.is_whole() && is_used(o.tier)).map(|(version, _)| *version);
        whole.find(|version| segment.versions.contains_key(version))
    }

    /// Returns the valid copies of a commit: unexpired receipts from members, at most one per node (R1).
    pub(super) fn countable(&self, receipts: &[Receipt]) -> Vec<Copy> {
        let (mut nodes, mut ids) = (BTreeSet::new(), BTreeSet::new());
        let counts = |receipt: &&Receipt| {
            receipt.until >= self.time
                && self.members.contains_key(&receipt.node)
                && !nodes.contains(&receipt.node)
                && ids.insert(receipt.copy)
                && nodes.insert(receipt.node)
        };
        let copy = |r: &Receipt| Copy { id: r.copy, node: r.node, state: CopyState::Durable };
        receipts.iter().filter(counts).map(copy).collect()
    }
}

/// Returns the reply to an earlier try of a request, if its version still exists.
pub(super) fn committed_by(segment: &Segment, request: &Request) -> Option<Outcome> {
    let (version, record) = segment.versions.iter().find(|(_, record)| record.request == request.id)?;
    let VersionRecord { epoch, digest, size, .. } = **record;
    Some(Outcome::Committed { segment: segment.id, version: *version, epoch, digest, size })
}

/// Checks that the version exists and is protected neither by a pin nor by retention (R7).
pub(super) fn check_removable(segment: &Segment, version: Version) -> Result<(), Rejection> {
    let record = segment.versions.get(&version).ok_or(Rejection::NoSuchVersion(version))?;
    if record.pinned {
        return Err(Rejection::Pinned(version));
    }
    if version == segment.head || fewest_missing(segment) == Some(version) {
        return Err(Rejection::Retained(version));
    }
    Ok(())
}

/// Checks that the owner's copy and enough replicas are present (R9).
fn check_enough(commit: &Commit, copies: &[Copy]) -> Result<(), Rejection> {
    let others = copies.iter().filter(|c| c.node != commit.owner).count();
    if others == copies.len() {
        return Err(Rejection::NoOwnCopy);
    }
    let (have, need) = (u8::try_from(others).unwrap_or(u8::MAX), commit.ack.needed(commit.wanted));
    if have < need { Err(Rejection::TooFewCopies { have, need }) } else { Ok(()) }
}

fn check_bounds(commit: &Commit, keep: u32, labels: &BTreeMap<String, String>) -> Result<(), Rejection> {
    let wrong = if commit.size > SIZE_MAX {
        "the size"
    } else if !(1..=KEEP_MAX).contains(&keep) {
        "the number of versions to keep"
    } else if commit.wanted > REPLICAS_MAX || commit.receipts.len() > usize::from(REPLICAS_MAX) + 1 {
        "the number of replicas"
    } else {
        return check_labels(labels);
    };
    Err(Rejection::OutOfBounds(wrong.into()))
}

pub(super) fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Rejection> {
    let long = |text: &String| text.len() > LABEL_BYTES_MAX;
    if labels.len() > LABELS_MAX || labels.iter().any(|(key, value)| long(key) || long(value)) {
        return Err(Rejection::OutOfBounds("the labels".into()));
    }
    Ok(())
}

/// Returns the newest version with a replica on a node that `counts` accepts.
fn newest_elsewhere(segment: &Segment, counts: impl Fn(NodeId) -> bool) -> Option<Version> {
    let elsewhere = |record: &VersionRecord| record.is_elsewhere(segment.last_owner(), &counts);
    segment.versions.iter().rev().find(|(_, record)| elsewhere(record)).map(|(version, _)| *version)
}

/// Returns the newest of the versions that lack the fewest copies: the newest fully replicated one, if any. A version
/// without a durable copy ranks last, however few copies were requested.
fn fewest_missing(segment: &Segment) -> Option<Version> {
    let missing = |v: &VersionRecord| match v.durable().count() {
        0 => usize::MAX,
        good => v.copies_wanted().saturating_sub(good),
    };
    segment.versions.iter().rev().min_by_key(|(_, v)| missing(v)).map(|(version, _)| *version)
}
