//! Finds the problems of all segments, without reading those that have none.
//!
//! A segment is *settled* if each of its versions has exactly its copies and awaits no upload. Each survey updates the
//! set of the other segments from the changes since the last one, and examines only those. A node that is down can
//! unsettle every segment, so a costly survey is reused.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::meta::State;
use cairn_store::plan::archive::{self, Plan, Rule};
use cairn_store::segment::{CopyState, Segment, VersionRecord};

use super::repairs;
use crate::cluster::planning::{backlog, deferral, deferred, unarchived_for};
use crate::core::Core;
use crate::core::census::Census;
use crate::core::survey::{Finding, Survey, SurveyCache};
use crate::global::lookups::{InHistory, Lookups};

/// Number of unsettled segments up to which every request gets a new survey.
const EXACT_SEGMENTS_MAX: usize = 1000;
/// Time for which a survey of more segments is reused, as a multiple of its duration, and at most.
const REUSE_FACTOR: u32 = 100;
const REUSE_MAX: Duration = Duration::from_secs(30);
/// Maximum length of [`Survey::lacking`].
const LACKING_MAX: usize = 50;

/// Surveys the newest state that this node has applied.
///
/// # Errors
/// The node is stopping.
pub(super) async fn survey(core: &Arc<Core>) -> Result<Arc<Survey>, Error> {
    with_unsettled(core, |core, cache, unsettled| {
        let begun = core.env.clock.now();
        let is_costly = unsettled.segments.len() > EXACT_SEGMENTS_MAX;
        if let Some((survey, _)) = cache.costly.as_ref().filter(|(_, until)| is_costly && begun < *until) {
            return survey.clone();
        }
        let survey = Arc::new(examine(core, unsettled));
        let reuse = (core.env.clock.now().saturating_sub(begun) * REUSE_FACTOR).min(REUSE_MAX);
        cache.costly = is_costly.then(|| (survey.clone(), begun + reuse));
        survey
    })
    .await
}

/// Updates the set of unsettled segments. The next survey then has little to do, and the set holds no old state in memory.
///
/// # Errors
/// The node is stopping.
pub(super) async fn prepare(core: &Arc<Core>) -> Result<(), Error> {
    with_unsettled(core, |_, _, _| ()).await
}

/// Runs `work` on a blocking thread, with a state whose `segments` are only the unsettled ones.
async fn with_unsettled<T: Send + 'static>(
    core: &Arc<Core>,
    work: fn(&Core, &mut SurveyCache, &State) -> T,
) -> Result<T, Error> {
    let mut cache = core.surveys.clone().lock_owned().await;
    let node = core.clone();
    let done = core.env.blocking(move || {
        let state = node.now().state;
        let rule = node.global.archive_rule(&state, false);
        if !cache.unsettled.has_members_of(&state) {
            cache.costly = None;
        }
        let unsettled = cache.unsettled.update(&state, |segment| !is_settled(&state, &rule, segment));
        work(&node, &mut cache, &unsettled)
    });
    done.await.map_err(|error| Error::unavailable(format!("failed to survey the segments: {error}")))
}

fn is_settled(state: &State, rule: &Rule, segment: &Segment) -> bool {
    let has_its_copies = |record: &Arc<VersionRecord>| {
        record.copies.len() == record.copies_wanted() && state.live_copies(record) == record.copies.len()
    };
    let waits = |version| archive::waits(segment, version, state.archive(segment.id), rule);
    segment.versions.contains_key(&segment.head)
        && segment.versions.values().all(has_its_copies)
        && (state.tiers.is_empty() || !segment.versions.keys().copied().any(waits))
        && lost_objects(state, segment) == 0
        && former_objects(state, rule, segment) == 0
}

fn former_objects(state: &State, rule: &Rule, segment: &Segment) -> usize {
    state.archive(segment.id).map_or(0, |archive| archive::objects_in_former_storage(archive, rule))
}

fn lost_objects(state: &State, segment: &Segment) -> usize {
    let objects = state.archive(segment.id).into_iter().flat_map(|archive| archive.objects.values());
    objects.filter(|object| object.state != CopyState::Durable).count()
}

fn examine(core: &Core, unsettled: &State) -> Survey {
    let after = core.limits.repair_after;
    let segments = || unsettled.segments.values();
    let mut census = Census::of(unsettled, core.env.clock.wall());
    census.replicated += unsettled.names.len().saturating_sub(unsettled.segments.len()) as u64;
    let (findings, unreadable) = findings(unsettled, after, &core.global.lookups);
    let rule = core.global.archive_rule(unsettled, false);
    let lacking = segments().filter(|segment| unsettled.lacks_copies(segment));
    Survey {
        census,
        findings,
        unreadable,
        repairs: repairs::describe(core, unsettled),
        backlog: if unsettled.tiers.is_empty() { Plan::default() } else { backlog(unsettled, &rule) },
        unarchived_for: unarchived_for(unsettled, &rule, core.env.clock.wall()).unwrap_or_default(),
        lost_objects: segments().map(|segment| lost_objects(unsettled, segment)).sum(),
        former_objects: segments().map(|segment| former_objects(unsettled, &rule, segment)).sum(),
        lacking: lacking.take(LACKING_MAX).map(|segment| segment.id).collect(),
    }
}

/// Returns [`Survey::findings`] and [`Survey::unreadable`]. They cover all versions, because an older one may be pinned.
fn findings(state: &State, after: Duration, lookups: &Lookups) -> (Vec<Finding>, u64) {
    let mut lost = Finding::new("under-replicated, and no good copy is left");
    let mut archived = Finding::new("under-replicated, and only global storage has a good copy");
    // Another node may have found the history damaged.
    let mut listed = Finding::new("under-replicated, and only a history has a copy, which is not verified");
    let mut unknown = Finding::new("under-replicated, and this node has not read the history yet");
    let mut lacking = Finding::new("under-replicated");
    let mut offline = Finding::new("no live copy, because every holder is down");
    let mut corrupt = Finding::new("corrupt");
    let mut missing = Finding::new("missing");
    let mut waiting = Finding::new(&deferral(after));
    let mut unreadable = 0;
    for segment in state.segments.values() {
        for (version, record) in &segment.versions {
            let item = || format!("version {version} of {}", segment.name);
            let has_holder = record.durable().next().is_some();
            if !record.durable().any(|copy| state.is_up(copy.node)) {
                let has_object = state.is_archived(segment.id, *version);
                let stored = match has_object {
                    true => InHistory::Yes,
                    false => lookups.in_history(state, (segment.id, *version)),
                };
                unreadable += u64::from(stored != InHistory::Yes);
                match (stored, has_holder) {
                    (InHistory::Yes, true) => {}
                    (InHistory::Yes, false) if has_object => archived.add(item),
                    (InHistory::Yes, false) => listed.add(item),
                    (_, true) => offline.add(item),
                    (InHistory::Unknown, false) => unknown.add(item),
                    (InHistory::No, false) => lost.add(item),
                }
            }
            if has_holder && state.lacking_copies(segment, record) > 0 {
                lacking.add(item);
            }
            for copy in record.copies.iter().filter(|copy| copy.state != CopyState::Durable) {
                let node = state.name_of(copy.node).map_or_else(|| copy.node.to_string(), ToString::to_string);
                let finding = if copy.state == CopyState::Corrupt { &mut corrupt } else { &mut missing };
                finding.add(|| format!("{} on {node}", item()));
            }
        }
    }
    for (segment, version, _) in deferred(state, after) {
        waiting.add(|| format!("version {version} of {}", segment.name));
    }
    (vec![lost, unknown, listed, archived, lacking, offline, corrupt, missing, waiting], unreadable)
}
