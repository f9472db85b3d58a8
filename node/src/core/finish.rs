//! Finishes a node's uploads before it stops. Its disk may never return, as on a spot instance.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_client_protocol::api::history::Missing;
use cairn_store::archive::history::CursorState;
use cairn_store::id::{NodeId, SegmentId};
use cairn_store::meta::State;
use cairn_store::plan::archive::lag::newest_archived;
use cairn_store::plan::archive::{Rule, history, waits};
use cairn_store::segment::{Segment, Version};
use futures::future::BoxFuture;

use crate::cluster::planning::backlog;
use crate::core::Core;

/// Number of times that the node waits for all pending versions. The second round covers the last save of an
/// application that stops together with the node. Endless saves must not hold up the stop.
const ROUNDS: usize = 2;
/// Interval between two checks of the pending versions.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a follower waits for the newest commits.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of missing versions that are named.
const NAMED_MAX: usize = 100;

/// Waits for this node's uploads, for at most `timeout`. The node serves requests meanwhile.
pub fn finish_uploads(core: &Core, timeout: Duration) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        if core.global.objects().is_none() {
            return;
        }
        let _finishing = core.global.begin_finishing();
        let rounds = async {
            for _ in 0..ROUNDS {
                // Without a quorum, the node's own state is the best that it has.
                let _ = core.cluster.read(core.env.clock.now() + READ_TIMEOUT).await;
                let targets: BTreeMap<_, _> = pending(core, core.now().state).await.into_iter().collect();
                if targets.is_empty() {
                    return;
                }
                tracing::info!(names = targets.len(), ?timeout, "finishing the uploads to global storage");
                core.global.wait_for_first_check().await;
                while core.global.reached().is_ok() && !has_reached(core, &targets).await {
                    core.env.clock.sleep(CHECK_INTERVAL).await;
                }
            }
        };
        core.env.timeout(timeout, rounds).await;
    })
}

/// Works like [`finish_uploads`] for a node that keeps running. Returns the names whose upload it has not reached.
pub(crate) async fn finish_on_request(core: &Core, timeout: Duration) -> Missing {
    if core.global.objects().is_none() {
        return Missing::default();
    }
    let _ = core.cluster.read(core.env.clock.now() + READ_TIMEOUT).await;
    let targets: BTreeMap<_, _> = pending(core, core.now().state).await.into_iter().collect();
    finish_uploads(core, timeout).await;
    let state = core.now().state;
    let rule = core.global.archive_rule(&state, false);
    let mut all = pending(core, state.clone()).await;
    // A busy application always has a version that was saved just now.
    all.retain(|(id, _)| {
        targets.get(id).is_some_and(|target| newest_archived(*id, state.archive(*id), &rule) < *target)
    });
    name(&state, &all)
}

fn name(state: &State, all: &BTreeSet<(SegmentId, Version)>) -> Missing {
    let named = all.iter().filter_map(|(id, version)| Some((state.segments.get(id)?.name.clone(), *version)));
    Missing { count: all.len() as u64, first: named.take(NAMED_MAX).collect() }
}

/// Logs the versions that this node leaves without an upload.
pub async fn report_missing(core: &Core) {
    if core.global.objects().is_none() {
        return;
    }
    let state = core.now().state;
    let Missing { count, first } = name(&state, &pending(core, state.clone()).await);
    for (name, version) in first {
        tracing::warn!(%name, %version, "a version is not in global storage");
    }
    if count > 0 {
        tracing::warn!(
            versions = count,
            error = core.global.last_failure(),
            "stopping with unfinished uploads; keep this node's disk until they are done, and see global.stop_timeout"
        );
    }
}

/// Returns whether only versions after the `targets` are pending, and none of those stands in for its target.
async fn has_reached(core: &Core, targets: &BTreeMap<SegmentId, Version>) -> bool {
    let mut state = core.now().state;
    state.segments = targets.keys().filter_map(|id| Some((*id, state.segments.get(id)?.clone()))).collect();
    let rule = core.global.archive_rule(&state, false);
    pending(core, state.clone()).await.iter().all(|(id, version)| {
        targets
            .get(id)
            .is_none_or(|target| version > target && newest_archived(*id, state.archive(*id), &rule) >= *target)
    })
}

/// Returns the waiting versions that are assigned to this node, or all of them if no other member can upload.
async fn pending(core: &Core, state: State) -> BTreeSet<(SegmentId, Version)> {
    let me = core.me();
    let rule = Rule { me: Some(me), most: usize::MAX, ..core.global.archive_rule(&state, false) };
    let writers = writers(core, &state);
    let has_other_uploader = writers.iter().any(|node| *node != me);
    let scan = move || {
        if has_other_uploader {
            let objects = backlog(&state, &rule).steps.into_iter().map(|step| (step.segment, step.version));
            let histories = state.segments.values().filter(|segment| {
                awaits_upload(&state, segment, &rule)
                    && history::uploader(segment, |node| writers.contains(&node)) == Some(me)
            });
            return objects.chain(histories.map(|segment| (segment.id, segment.head))).collect();
        }
        let all = state
            .segments
            .values()
            .flat_map(|segment| segment.versions.keys().map(move |version| (segment, *version)));
        let waiting = all.filter(|(segment, version)| waits(segment, *version, state.archive(segment.id), &rule));
        waiting.map(|(segment, version)| (segment.id, version)).collect()
    };
    core.env.blocking(scan).await.unwrap_or_default()
}

/// Returns whether a history lacks the segment's newest version, and this cluster may still write it.
pub(crate) fn awaits_upload(state: &State, segment: &Segment, rule: &Rule) -> bool {
    history::is_behind(segment, state.archive(segment.id), rule)
        && state.cursors.get(&segment.id).is_none_or(|cursor| cursor.state == CursorState::Writing)
}

/// Returns the members that can upload now.
pub(crate) fn writers(core: &Core, state: &State) -> BTreeSet<NodeId> {
    let can_write = |node: &NodeId| state.is_up(*node) && core.global.is_writable_by(state, *node);
    state.members.keys().copied().filter(can_write).collect()
}
