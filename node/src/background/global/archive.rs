//! Uploads the versions that [`cairn_store::plan::archive`] assigns to this node to global storage.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::plan::archive::Step;

use crate::cluster::planning::backlog;
use crate::core::Core;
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
            for step in &plan.steps {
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
        let limits = core.limits.archive_payload();
        let ended = archive(&core.transfers, step.segment, step.version, limits, &Arc::new(Meter::default())).await;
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
