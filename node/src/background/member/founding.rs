//! The creation of a cluster by its first member.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_store::level::Level;
use cairn_store::meta::{AccessCommand, Command};
use openraft::async_runtime::WatchReceiver;

use crate::core::Core;
use crate::raft::types::Peer;

/// Waits until this node has nothing left to create. The creation takes several entries, and a request between them
/// would find a leader, but no members, keys or level.
///
/// A first member with peers does not wait: after a restart, it may need them to apply its log.
pub(crate) async fn until_founded(core: &Core) {
    let mut metrics = core.cluster.raft_metrics.clone();
    loop {
        let has_peers = metrics.borrow_watched().membership_config.nodes().any(|(node, _)| *node != core.me().0);
        let is_founding = core.cluster.identity.founder && !has_peers && core.now().state.cluster.is_none();
        if !is_founding || metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the command that closes the cluster before it exists, if the keyring asks for a closed one.
fn begin_closed(core: &Core) -> Option<Command> {
    let keys = core.cluster.links.keys.now();
    let cluster_key = keys.served().filter(|_| keys.ring.is_closed)?;
    Some(Command::Access(AccessCommand::Begin { keys: keys.public, cluster_key, invitation: keys.ring.invitation }))
}

/// Creates the cluster if this node is its first member. Every step can be repeated after a crash.
pub(crate) async fn found(core: Arc<Core>) {
    if !core.cluster.identity.founder {
        return;
    }
    if matches!(core.cluster.raft.is_initialized().await, Ok(false)) {
        let (rpc, data) = (core.cluster.profile.rpc.clone(), core.cluster.profile.data.clone());
        let me = Peer { rpc, data, incarnation: Some(core.cluster.identity.incarnation) };
        let first = BTreeMap::from([(core.me().0, me)]);
        if let Err(e) = core.cluster.raft.initialize(first).await {
            core.stop.fault(format!("cannot create the cluster: {e}"));
            return;
        }
    }
    while !core.stop.is_set() && core.now().state.cluster.is_none() {
        // Raise the level before any node can join: a new cluster has no members on older releases.
        let newest = Command::Raise { level: core.supports, members: BTreeMap::new() };
        if core.supports > Level::FIRST
            && let Err(e) = core.cluster.propose(newest, core.env.clock.now() + core.limits.idle).await
        {
            tracing::warn!(error = %e, "creating the cluster failed; retrying");
            continue;
        }
        if let Some(begin) = begin_closed(&core)
            && let Err(e) = core.cluster.propose(begin, core.env.clock.now() + core.limits.idle).await
        {
            tracing::warn!(error = %e, "creating the cluster failed; retrying");
            continue;
        }
        let command = Command::Found {
            cluster: core.cluster.id(),
            incarnation: core.cluster.identity.incarnation,
            profile: core.cluster.profile.clone(),
        };
        match core.cluster.propose(command, core.env.clock.now() + core.limits.idle).await {
            Ok(Ok(_)) => {}
            Ok(Err(rejection)) => {
                core.stop.fault(format!("cannot create a cluster with this node's settings: {rejection}"));
                return;
            }
            Err(e) => tracing::warn!(error = %e, "creating the cluster failed; retrying"),
        }
    }
}
