//! One task for each commit log on this node. It folds the log, has it closed once it is sealed, and deletes it (R25).

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::meta::keepers;

use super::surplus::{EndSearch, delete_closures};
use crate::commit_log::KeptLog;
use crate::core::Core;
use crate::service::save::fold::fold;
use crate::support::repeats::routine;

/// Interval between the folds of a busy log.
const FOLD_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest such interval, however many readers wait.
const FOLD_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Delays before the attempts to close a sealed log. The writer's first attempt has none.
const CLOSE_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(8));

/// Starts the task of each log, until the node stops.
pub async fn tend_logs(core: Arc<Core>) {
    core.env.spawn(delete_closures(core.clone()));
    while !core.stop.is_set() {
        for log in core.logs.until_new().await {
            core.env.spawn(tend(core.clone(), log));
        }
    }
}

async fn tend(core: Arc<Core>, log: Arc<KeptLog>) {
    // An older state could lack the segment, or show a log as open that has ended.
    while !core.stop.is_set() && core.cluster.read(core.env.clock.now() + core.limits.idle).await.is_err() {}
    tokio::select! {
        biased;
        _ = core.stop.wait() => {}
        () = fold_until_deleted(&core, &log) => {}
        never = close_once_sealed(&core, &log) => never,
    }
}

async fn fold_until_deleted(core: &Arc<Core>, log: &KeptLog) {
    let mut end = EndSearch::default();
    loop {
        let begun = core.env.clock.now();
        let base = log.state().base.0.version;
        let state = core.now().state;
        end.observe(&state, log);
        if keepers::may_delete(&state, log.segment, log.id, base) && Box::pin(end.allows_deletion(core, log)).await {
            match core.logs.delete(log).await {
                Ok(()) => return,
                Err(error) => drop(core.storage.refuse_io(&error)),
            }
        }
        let has_folded = fold_if_due(core, log).await;
        end.observe(&core.now().state, log);
        advance_base(core, log).await;
        let left = |interval: Duration| (begun + interval).saturating_sub(core.env.clock.now());
        if has_folded {
            core.env.timeout(left(FOLD_INTERVAL_MIN), log.until_sealed()).await;
        }
        core.env.timeout(left(FOLD_INTERVAL), log.wake.notified()).await;
    }
}

/// Returns whether a fold was due.
async fn fold_if_due(core: &Arc<Core>, log: &KeptLog) -> bool {
    let state = core.now().state;
    let known = state.logs.get(&log.segment).filter(|known| known.id == log.id);
    if known.is_some_and(|known| !known.is_open || keepers::must_close(&state, log.segment, known)) {
        log.seal();
    }
    let closes = std::mem::take(&mut log.state().is_close_requested);
    let is_due = closes || !log.is_sealed() && known.is_some_and(|known| known.position < log.state().confirmed);
    if is_due && let Err(error) = Box::pin(fold(core, log, closes)).await {
        routine!(core.cluster, log.segment, "failed to fold a commit log", segment = %log.segment, %error);
        // Appends may continue without a quorum. Any other cause needs another keeper.
        if !error.retryable {
            log.seal();
        }
        if closes {
            log.fail_close(error);
        }
    }
    is_due
}

/// Lets the next record name the head as its base, if this node has a copy of the head.
async fn advance_base(core: &Core, log: &KeptLog) {
    let held = || keepers::held_head(&core.now().state, log.segment, log.id, core.me());
    let Some(head) = held().filter(|head| !log.is_sealed() && *head != log.state().next_base.0) else { return };
    let hold = core.storage.keep(log.segment, head.version).await;
    // The collector may have deleted the copy meanwhile.
    if held() == Some(head) {
        log.state().next_base = (head, Arc::new(hold));
    }
}

async fn close_once_sealed(core: &Core, log: &KeptLog) -> ! {
    log.until_sealed().await;
    let pending = || core.now().state.closable_log(log.segment).filter(|known| known.id == log.id).cloned();
    let mut backoff = CLOSE_BACKOFF;
    if pending().is_none_or(|known| known.writer() != core.me()) {
        core.env.clock.sleep(backoff.next_delay()).await;
    }
    loop {
        if pending().is_some()
            && let Err(error) = core.logs.close(log.segment, core.env.clock.now() + core.limits.idle).await
        {
            tracing::warn!(%error, "failed to close a commit log; will retry");
        }
        core.env.clock.sleep(backoff.next_delay()).await;
    }
}
