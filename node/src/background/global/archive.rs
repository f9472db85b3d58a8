//! Uploads the versions that [`cairn_store::plan::archive`] assigns to this node to global storage.
//!
//! Global storage holds whole objects, so the upload of a patched version may outlast many newer ones. Such an upload is
//! recorded in the cluster: retention then keeps its version, and the segment rests afterwards.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::archive::UPLOAD_TTL;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::id::SegmentId;
use cairn_store::meta::Command;
use cairn_store::plan::archive::Step;
use cairn_store::segment::Version;

use crate::cluster::planning::backlog;
use crate::core::Core;
use crate::global::GlobalError;
use crate::support::jobs::Meter;
use crate::transfer::archive::archive;

/// After planning, the loop sleeps this many times as long as the planning took.
const PLAN_DELAY_FACTOR: u32 = 20;
/// Upper bound of that sleep, because other work may already have delayed a version.
const PLAN_DELAY_MAX: Duration = Duration::from_secs(5);

/// Plans and starts background uploads until the node stops.
pub async fn archive_all(core: Arc<Core>) {
    if core.global.objects().is_none() {
        return;
    }
    let mut planned = None;
    while !core.stop.is_set() {
        let view = core.now();
        // Plan again when the state has changed, and periodically to retry failed uploads.
        let since = core.env.clock.now();
        let due = planned.is_none_or(|(revision, again)| revision != view.state.revision || since >= again);
        if due && core.global.reached().is_ok() && !view.state.is_recovering() {
            let (state, rule) = (view.state.clone(), core.global.archive_rule(&view.state, true));
            let Ok(plan) = core.env.blocking(move || backlog(&state, &rule)).await else { return };
            let took = core.env.clock.now().saturating_sub(since);
            let mut recorded = BTreeSet::new();
            // A record outlives a failed upload, so it holds back only the segment's other versions.
            let is_free = |step: &&Step| {
                core.global.uploaded_elsewhere(&view.state, step.segment).is_none_or(|other| other == step.version)
            };
            let steps = plan.steps.iter().filter(is_free);
            for step in steps.filter(|step| !is_recorded(&core, step) || recorded.insert(step.segment)) {
                let Ok(permit) = core.global.background_uploads.clone().try_acquire_owned() else { break };
                begin(&core, *step, permit);
            }
            planned = Some((view.state.revision, core.env.clock.now() + REPLAN_EVERY));
            core.env.clock.sleep((took * PLAN_DELAY_FACTOR).min(PLAN_DELAY_MAX)).await;
        }
        core.env.timeout(core.limits.work, core.global.ended.notified()).await;
    }
}

/// Interval between plans while the state does not change.
const REPLAN_EVERY: Duration = Duration::from_secs(5);

fn begin(core: &Arc<Core>, step: Step, permit: tokio::sync::OwnedSemaphorePermit) {
    let Some(begun) = core.global.begin(step.segment, step.version) else { return };
    let core = core.clone();
    core.clone().env.spawn(async move {
        let ended = upload(&core, step).await;
        let now = core.env.clock.now();
        core.global.record_background_upload(step.segment, step.version, ended.as_ref().map(drop), now);
        if let Err(error) = ended {
            core.metrics.archive_failures.inc();
            tracing::warn!(segment = %step.segment, version = %step.version, %error, "failed to archive a version in global storage");
        }
        drop((permit, begun));
        core.global.ended.notify_one();
    });
}

/// Returns whether an upload is recorded in the cluster. A small version takes no longer than the record would.
fn is_recorded(core: &Core, step: &Step) -> bool {
    let was_recorded = core.cluster.view.borrow().state.uploads.contains_key(&step.segment);
    step.size > BLOCK_BYTES as u64 && (was_recorded || core.transfers.is_large(step.size))
}

/// Uploads a version. If it was removed meanwhile because the upload was not recorded, records the next one.
async fn upload(core: &Core, step: Step) -> Result<(), GlobalError> {
    let (limits, meter) = (core.limits.archive_payload(), Arc::new(Meter::default()));
    let Step { segment, version, size, .. } = step;
    let archived = archive(&core.transfers, segment, version, limits, &meter);
    if is_recorded(core, &step) {
        record(core, segment, version, false).await;
        return tokio::select! {
            biased;
            ended = archived => ended,
            never = keep_recorded(core, segment, version) => match never {},
        };
    }
    let ended = archived.await;
    let state = core.now().state;
    if let Some(newest) = state.segments.get(&segment).filter(|known| !known.versions.contains_key(&version))
        && size > BLOCK_BYTES as u64
        && core.transfers.may_patch(size)
    {
        record(core, segment, newest.head, false).await;
    }
    ended
}

async fn keep_recorded(core: &Core, segment: SegmentId, version: Version) -> Infallible {
    loop {
        core.env.clock.sleep(UPLOAD_TTL / 3).await;
        record(core, segment, version, true).await;
    }
}

async fn record(core: &Core, segment: SegmentId, version: Version, is_renewal: bool) {
    let command = Command::Uploading { segment, version, node: core.me(), is_renewal };
    // Without the record, the upload still succeeds if the version lasts.
    let _ = core.cluster.propose_and_see(command, core.env.clock.now() + core.limits.idle).await;
}
