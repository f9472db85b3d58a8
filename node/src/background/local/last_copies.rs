//! Registers a released copy again if no node that is up has another copy of its version.
//!
//! A forced removal abandons the last copies on a node that is down. If the removal is interrupted, the node may return
//! with them. An ended reference is never revived (R1), so each copy gets a twin with a new id. The collector deletes the
//! original once the cluster refers to the twin.

use std::io;
use std::sync::Arc;

use cairn_client_protocol::api::Error;
use cairn_store::id::NodeId;
use cairn_store::meta::State;
use cairn_store::segment::Standing;
use tokio::sync::Mutex;

use crate::core::Core;
use crate::env::catalogue::Held;
use crate::raft::rpc::{Report, Verdict};
use crate::transfer::fetch::register::fetch_copy;

/// Maximum number of copies that are registered after one pass of the collector.
const BATCH_MAX: usize = 4096;

/// Returns whether the reference to a copy on `me` has ended, although its version has no other copy within reach.
pub(super) fn is_last(state: &State, me: NodeId, held: &Held) -> bool {
    state.version(held.segment, held.version).is_some_and(|record| {
        record.ended.contains(&held.copy) && !record.durable().any(|copy| copy.node == me || state.is_up(copy.node))
    })
}

/// The last copies that the collector has found in its current pass.
#[derive(Default)]
pub(super) struct LastCopies {
    found: Vec<Held>,
    /// Locked while a batch is being registered.
    running: Arc<Mutex<()>>,
}

impl LastCopies {
    /// Adds a copy to the next batch, if it is a last copy.
    pub(super) fn consider(&mut self, state: &State, me: NodeId, held: Held) {
        if self.found.len() < BATCH_MAX && is_last(state, me, &held) {
            self.found.push(held);
        }
    }

    /// Registers the batch in the background, unless the previous one is still running.
    pub(super) fn end_pass(&mut self, core: &Arc<Core>) {
        let batch = std::mem::take(&mut self.found);
        let Some(running) = self.running.clone().try_lock_owned().ok().filter(|_| !batch.is_empty()) else { return };
        let node = core.clone();
        core.env.spawn(async move {
            let _running = running;
            for held in batch {
                if node.stop.is_set() {
                    return;
                }
                if let Err(error) = register(&node, held).await {
                    tracing::warn!(copy = %held.copy, %error, "failed to register the last copy of a version; will retry");
                    node.env.clock.sleep(node.limits.idle).await;
                }
            }
        });
    }
}

async fn register(core: &Core, held: Held) -> Result<(), Error> {
    let Held { segment, version, .. } = held;
    let _kept = core.storage.keep(segment, version).await;
    let state = core.cluster.read(core.env.clock.now() + core.limits.idle).await?.state;
    if !state.members.contains_key(&core.me()) || !is_last(&state, core.me(), &held) {
        return Ok(());
    }
    let failed = |error: io::Error| Error::unavailable(error.to_string());
    // An earlier attempt may have left a twin.
    let catalogue = core.env.catalogue.clone();
    let local = core.env.blocking(move || catalogue.find(segment, version)).await.flatten().map_err(failed)?;
    let is_twin =
        |other: &Held| other.digest == held.digest && state.standing(segment, version, other.copy) == Standing::Open;
    let meter = Arc::default();
    if !local.iter().any(is_twin)
        && let Report::Verified(verdict) = core.storage.twin(held.copy, None, version, held.epoch, &meter).await?
    {
        if verdict == Verdict::Unknown {
            return Err(Error::unavailable("the copy cannot be read now"));
        }
        // The copy is missing or in quarantine, so the next pass must not find it again.
        let catalogue = core.env.catalogue.clone();
        return core.env.blocking(move || catalogue.remove(&held)).await.flatten().map_err(failed);
    }
    // A fetch prefers a local copy, and confirms it.
    fetch_copy(&core.transfers, segment, version, &meter).await.map(drop)
}
