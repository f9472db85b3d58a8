//! Invariants of every state and every transition. Tests and the simulation check them after each entry.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::ordmap::DiffItem;

use crate::archive::{Object, Policy};
use crate::lease::{LEASE_MAX, LEASE_MIN};
use crate::meta::state::State;
use crate::name::Name;
use crate::node::{Member, Role};
use crate::safety::{Cause, SAFETY_PINS_MAX};
use crate::segment::{Epoch, PINS_MAX, Segment, Version, VersionRecord};

/// Returns a description of each invariant that the state violates.
pub fn violations(state: &State) -> Vec<String> {
    let mut wrong = Vec::new();
    if state.names.len() != state.segments.len() {
        wrong.push(format!("{} names for {} segments", state.names.len(), state.segments.len()));
    }
    for segment in state.segments.values() {
        check_segment(state, segment, &mut wrong);
    }
    for (id, log) in &state.logs {
        if state.segments.get(id).is_none_or(|segment| log.is_open && segment.epoch != log.epoch) {
            wrong.push(format!("the commit log of segment {id} has outlived its epoch"));
        }
    }
    if !state.members.values().filter(|member| !member.up).map(|member| member.id).eq(state.down.keys().copied()) {
        wrong.push("the down-since times do not match the members that are down".into());
    }
    let is_back =
        |m: &Arc<Member>| state.removed.iter().any(|(id, incarnation)| *id == m.id || *incarnation == m.incarnation);
    if state.members.values().any(is_back) || state.removed.keys().any(|id| id.0 >= state.next_node) {
        wrong.push("a node that was removed is a member".into());
    }
    for (id, lease) in &state.leases {
        if state.segments.get(id).is_none_or(|segment| segment.owner.is_none()) {
            wrong.push(format!("segment {id} has a lease but no owner"));
        }
        if !(LEASE_MIN..=LEASE_MAX).contains(&lease.span) {
            wrong.push(format!("a lease has the invalid duration {:?}", lease.span));
        }
    }
    if state.access.is_closed && state.can_close().is_err() {
        wrong.push("the cluster is closed, but it or one of its members has no key".into());
    }
    for (id, version) in state.attributes.keys().chain(state.labels.keys()).chain(state.safety_pins.keys()) {
        if state.segments.get(id).is_none_or(|segment| !segment.versions.contains_key(version)) {
            wrong.push(format!(
                "version {version} of segment {id} has attributes, labels or a safety pin but does not exist"
            ));
        }
    }
    let lacks_version = |id| state.segments.get(id).is_some_and(|segment| segment.head == Version::NONE);
    if let Some(id) = state.first_files.keys().find(|id| !lacks_version(*id)) {
        wrong.push(format!("segment {id} waits for its first files, but has a version or does not exist"));
    }
    if let Some(id) = state.steering.keys().find(|id| !state.segments.contains_key(*id)) {
        wrong.push(format!("segment {id} has rules or an order but is not registered"));
    }
    for (id, application) in &state.applications {
        let abandoned = application.fell_back.iter().map(|step| &step.from);
        let mut pins = application.pins.iter().chain(&application.earlier_pins).chain(abandoned);
        let has_pins =
            |segment: &Segment| pins.all(|version| segment.versions.get(version).is_some_and(|record| record.pinned));
        if !state.segments.get(id).map(AsRef::as_ref).is_some_and(has_pins) {
            wrong.push(format!("the application of segment {id} refers to a segment or a pin that does not exist"));
        }
    }
    check_archives(state, &mut wrong);
    check_derived(state, &mut wrong);
    wrong
}

fn check_segment(state: &State, segment: &Segment, wrong: &mut Vec<String>) {
    let mut must = |holds: bool, what: &str| {
        if !holds {
            wrong.push(format!("{}: {what}", segment.name));
        }
    };
    must(state.names.get(&segment.name) == Some(&segment.id), "its name maps to another segment");
    must(!state.gone.contains_key(&segment.id), "it is both registered and removed");
    must(segment.epoch.0 >= 1, "its epoch is below 1");
    let floor = state.origin.as_ref().map(|origin| origin.floor);
    must(floor.is_none_or(|floor| segment.epoch >= floor), "its epoch may have been issued by a former cluster");
    must(
        segment.versions.keys().next_back().copied().unwrap_or(Version::NONE) == segment.head,
        "the head is not kept",
    );
    must(!segment.versions.contains_key(&Version::NONE), "it has a version 0");
    let executor = |owner| state.members.get(&owner).is_some_and(|m| m.profile.role == Role::Executor);
    must(segment.owner.is_none_or(executor), "its owner is not an executor of the cluster");
    let pins = segment.versions.values().filter(|record| record.pinned).count();
    must(pins <= PINS_MAX, "it has more pins than the limit");
    must(state.safety_pins_of(segment).count() <= SAFETY_PINS_MAX, "it has more safety pins than the limit");
    for record in segment.versions.values() {
        let nodes: BTreeSet<_> = record.copies.iter().map(|c| c.node).collect();
        must(nodes.len() == record.copies.len(), "a version has two copies on one node");
        must(
            nodes.iter().all(|node| state.members.contains_key(node)),
            "a copy is listed on a node that is not a member",
        );
        must(record.copies.iter().all(|c| !record.ended.contains(&c.id)), "an ended copy is referenced");
        must(record.epoch <= segment.epoch, "a version has a higher epoch than the segment");
    }
}

fn check_archives(state: &State, wrong: &mut Vec<String>) {
    if state.tiers.keys().any(|node| !state.members.contains_key(node)) {
        wrong.push("a node that is not a member reports access to global storage".into());
    }
    for (id, cursor) in &state.cursors {
        if state.segments.get(id).is_none_or(|segment| segment.head < cursor.version) {
            wrong.push(format!("the history of segment {id} has a version that was not committed"));
        }
    }
    for (id, archive) in &state.archives {
        let Some(segment) = state.segments.get(id) else {
            wrong.push(format!("segment {id} has an archive but is not registered"));
            continue;
        };
        let mut must = |holds: bool, what: &str| {
            if !holds {
                wrong.push(format!("{}: {what}", segment.name));
            }
        };
        must(archive.policy.is_none_or(Policy::is_sound), "its archive policy is invalid");
        let mut versions = archive.objects.keys().chain(archive.ended.keys());
        must(versions.all(|v| segment.versions.contains_key(v)), "its archive lists a removed version");
        let spent = |(version, object): (&Version, &Object)| archive.has_ended(*version, object.id);
        must(!archive.objects.iter().any(spent), "an ended object is referenced");
    }
}

/// Returns a description of each invariant that the transition violates. `after` is the state one entry after
/// `before`. This is cheap if the two states share their maps.
pub fn broken(before: &State, after: &State) -> Vec<String> {
    let mut wrong = broken_since(before, after);
    for item in before.segments.diff(&after.segments) {
        match item {
            DiffItem::Update { old: (_, old), new: (_, new) } => {
                check_step(old, new, after, &mut wrong);
                check_lease(before, after, (old, new), &mut wrong);
            }
            DiffItem::Remove(_, old) if before.leases.get(&old.id).is_some_and(|lease| lease.is_live(after.time)) => {
                wrong.push(format!("{}: it was removed under a lease", old.name));
            }
            DiffItem::Add(..) | DiffItem::Remove(..) => {}
        }
    }
    wrong
}

/// Returns the violations of those invariants that hold across any number of entries.
pub(super) fn broken_since(before: &State, after: &State) -> Vec<String> {
    let mut wrong = Vec::new();
    if after.time < before.time {
        wrong.push(format!("log time went back from {} to {}", before.time, after.time));
    }
    let (from, to) = (before.origin.as_ref(), after.origin.as_ref());
    let went_back = from.is_some_and(|from| to.is_none_or(|to| to.source != from.source || to.phase < from.phase));
    if went_back {
        wrong.push("the cluster's origin changed, or its recovery phase went back".into());
    }
    if after.next_node < before.next_node {
        wrong.push(format!("the next node id is {}, but was {}", after.next_node, before.next_node));
    }
    for item in before.answers.diff(&after.answers) {
        match item {
            DiffItem::Add(..) => {}
            // A stored reply must not be replaced or removed before it expires.
            DiffItem::Update { old: (id, answer), .. } | DiffItem::Remove(id, answer)
                if answer.until >= after.time =>
            {
                wrong.push(format!("the reply to request {id} was dropped before it expired"));
            }
            DiffItem::Update { .. } | DiffItem::Remove(..) => {}
        }
    }
    for item in before.archives.diff(&after.archives) {
        let DiffItem::Update { old: (id, old), new: (_, new) } = item else { continue };
        let lives = |version: &Version| after.segments.get(id).is_some_and(|s| s.versions.contains_key(version));
        for (version, object) in old.objects.iter().filter(|(version, _)| lives(version)) {
            let now = new.objects.get(version);
            if now.is_none_or(|now| now.id != object.id) && !new.has_ended(*version, object.id) {
                wrong.push(format!("segment {id}: an object of version {version} was forgotten"));
            }
            if now.is_some_and(|now| now.id == object.id && object.published && !now.published) {
                wrong.push(format!("segment {id}: version {version} is no longer published"));
            }
        }
        let ended = old.ended.iter().filter(|(version, _)| lives(version));
        if ended.into_iter().any(|(version, ids)| !ids.iter().all(|id| new.has_ended(*version, *id))) {
            wrong.push(format!("segment {id}: an ended object was forgotten"));
        }
    }
    for item in before.segments.diff(&after.segments) {
        match item {
            DiffItem::Update { old: (_, old), new: (_, new) } => check_segment_since(old, new, &mut wrong),
            DiffItem::Add(_, new) => {
                let last = last_epoch(before, &new.name).unwrap_or_default();
                if new.epoch <= last {
                    wrong
                        .push(format!("{}: it starts at epoch {}, but {last} was already used", new.name, new.epoch));
                }
            }
            DiffItem::Remove(_, old) if last_epoch(after, &old.name) < Some(old.epoch) => {
                wrong.push(format!("{}: its last epoch {} was forgotten", old.name, old.epoch));
            }
            DiffItem::Remove(..) => {}
        }
    }
    wrong
}

/// Returns the highest epoch that a state knows for a name, whether it is registered or free.
fn last_epoch(state: &State, name: &Name) -> Option<Epoch> {
    let here = state.by_name(name).map(|segment| segment.epoch);
    here.max(state.epochs.get(name).copied()).max(Some(state.floor))
}

fn check_segment_since(old: &Segment, new: &Segment, wrong: &mut Vec<String>) {
    let mut must = |holds: bool, what: &str| {
        if !holds {
            wrong.push(format!("{}: {what}", new.name));
        }
    };
    must(new.epoch >= old.epoch, "its epoch went back");
    must(new.head >= old.head, "its head went back");
    must(new.owner == old.owner || new.owner.is_none() || new.epoch > old.epoch, "a new owner has the old epoch");
    for (version, record) in new.versions.iter().filter(|(version, _)| !old.versions.contains_key(version)) {
        must(*version > old.head, "a dropped version reappeared");
        must(record.epoch >= old.epoch, "a version was committed in another epoch");
    }
    for (version, record) in &old.versions {
        let Some(now) = new.versions.get(version) else { continue };
        must(now.digest == record.digest && now.request == record.request, "a version's digest or request changed");
        must(record.ended.iter().all(|copy| !now.refers_to(*copy)), "an ended copy is referenced again");
        let lost = |copy: &crate::id::CopyId| !now.refers_to(*copy) && !now.ended.contains(copy);
        must(!record.copies.iter().any(|copy| lost(&copy.id)), "a copy of a retained version was forgotten");
    }
}

fn check_step(old: &Segment, new: &Segment, after: &State, wrong: &mut Vec<String>) {
    let mut must = |holds: bool, what: &str| {
        if !holds {
            wrong.push(format!("{}: {what}", new.name));
        }
    };
    // R7: the newest fully replicated version is kept until a newer one is fully replicated.
    if let Some(whole) = newest_whole(old) {
        let stays = new.versions.contains_key(&whole) || newest_whole(new) > Some(whole);
        must(stays, "the newest fully replicated version was dropped");
    }
    // R8: a durable copy is released only if enough others remain. On a draining node, one other is enough.
    let up_and = |node, what: fn(&Member) -> bool| after.members.get(&node).is_some_and(|m| m.up && what(m));
    for (version, record) in &old.versions {
        let Some(now) = new.versions.get(version) else { continue };
        let went: Vec<_> = record.durable().filter(|copy| !now.refers_to(copy.id)).collect();
        let stayed = went.iter().any(|copy| after.members.get(&copy.node).is_some_and(|m| !m.draining));
        must(
            !stayed || now.durable().count() >= now.copies_wanted(),
            "a durable copy was released, and too few remain",
        );
        let drained = went.iter().any(|copy| up_and(copy.node, |m| m.draining));
        must(
            !drained || now.durable().any(|copy| up_and(copy.node, |m| !m.draining)),
            "the last durable copy was released from a node that is up",
        );
    }
    // An unpin may drop a version that only the pin retained. A commit never drops a pinned version.
    let pinned = old.versions.iter().filter(|(_, record)| record.pinned);
    let all_stay = pinned.map(|(version, _)| version).all(|version| new.versions.contains_key(version));
    must(all_stay || new.head == old.head, "a commit dropped a pinned version");
    for (version, record) in new.versions.iter().filter(|(version, _)| !old.versions.contains_key(version)) {
        must(*version == old.head.next(), "a version does not follow the head");
        must(record.epoch == old.epoch, "a version was committed in another epoch");
        // A released name can be rolled back: old bytes, and a new epoch.
        let is_given = after.safety_pins.get(&(new.id, old.head)).is_some_and(|pin| pin.cause == Cause::GivenFiles);
        let is_known = old.versions.values().any(|older| older.digest == record.digest);
        let is_rollback = new.epoch > old.epoch && (is_known || is_given);
        let owner = if is_rollback { old.last_owner() } else { old.owner };
        let deputy = after.applications.get(&new.id).and_then(|application| application.deputy);
        let is_deputy = deputy == Some((old.epoch, record.owner));
        let is_keeper = after.logs.get(&new.id).is_some_and(|log| log.keepers.contains(&record.owner));
        must(
            Some(record.owner) == owner || is_deputy || is_keeper,
            "a version was committed by a node that was not the owner",
        );
    }
}

/// R5: an owner keeps the name until its lease expires, unless it releases the name itself.
fn check_lease(before: &State, after: &State, (old, new): (&Segment, &Segment), wrong: &mut Vec<String>) {
    let Some(lease) = before.leases.get(&old.id).filter(|lease| lease.is_live(after.time)) else { return };
    if new.owner.is_some() && new.owner != old.owner {
        wrong.push(format!("{}: it was taken over before the lease expired at {}", new.name, lease.until));
    }
    let until = after.leases.get(&new.id).map(|lease| lease.until);
    if new.owner == old.owner && until < Some(lease.until) {
        wrong.push(format!("{}: its lease was shortened from {} to {until:?}", new.name, lease.until));
    }
}

fn newest_whole(segment: &Segment) -> Option<Version> {
    let whole = |record: &Arc<VersionRecord>| record.durable().count() >= record.copies_wanted();
    segment.versions.iter().rev().find(|(_, record)| whole(record)).map(|(version, _)| *version)
}

fn check_derived(state: &State, wrong: &mut Vec<String>) {
    let mut again = State::default();
    for segment in state.segments.values() {
        again.put(Segment::clone(segment));
    }
    if again.usage != state.usage {
        wrong.push("the usage of nodes is not the sum of their copies".into());
    }
    if again.open != state.open {
        wrong.push("the open registrations are not those without a version".into());
    }
    if state.answers_by_expiry.len() != state.answers.len() || state.gone_by_expiry.len() != state.gone.len() {
        wrong.push("the expiry index does not match the stored replies and removed segments".into());
    }
}
