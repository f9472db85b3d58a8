//! Bounds the age of the oldest change that the cluster, other machines and global storage lack.
//!
//! The owner's agent proves that a version has every write before some time, and the replicated state shows where that
//! version is. A copy or an upload may finish many versions later, so each node remembers the earlier proofs.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_protocol::api::agent::is_synced_in;
use cairn_client_protocol::api::apps::{App, AppState, Exposure};
use cairn_store::archive::Object;
use cairn_store::meta::State;
use cairn_store::plan::archive::lag::age_of_name;
use cairn_store::segment::{Segment, Version, VersionRecord};

use super::{Case, Judge, between};
use crate::core::applications::Proofs;

/// Time from the commit of an agent's own version until its status has the proof.
const PROOF_DELAY_MAX: Duration = Duration::from_secs(1);

/// Adds the agent's proof to the earlier ones, and keeps only the best for each version of the segment.
pub(super) fn proofs(case: &Case<'_>, segment: &Segment, before: Option<&Proofs>) -> Proofs {
    let now = case.judge.now;
    let mut ages = BTreeMap::new();
    // A bypass may have begun before the earlier proofs.
    if let Some(before) = before.filter(|_| !is_bypassed(case)) {
        let elapsed = now.saturating_sub(before.at);
        ages.extend(before.ages.iter().map(|(version, age)| (*version, age.saturating_add(elapsed))));
    }
    let current = current(case);
    ages.extend(current);
    let best = segment.versions.keys().filter_map(|version| best_for(&ages, *version));
    Proofs { at: now, ages: best.chain(current).collect() }
}

/// Returns the bounds. Unless the application was stopped, they need a current proof of the owner's agent.
pub(super) fn of(case: &Case<'_>, segment: &Segment, app: &App, proofs: &Proofs) -> Exposure {
    if app.state == AppState::Stopped {
        return after_stop(case, segment);
    }
    let judge = case.judge;
    let state = judge.state;
    let proof = current(case).filter(|(version, _)| !is_overtaken(case, segment, *version));
    let Some(((_, unsaved), owner)) = proof.zip(segment.owner) else { return Exposure::default() };
    let whole_life = age_of_name(segment, state.time, judge.wall).max(app.running_for.unwrap_or_default());
    let bound = |has: &dyn Fn(Version, &VersionRecord) -> bool| match segment
        .versions
        .iter()
        .rfind(|(version, record)| has(**version, record))
    {
        Some((version, _)) => best_for(&proofs.ages, *version).map(|(_, age)| age),
        None => Some(whole_life.max(unsaved)),
    };
    let is_other_machine = |node| state.is_up(node) && !judge.share_machine(node, owner);
    let unarchived = bound(&|version, _| is_archived(state, segment, version));
    Exposure {
        unsaved: Some(unsaved),
        unreplicated: bound(&|_, record| record.is_elsewhere(Some(owner), is_other_machine)),
        unarchived: unarchived.filter(|_| !state.tiers.is_empty()),
    }
}

/// Returns the bounds of an application that was stopped.
fn after_stop(case: &Case<'_>, segment: &Segment) -> Exposure {
    let Judge { state, wall, .. } = *case.judge;
    let unarchived = match segment.versions.iter().rfind(|(version, _)| is_archived(state, segment, **version)) {
        Some((version, _)) if *version == segment.head => Duration::ZERO,
        Some((_, record)) => between(record.created.0, wall.0),
        None => age_of_name(segment, state.time, wall),
    };
    // An agent that has died before its last save keeps the name, until a drain of its node ends that ownership.
    let is_draining = |node| state.members.get(&node).is_some_and(|member| member.draining);
    let is_released = segment.owner.is_none() && !case.recorded_nodes().any(is_draining);
    let is_known = !state.tiers.is_empty() && segment.head != Version::NONE && is_released;
    Exposure { unarchived: is_known.then_some(unarchived), ..Exposure::default() }
}

fn is_archived(state: &State, segment: &Segment, version: Version) -> bool {
    let is_in_storage =
        |object: &Object| object.is_whole() && state.tiers.values().any(|reach| reach.known() == Some(object.tier));
    version <= state.newest_in_history(segment.id) || state.object_of(segment.id, version).is_some_and(is_in_storage)
}

/// Returns the version and the age of the agent's proof.
fn current(case: &Case<'_>) -> Option<(Version, Duration)> {
    let agent = case.owning_agent().filter(|_| !is_bypassed(case))?;
    // A proof from the future means that the machine's clock was set back.
    let (version, until) = agent.status.evidence.proof.filter(|(_, until)| *until <= agent.clock)?;
    let since_report = case.judge.now.saturating_sub(case.judge.report_of(agent.node)?.requested);
    Some((version, between(until.0, agent.clock.0).saturating_add(since_report)))
}

/// Returns whether `proven` has a successor that the agent's status should have named. Another process has saved it,
/// perhaps with older content, and a failover would load it. `--sync` admits no such save (R23).
fn is_overtaken(case: &Case<'_>, segment: &Segment, proven: Version) -> bool {
    let written_at = case.owning_agent().and_then(|agent| Some(agent.status.activity?.written_at));
    let Some((written_at, (_, next))) = written_at.zip(segment.versions.range(proven.next()..).next()) else {
        return false;
    };
    between(next.created.0, written_at.0) > PROOF_DELAY_MAX && !is_synced_in(&segment.labels, segment.epoch)
}

fn is_bypassed(case: &Case<'_>) -> bool {
    case.owning_agent().is_some_and(|agent| agent.status.evidence.bypass.is_some())
}

fn best_for(ages: &BTreeMap<Version, Duration>, version: Version) -> Option<(Version, Duration)> {
    ages.range(..=version).next_back().map(|(version, age)| (*version, *age))
}
