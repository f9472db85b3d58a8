//! Registers this node's profile with the cluster if it has changed. If another process answers as this node at the
//! registered address, this one runs in a copy of its data directory and stops.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::meta::{Command, Rejection};
use uuid::Uuid;

use crate::core::Core;

/// Time-out of one try.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until the cluster has this node's current profile.
pub async fn describe(core: Arc<Core>) {
    while !core.stop.is_set() {
        let known = core.now().state.members.get(&core.me()).map(|m| m.profile.clone());
        // The applied state may be stale: a wrong address may have been registered since.
        let deadline = core.env.clock.now() + PROPOSE_TIMEOUT;
        if known.as_ref() == Some(&core.cluster.profile) && core.cluster.read(deadline).await.is_ok() {
            if core.now().state.members.get(&core.me()).is_some_and(|m| m.profile == core.cluster.profile) {
                return;
            }
            continue;
        }
        if let Some(known) = known {
            if let Some(other) = twin(&core, &known.rpc).await {
                core.stop.fault(format!(
                    "another process runs as this node, at {}: a data directory must never be copied ({other})",
                    known.rpc
                ));
                return;
            }
            let (node, incarnation) = (core.me(), core.cluster.identity.incarnation);
            let command = Command::Describe { node, incarnation, profile: core.cluster.profile.clone() };
            match core.cluster.propose(command, core.env.clock.now() + PROPOSE_TIMEOUT).await {
                // The node was removed. `leave` detects that and stops it properly.
                Ok(Err(Rejection::NoSuchNode(_))) => return,
                Ok(Err(rejection)) => {
                    core.stop.fault(format!("the cluster rejected this node's settings: {rejection}"));
                    return;
                }
                Ok(Ok(_)) => {}
                Err(e) => tracing::debug!(error = %e, "failed to register this node's profile; will retry"),
            }
        }
        core.env.rest(core.limits.work).await;
    }
}

/// Returns the id of another process that answers as this node at `address`, if there is one.
async fn twin(core: &Core, address: &str) -> Option<Uuid> {
    // Such a copy waits for the lease on its history instead.
    if core.histories.as_ref().is_some_and(|histories| histories.setup.is_fenced()) {
        return None;
    }
    let hello = core.cluster.links.hello(address).await?;
    (hello.incarnation == core.cluster.identity.incarnation && hello.process != core.process).then_some(hello.process)
}
