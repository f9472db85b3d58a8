//! Bounds the Raft log in bytes. openraft counts only entries, and one entry may have 256 KiB.
//!
//! The log is divided into spans of equal size. The end of a span triggers a snapshot, and the purge of all earlier
//! spans. A lagging member thus still finds a whole span in the log.

use openraft::async_runtime::WatchReceiver;

use crate::core::Core;

/// Keeps the log at about twice `span_bytes` or less, until the node stops.
pub async fn bound_log(core: &Core, span_bytes: u64) {
    let raft = &core.cluster.raft;
    let mut start_index = core.now().state.revision;
    let mut start_bytes = 0;
    while !core.stop.is_set() {
        core.env.rest(core.limits.work).await;
        let view = core.now();
        // An installed snapshot restarts the count.
        start_bytes = view.applied_bytes.min(start_bytes);
        if view.applied_bytes - start_bytes < span_bytes {
            continue;
        }
        // A trigger fails only if Raft has stopped, which stops the node.
        let snapshot = core.cluster.raft_metrics.borrow_watched().snapshot;
        if let Some(snapshot) = snapshot {
            let _ = raft.trigger().purge_log(start_index.min(snapshot.index)).await;
        }
        let _ = raft.trigger().snapshot().await;
        start_index = view.state.revision;
        start_bytes = view.applied_bytes;
    }
}
