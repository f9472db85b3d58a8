//! Adapts the replicated state for the planners of [`cairn_store::plan`]. Used both to execute plans and to report on
//! them.
//!
//! Surveys and backlogs scan every segment, so run them on a blocking thread.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::{NodeId, SegmentId, TierId};
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::node::{Member, Role};
use cairn_store::plan::place::Candidate;
use cairn_store::plan::repair::Step;
use cairn_store::plan::{archive, repair};
use cairn_store::segment::{Copy, CopyState, Segment, Version, VersionRecord};
use cairn_store::time::WallTime;

/// Returns all members as placement candidates. `after` is the value of `repair.after`.
pub fn candidates(state: &State, after: Duration) -> Vec<Candidate> {
    let candidate = |m: &Arc<Member>| Candidate {
        node: m.id,
        zone: m.profile.zone.clone(),
        up: m.up,
        draining: m.draining,
        is_unsteady: state.downtime(m.id) >= after,
        bytes: state.used_bytes(m.id),
        capacity: m.profile.capacity,
    };
    state.members.values().map(candidate).collect()
}

/// Plans the repairs for all segments.
pub fn survey(state: &State, after: Duration, rule: &repair::Rule) -> repair::Plan {
    survey_where(state, after, rule, |_| true)
}

/// Plans the repairs for the segments that have a copy on `node`.
pub fn survey_of(state: &State, after: Duration, rule: &repair::Rule, node: NodeId) -> repair::Plan {
    survey_where(state, after, rule, |segment| {
        segment.versions.values().any(|record| record.copies.iter().any(|copy| copy.node == node))
    })
}

fn survey_where(
    state: &State,
    after: Duration,
    rule: &repair::Rule,
    counts: impl Fn(&Segment) -> bool,
) -> repair::Plan {
    let mut rule = rule_in(state, rule.clone());
    rule.busy.extend(state.uploads.keys().filter_map(|segment| state.surplus_in_upload(*segment)));
    let segments = state.segments.values().map(Arc::as_ref).filter(|segment| counts(segment));
    repair::plan(&sites(state, after), segments, &rule)
}

/// Adds to a rule what follows from the state.
fn rule_in(state: &State, rule: repair::Rule) -> repair::Rule {
    repair::Rule { archives: state.archives.clone(), has_patches: state.level >= Level::PATCHES, ..rule }
}

/// Returns all repair steps for one segment.
pub fn repairs_of(state: &State, after: Duration, segment: SegmentId) -> Vec<Step> {
    steps_of(state, after, segment, repair::Rule::default())
}

fn steps_of(state: &State, after: Duration, segment: SegmentId, rule: repair::Rule) -> Vec<Step> {
    let busy = state.surplus_in_upload(segment).into_iter().collect();
    let rule = rule_in(state, repair::Rule { most: usize::MAX, busy, ..rule });
    repair::plan(&sites(state, after), state.segments.get(&segment).map(Arc::as_ref), &rule).steps
}

/// Returns whether `state` still calls for the same kind of step. `history` is the storage whose history has the version.
pub fn is_still_planned(state: &State, after: Duration, step: &Step, history: Option<TierId>) -> bool {
    let Some(segment) = state.segments.get(&step.case().segment) else { return false };
    let sites = sites(state, after);
    let histories = history.map(|tier| ((segment.id, step.case().version), tier)).into_iter().collect();
    let rule = repair::Rule { histories, ..repair::Rule::default() };
    steps_of(state, after, segment.id, rule).iter().any(|now| match (now, step) {
        (Step::Make { of, to: best }, Step::Make { of: then, to }) => {
            let Some(record) = segment.versions.get(&then.version) else { return false };
            let takes = |site: &repair::Site| {
                let Candidate { node, up, draining, bytes, capacity, .. } = site.candidate;
                node == *to && up && !draining && (node == *best || bytes.saturating_add(record.size) <= capacity)
            };
            let has_none = record.durable().all(|copy| copy.node != *to);
            of.version == then.version && has_none && sites.iter().any(takes)
        }
        // Any copy of the version matches. `apply` checks again that the retired copy is not the owner's.
        (Step::Retire { of, .. }, Step::Retire { of: then, .. }) => of.version == then.version,
        _ => false,
    })
}

/// Returns whether a version has too few live copies, but gets no new one until a holder has been down for `after`.
fn is_deferred(state: &State, after: Duration, record: &VersionRecord) -> bool {
    let counts = |node: NodeId| state.members.get(&node).is_some_and(|m| !m.draining) && !state.is_gone(node, after);
    let wanted = record.copies_wanted();
    state.live_copies(record) < wanted && record.durable().filter(|copy| counts(copy.node)).count() >= wanted
}

/// Explains why a version has too few live copies, and whether its repair has to wait. `show` and `repairs` print it.
pub fn shortfall(state: &State, after: Duration, record: &VersionRecord) -> String {
    let problem = |copy: &Copy| {
        let name = state.name_of(copy.node).map_or_else(|| copy.node.to_string(), ToString::to_string);
        match (copy.state, state.members.get(&copy.node)) {
            (CopyState::Durable, Some(member)) if !member.up => Some(format!("{name} is down")),
            (CopyState::Durable, Some(member)) => member.draining.then(|| format!("{name} is draining")),
            (state, _) => Some(format!("the copy on {name} is {state}")),
        }
    };
    let reasons: Vec<String> = record.copies.iter().filter_map(problem).collect();
    let why = if reasons.is_empty() { "fewer copies were made".to_owned() } else { reasons.join(", ") };
    if is_deferred(state, after, record) { format!("{why}; {}", deferral(after)) } else { why }
}

/// Returns the words for a repair that waits. `cairn cluster repairs` recognises them by their beginning.
pub fn deferral(after: Duration) -> String {
    format!("repair is deferred for repair.after ({})", humantime::format_duration(after))
}

/// Returns the versions whose repair is deferred.
pub fn deferred(state: &State, after: Duration) -> impl Iterator<Item = (&Segment, Version, &VersionRecord)> {
    let segments = state.segments.values().take(if state.down.is_empty() { 0 } else { usize::MAX });
    let versions = segments.flat_map(|s| s.versions.iter().map(move |(version, record)| (&**s, *version, &**record)));
    versions.filter(move |(.., record)| is_deferred(state, after, record))
}

/// Returns all members as the repair planner sees them.
fn sites(state: &State, after: Duration) -> Vec<repair::Site> {
    let site = |candidate: Candidate| {
        let tier = state.tiers.get(&candidate.node).and_then(|reach| reach.readable());
        repair::Site { gone: state.is_gone(candidate.node, after), tier, candidate }
    };
    candidates(state, after).into_iter().map(site).collect()
}

/// Plans the uploads of the versions that are waiting for global storage.
pub fn backlog(state: &State, rule: &archive::Rule) -> archive::Plan {
    let sites: Vec<archive::Site> = state
        .members
        .values()
        .filter_map(|member| {
            let tier = state.tiers.get(&member.id)?.tier()?;
            let executor = member.profile.role == Role::Executor;
            let (node, up, draining) = (member.id, member.up, member.draining);
            let unused = member.profile.capacity.saturating_sub(state.used_bytes(node));
            // All members must choose the same uploader, and older releases ignore space.
            let free = if state.level >= Level::PATCHES { unused } else { u64::MAX };
            (Some(tier) == rule.tier).then_some(archive::Site { node, up, executor, draining, free })
        })
        .collect();
    archive::plan(&sites, state.segments.values().map(|segment| (segment.as_ref(), state.archive(segment.id))), rule)
}

/// Returns the age of the oldest save that global storage still has to receive. `None` without global storage.
pub(crate) fn unarchived_for(state: &State, rule: &archive::Rule, now: WallTime) -> Option<Duration> {
    let lag = |segment: &Arc<Segment>| archive::lag::unarchived_for(segment, state.archive(segment.id), rule, now);
    (!state.tiers.is_empty()).then(|| state.segments.values().map(lag).max().unwrap_or_default())
}

/// Returns whether new global storage lacks one of a segment's archived versions that a live holder can supply.
pub(crate) fn is_refilling(state: &State, segment: SegmentId) -> bool {
    let tier = state.tier();
    let objects = state.archive(segment).into_iter().flat_map(|archive| &archive.objects);
    let former = objects.filter(|(_, object)| Some(object.cluster) == state.cluster && Some(object.tier) != tier);
    let mut records = former.filter_map(|(version, _)| state.version(segment, *version));
    records.any(|record| record.durable().any(|copy| state.is_up(copy.node)))
}
