//! Uploads the versions that [`cairn_store::plan::archive`] assigns to this node to global storage.
//!
//! Global storage holds whole objects, so the upload of a patched version may outlast many newer ones. Such an upload is
//! recorded in the cluster: retention then keeps its version, and the segment rests afterwards. Smaller uploads are
//! recorded once retention has overtaken one, or if they keep failing.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::archive::{Policy, UPLOAD_TTL, Upload};
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::id::SegmentId;
use cairn_store::level::Level;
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

/// Returns whether an upload is recorded in the cluster. A segment has one record at a time, so small versions are
/// uploaded concurrently and without a record for as long as that works.
fn is_recorded(core: &Core, step: &Step) -> bool {
    let state = core.now().state;
    let is_sequential = step.size > BLOCK_BYTES as u64 || policy_of(core, step.segment) == Policy::Background;
    let was_recorded = matches!(state.upload_of(step.segment), Some(Upload::Running { .. }))
        || (is_sequential && state.uploads.contains_key(&step.segment));
    core.cluster.links.level() >= Level::PATCHES
        && (was_recorded || core.transfers.is_large(step.size) || core.global.needs_record(step.segment))
}

fn policy_of(core: &Core, segment: SegmentId) -> Policy {
    core.cluster
        .view
        .borrow()
        .state
        .archive(segment)
        .and_then(|archive| archive.policy)
        .unwrap_or(core.limits.archive)
}

/// Uploads a version, or the newest if retention removes that version before its upload is recorded.
async fn upload(core: &Core, step: Step) -> Result<(), GlobalError> {
    let (limits, meter) = (core.limits.archive_payload(), Arc::new(Meter::default()));
    let Step { segment, mut version, .. } = step;
    let is_removed = |version| core.cluster.view.borrow().state.version(segment, version).is_none();
    if !is_recorded(core, &step) {
        return archive(&core.transfers, segment, version, limits, &meter).await;
    }
    record(core, segment, version, false).await;
    let mut _begun = None;
    // Frequent saves remove a version before its record is applied.
    if is_removed(version) && policy_of(core, segment) != Policy::Never {
        let Some(newest) = record_newest(core, segment).await else { return Ok(()) };
        let Some(begun) = core.global.begin(segment, newest) else { return Ok(()) };
        (version, _begun) = (newest, Some(begun));
    }
    tokio::select! {
        biased;
        ended = archive(&core.transfers, segment, version, limits, &meter) => ended,
        never = keep_recorded(core, segment, version) => match never {},
    }
}

/// Records the upload of the version that is the newest when the record is applied, and returns that version.
async fn record_newest(core: &Core, segment: SegmentId) -> Option<Version> {
    record(core, segment, Version::NONE, false).await;
    match core.cluster.view.borrow().state.upload_of(segment)? {
        Upload::Running { version, node, .. } if node == core.me() => Some(version),
        _ => None,
    }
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
