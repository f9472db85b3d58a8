//! The periodic work of one uploader. Its loops run side by side, so that a long upload delays no renewal.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::archive::UPLOAD_TTL;
use cairn_store::plan::archive::history;

use super::Uploader;

/// Longest interval between two confirmations.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(20);
/// Minimum number of confirmations within a head's lease. Each is a paid request.
const RENEWALS: u32 = 3;
/// Delay of the first sweep, so that a node that restarts often still sweeps.
const FIRST_SWEEP_AFTER: Duration = Duration::from_secs(300);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// Time without an upload after which a member ends an uploader.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Interval at which a waiting uploader checks whether it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(10));
/// Delay before a failed base is continued while no version is uploaded.
const REBASE_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(5), Duration::from_secs(60));

pub(super) async fn run(uploader: Arc<Uploader>) {
    let _listed = Listed(&uploader);
    loop {
        tokio::select! {
            biased;
            _ = uploader.node.cluster.stop.wait() => return,
            () = upload_until_idle(&uploader) => {}
            never = keep_confirmed(&uploader) => never,
            never = keep_rebased(&uploader) => never,
            never = keep_short(&uploader) => never,
            never = keep_unfinished(&uploader) => never,
            never = keep_swept(&uploader) => never,
        }
        uploader.compact().await;
        // This also confirms the last upload.
        uploader.sweep().await;
        // The next writer would not know of an object that the sweep has missed.
        if uploader.upkeep_failure().is_none() || !is_assigned(&uploader) || uploader.confirm().await.is_ok() {
            return;
        }
        uploader.node.env.clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Removes the uploader from the node's table when it is dropped.
struct Listed<'a>(&'a Uploader);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.node.uploaders().remove(&self.0.segment);
    }
}

async fn upload_until_idle(uploader: &Arc<Uploader>) {
    let node = &uploader.node;
    let now = || node.env.clock.now();
    let mut backoff = RETRY_BACKOFF;
    let mut due = now();
    let mut is_pending = false;
    loop {
        is_pending |= node.env.rest_unless(CHECK_INTERVAL, uploader.behind.notified()).await;
        if !is_assigned(uploader) {
            // Apart from the table and this task, only a request holds the uploader.
            if Arc::strong_count(uploader) <= 2 {
                return;
            }
        } else if is_pending && (now() >= due || node.global.is_finishing()) {
            let _permit = node.global.background_uploads.acquire().await;
            let begun = now();
            is_pending = uploader.upload().await.is_err();
            if is_pending {
                due = now() + backoff.next_delay();
                // Another holder takes over if this node has lost its access.
                node.global.recheck.notify_one();
            } else {
                due = begun + node.setup.every;
                backoff.reset();
            }
        }
        // A busy name must not keep its place from the others.
        if node.setup.lease().is_none() && (node.is_crowded() || now() >= due + IDLE_MAX) {
            return;
        }
    }
}

/// Returns whether this node writes the history.
fn is_assigned(uploader: &Uploader) -> bool {
    let node = &uploader.node;
    let state = node.cluster.now().state;
    let Some(segment) = state.segments.get(&uploader.segment).filter(|_| !uploader.has_ended()) else { return false };
    let chosen =
        history::uploader(segment, |member| state.is_up(member) && node.global.is_writable_by(&state, member));
    chosen.is_none_or(|chosen| chosen == node.cluster.me())
}

async fn keep_confirmed(uploader: &Uploader) -> ! {
    let lease = uploader.node.setup.lease();
    loop {
        uploader
            .node
            .env
            .clock
            .sleep(lease.map_or(CONFIRM_INTERVAL, |lease| CONFIRM_INTERVAL.min(lease / RENEWALS)))
            .await;
        if lease.is_some() || uploader.has_unconfirmed() || uploader.failure().is_some() {
            // The uploader reports the failure.
            let _ = uploader.confirm().await;
        }
    }
}

async fn keep_rebased(uploader: &Uploader) -> ! {
    let [extended, _] = &uploader.extended;
    let mut backoff = REBASE_BACKOFF;
    loop {
        if uploader.has_failed_base() {
            uploader.node.env.rest_unless(backoff.next_delay(), extended.notified()).await;
        } else {
            backoff.reset();
            extended.notified().await;
        }
        uploader.rebase().await;
    }
}

async fn keep_short(uploader: &Uploader) -> ! {
    let [_, extended] = &uploader.extended;
    loop {
        extended.notified().await;
        uploader.shorten().await;
    }
}

async fn keep_unfinished(uploader: &Uploader) -> ! {
    loop {
        uploader.record_unfinished().await;
        uploader.node.env.clock.sleep(UPLOAD_TTL / RENEWALS).await;
    }
}

async fn keep_swept(uploader: &Uploader) -> ! {
    let clock = &uploader.node.env.clock;
    clock.sleep(FIRST_SWEEP_AFTER).await;
    loop {
        uploader.sweep().await;
        clock.sleep(if uploader.upkeep_failure().is_some() { FIRST_SWEEP_AFTER } else { SWEEP_INTERVAL }).await;
    }
}
