//! The push of a save to one target: retries while the target is busy, and notices when it is lost.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::backoff::Backoff;
use cairn_client::wire::Push;
use cairn_store::id::NodeId;
use cairn_store::segment::Receipt;

use crate::core::Core;
use crate::data::push::{PushError, TableWatch, push};
use crate::env::ReadAt;
use crate::jobs::Meter;

/// Number of pushes to a busy target before it is replaced.
const BUSY_TRIES: u32 = 4;
/// Delay before a busy target is retried, in addition to the time that it takes to refuse.
const BUSY_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(1));

/// Pushes to a target and retries while it is busy, because a busy target still has space.
pub(super) async fn push_with_retries(
    core: &Core,
    node: NodeId,
    what: Push,
    source: Arc<dyn ReadAt>,
    table: TableWatch,
    meter: Arc<Meter>,
) -> Result<Receipt, PushError> {
    let mut backoff = BUSY_BACKOFF;
    for _ in 1..BUSY_TRIES {
        match push(&core.transfers, node, what.clone(), source.clone(), table.clone(), meter.clone()).await {
            Err(error) if error.is_busy() => {
                meter.tick(1);
                core.env.clock.sleep(backoff.next_delay()).await;
            }
            done => return done,
        }
    }
    push(&core.transfers, node, what, source, table, meter).await
}

/// Waits until a node is marked down and the push to it has stalled. This is faster than the connection's time-out,
/// but a push that makes progress outweighs late heartbeats.
pub(super) async fn until_lost(core: &Core, node: NodeId, meter: &Meter) {
    let (mut done, mut since) = (meter.done(), core.env.clock.now());
    loop {
        core.env.clock.sleep(core.limits.down_after / 4).await;
        let now = core.env.clock.now();
        let is_up = core.cluster.view.borrow().state.is_up(node);
        if is_up || meter.done() != done {
            (done, since) = (meter.done(), now);
        }
        if !is_up && now.saturating_sub(since) >= core.limits.down_after {
            return;
        }
    }
}
