//! Uploads the versions that [`cairn_store::plan::archive`] assigns to this node to global storage.
//!
//! Global storage holds whole objects, so the upload of a patched version may outlast many newer ones. Such an upload is
//! recorded in the cluster: retention then keeps its version, and the segment rests afterwards. Smaller uploads are
//! recorded once retention has overtaken one, or if they keep failing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::archive::{Policy, UPLOAD_TTL, Upload};
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::id::SegmentId;
use cairn_store::level::Level;
use cairn_store::meta::{Command, State};
use cairn_store::plan::archive::Step;
use cairn_store::segment::Version;

use crate::cluster::planning::backlog;
use crate::core::Core;
use crate::global::GlobalError;
use crate::support::jobs::Meter;
use crate::transfer::archive::archive;

/// The rest after a scan of all segments, as a multiple of the time that the scan took.
const REST_FACTOR: u32 = 20;
/// Upper bound of that rest, because other work may already have delayed a version.
const REST_MAX: Duration = Duration::from_secs(5);
/// Interval between scans while the state does not change. These scans retry failed uploads.
const RESCAN_EVERY: Duration = Duration::from_secs(5);

/// Plans and starts background uploads until the node stops.
pub async fn archive_all(core: Arc<Core>) {
    if core.global.objects().is_none() {
        return;
    }
    let mut scanned = None;
    while !core.stop.is_set() {
        let state = core.now().state;
        let revision = state.revision;
        let begun = core.env.clock.now();
        let is_due =
            core.global.is_finishing() || scanned.is_none_or(|(last, again)| last != revision || begun >= again);
        if is_due && let Some(steps) = plan_and_start(&core, state).await {
            let now = core.env.clock.now();
            scanned = Some((revision, now + RESCAN_EVERY));
            let rest = (now.saturating_sub(begun) * REST_FACTOR).min(REST_MAX);
            core.env.timeout(rest, continue_with(&core, steps)).await;
        }
        core.env.rest_unless(core.limits.work, core.global.ended.notified()).await;
    }
}

/// Starts further uploads as others end. It plans again for the newest state, but only for the segments of `steps`,
/// so the rate of uploads does not depend on the cost of a scan.
async fn continue_with(core: &Arc<Core>, mut steps: Vec<Step>) -> ! {
    while !steps.is_empty() {
        // Leave `ended` to the caller, whose next scan may find other work for this permit.
        drop(core.global.background_uploads.acquire().await);
        let mut state = core.now().state;
        let current = |step: &Step| Some((step.segment, state.segments.get(&step.segment)?.clone()));
        state.segments = steps.iter().filter_map(current).collect();
        state.uploads = state.segments.keys().filter_map(|id| Some((*id, *state.uploads.get(id)?))).collect();
        steps = plan_and_start(core, state).await.unwrap_or_default();
    }
    std::future::pending().await
}

/// Starts this node's uploads of the segments in `state`, and returns the steps for which no permit was left. Returns
/// `None` if the node cannot upload now.
async fn plan_and_start(core: &Arc<Core>, state: State) -> Option<Vec<Step>> {
    if core.global.reached().is_err() || state.is_recovering() {
        return None;
    }
    let rule = core.global.archive_rule(&state, true);
    let (plan, state) = core.env.blocking(move || (backlog(&state, &rule), state)).await.ok()?;
    let mut steps = plan.steps;
    // A record outlives a failed upload, so it holds back only the segment's other versions.
    steps.retain(|step| core.global.uploaded_elsewhere(&state, step.segment).is_none_or(|it| it == step.version));
    let mut steps = steps.into_iter();
    let mut recorded = BTreeSet::new();
    while let Ok(permit) = core.global.background_uploads.clone().try_acquire_owned()
        && let Some(step) = steps.find(|step| !is_recorded(core, step) || recorded.insert(step.segment))
    {
        begin(core, step, permit);
    }
    Some(steps.collect())
}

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
        drop((begun, permit));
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
        never = keep_recorded(core, segment, version) => never,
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

async fn keep_recorded(core: &Core, segment: SegmentId, version: Version) -> ! {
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
