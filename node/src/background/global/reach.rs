//! Checks whether this node can reach global storage, and reports changes to the cluster.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::archive::Reach;
use cairn_store::meta::Command;

use crate::core::Core;
use crate::global::{CheckResult, mark, salvage};

/// Interval between checks while global storage is unreachable or read-only.
const DOWN_EVERY: Duration = Duration::from_secs(2);
/// Interval between checks while global storage is usable.
const UP_EVERY: Duration = Duration::from_secs(20);
/// Delay before a node without global storage repeats a failed report.
const REPORT_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(2));
/// Time-out of the search for other clusters, which delays the next check.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time-out of a report to the cluster.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks global storage periodically until the node stops.
pub async fn reach(core: Arc<Core>) {
    // Without global storage there is nothing to check, but an earlier report may have to be withdrawn.
    let Some(objects) = core.global.objects() else { return report_until_done(&core, None).await };
    let mut view = core.cluster.view.clone();
    while !core.stop.is_set() {
        let state = core.now().state;
        if state.cluster.is_none() {
            core.env.timeout(core.limits.work, view.changed()).await;
            continue;
        }
        let before = state.tiers.get(&core.me()).and_then(|reach| reach.known());
        // Report that this node has global storage configured, even before the first check.
        if !state.tiers.contains_key(&core.me()) {
            report(&core, Some(Reach::Down(None))).await;
        }
        let found = match mark::find(&core.global, &*objects).await {
            Ok(tier) if core.global.last_write_failed() => match mark::probe(&core.global, &*objects).await {
                Ok(()) => {
                    core.global.wrote();
                    CheckResult::Writable(tier)
                }
                // Other nodes have to do the uploads.
                Err(error) => CheckResult::Readable(tier, error.to_string()),
            },
            Ok(tier) => CheckResult::Writable(tier),
            Err(error) => CheckResult::Failure(error.to_string()),
        };
        if core.global.found() != found {
            match &found {
                CheckResult::Writable(tier) => {
                    tracing::info!(%tier, address = %objects.address(), "global storage is reachable")
                }
                CheckResult::Readable(_, why) => {
                    tracing::warn!(%why, address = %objects.address(), "global storage is not writable");
                }
                CheckResult::Failure(why) => {
                    tracing::warn!(%why, address = %objects.address(), "global storage is unreachable");
                }
                CheckResult::Nothing => {}
            }
            core.global.set(found.clone());
        }
        let (reach, every) = match found {
            CheckResult::Writable(tier) => (Reach::Up(tier), UP_EVERY),
            CheckResult::Readable(tier, _) => (Reach::Readable(tier), DOWN_EVERY),
            CheckResult::Nothing | CheckResult::Failure(_) => (Reach::Down(before), DOWN_EVERY),
        };
        let reported = report(&core, Some(reach)).await;
        core.env.timeout(COUNT_TIMEOUT, salvage::count_other_clusters(&core.global)).await;
        let every = if reported { every } else { DOWN_EVERY };
        core.env.timeout(every, core.global.recheck.notified()).await;
    }
}

async fn report_until_done(core: &Core, reach: Option<Reach>) {
    let mut backoff = REPORT_BACKOFF;
    // Catch up first, to compare with the cluster's current record of this node.
    while !core.stop.is_set() {
        let caught_up = core.cluster.read(core.env.clock.now() + PROPOSE_TIMEOUT).await.is_ok();
        if caught_up && report(core, reach).await {
            return;
        }
        core.env.clock.sleep(backoff.next_delay()).await;
    }
}

/// Reports `reach` unless the cluster already has it. Returns whether the cluster is now up to date.
async fn report(core: &Core, reach: Option<Reach>) -> bool {
    let state = core.now().state;
    if !state.members.contains_key(&core.me()) || state.tiers.get(&core.me()).copied() == reach {
        return true;
    }
    let command = Command::Reach { node: core.me(), incarnation: core.cluster.identity.incarnation, reach };
    match core.cluster.propose_and_see(command, core.env.clock.now() + PROPOSE_TIMEOUT).await {
        Ok(Ok(_)) => true,
        Ok(Err(rejection)) => {
            tracing::debug!(%rejection, "the cluster rejected this node's global storage status");
            false
        }
        Err(error) => {
            tracing::debug!(%error, "failed to report this node's global storage status; will retry");
            false
        }
    }
}
