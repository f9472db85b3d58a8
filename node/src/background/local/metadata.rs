//! Keeps the estimate of the metadata's memory up to date, for `limits.metadata`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_store::meta::{State, footprint};

use crate::core::Core;

/// Follows the applied state until the node stops.
pub async fn estimate_metadata(core: Arc<Core>) {
    let mut counted = State::default();
    let mut bytes = 0_u64;
    while !core.stop.is_set() {
        let state = core.now().state;
        if state.revision != counted.revision {
            // A start or a snapshot changes every segment.
            let compare = move || (footprint::growth(&counted, &state), state);
            (bytes, counted) = match core.env.blocking(compare).await {
                Ok((growth, state)) => (bytes.saturating_add_signed(growth), state),
                Err(_) => (0, State::default()),
            };
            core.cluster.metadata_bytes.store(bytes, Ordering::Relaxed);
        }
        core.env.rest(core.limits.work).await;
    }
}
