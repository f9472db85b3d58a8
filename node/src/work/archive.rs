//! Uploads the versions that [`cairn_store::plan::archive`] assigns to this node to global storage.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::meta::State;
use cairn_store::plan::archive::{Rule, Step};

use crate::core::Core;
use crate::env::PayloadLimits;
use crate::jobs::Meter;
use crate::planning::backlog;
use crate::tier::archive::archive;

/// Maximum number of steps in a plan.
const STEPS_MAX: usize = 256;
/// After planning, the loop sleeps this many times as long as the planning took.
const PLAN_DELAY_FACTOR: u32 = 20;
/// Upper bound of that sleep, because other work may already have delayed a version.
const PLAN_DELAY_MAX: Duration = Duration::from_secs(5);

/// Plans and starts background uploads until the node stops.
pub async fn archive_all(core: Arc<Core>) {
    if core.tier.objects().is_none() {
        return;
    }
    let mut planned = None;
    while !core.stop.is_set() {
        let view = core.now();
        // Plan again when the state has changed, and periodically to retry failed uploads.
        let since = core.env.clock.now();
        let due = planned.is_none_or(|(revision, again)| revision != view.state.revision || since >= again);
        if due && core.tier.reached().is_ok() && !view.state.is_recovering() {
            let (state, rule) = (view.state.clone(), core.archive_rule(&view.state, true));
            let Ok(plan) = core.env.blocking(move || backlog(&state, &rule)).await else { return };
            let took = core.env.clock.now().saturating_sub(since);
            for step in &plan.steps {
                let Ok(permit) = core.tier.background_uploads.clone().try_acquire_owned() else { break };
                begin(&core, *step, permit);
            }
            planned = Some((view.state.revision, core.env.clock.now() + REPLAN_EVERY));
            core.env.clock.sleep((took * PLAN_DELAY_FACTOR).min(PLAN_DELAY_MAX)).await;
        }
        core.env.timeout(core.limits.work, core.tier.ended.notified()).await;
    }
}

/// Interval between plans while the state does not change.
const REPLAN_EVERY: Duration = Duration::from_secs(5);

fn begin(core: &Arc<Core>, step: Step, permit: tokio::sync::OwnedSemaphorePermit) {
    let Some(begun) = core.tier.begin(step.segment, step.version) else { return };
    let core = core.clone();
    core.clone().env.spawn(async move {
        let limits = core.limits.archive_payload();
        let ended = archive(&core, step.segment, step.version, limits, &Arc::new(Meter::default())).await;
        let now = core.env.clock.now();
        core.tier.record_background_upload(step.segment, step.version, ended.as_ref().map(drop), now);
        if let Err(error) = ended {
            core.metrics.archive_failures.inc();
            tracing::warn!(segment = %step.segment, version = %step.version, %error, "failed to archive a version in global storage");
        }
        drop((permit, begun));
        core.tier.ended.notify_one();
    });
}

impl Core {
    /// Returns the parameters of an archive plan. With `mine`, the plan covers this node's own uploads.
    pub fn archive_rule(&self, state: &State, mine: bool) -> Rule {
        Rule {
            cluster: self.identity.cluster,
            tier: state.tier(),
            policy: self.limits.archive,
            me: Some(self.me()).filter(|_| mine),
            most: STEPS_MAX,
            busy: if mine { self.tier.busy(self.env.clock.now()) } else { Default::default() },
        }
    }
}

impl crate::core::Limits {
    /// Returns the limits of one background upload, which gets an equal share of the node's upload rate.
    pub fn archive_payload(&self) -> PayloadLimits {
        let transfers = u64::try_from(self.archive_transfers).unwrap_or(u64::MAX).max(1);
        PayloadLimits { rate_max: (self.archive_rate / transfers).max(1), ..self.payload() }
    }
}
