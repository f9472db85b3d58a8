//! The control loops, which act on the whole cluster.
//!
//! They run on each host whose node is a voter, so on at most five. There is no election to wait for when one of these
//! hosts fails. Every action is idempotent and conditional, so several hosts may attempt it. Only the leader's
//! host copies data.
//!
//! - `provision`: creates a volume for each claim; `expansion`: grows it; `reclaim`: deletes it;
//! - `snapshots`: takes and deletes snapshots; `copy`: the one operation behind snapshots, restores and clones;
//! - `failover`: moves pods off failed hosts; `hosts`: labels, ends taints, and replaces lost members;
//! - `reservations`: keeps all pods of a volume on one host;
//! - `aliases`: records each volume's claim in the bucket; `backups`: warns of missing backups;
//! - `context`: the clients and caches that they share; `attempts`: their back-off.

mod aliases;
mod attempts;
mod backups;
mod context;
mod copy;
mod expansion;
mod failover;
mod hosts;
mod provision;
mod reclaim;
mod reservations;
mod snapshots;

use std::time::Duration;

use cairn_client_requests::connection::Client;

use self::context::Context;
use super::handle::Kubernetes;
use super::names;

/// Interval between checks whether the local node is a voter.
const ROLE_INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(kube: &Kubernetes, cairn: &Client, host: &str, evict: bool) -> ! {
    let member = names::member_of(host);
    loop {
        await_role(cairn, &member, true).await;
        tracing::info!("this node is a voter; starting the control loops");
        let context = Context::new(kube, cairn);
        tokio::select! {
            () = await_role(cairn, &member, false) => tracing::info!("this node is no longer a voter"),
            never = context.follow() => never,
            never = provision::run(&context) => never,
            never = expansion::run(&context) => never,
            never = reclaim::run(&context) => never,
            never = reservations::run(&context) => never,
            never = snapshots::run(&context) => never,
            never = aliases::run(&context) => never,
            never = backups::run(&context) => never,
            never = hosts::run(&context) => never,
            never = failover::run(&context, evict) => never,
        }
    }
}

async fn await_role(cairn: &Client, member: &str, is_voter: bool) {
    loop {
        if let Ok(nodes) = cairn.nodes().await
            && nodes.iter().any(|node| node.voter && node.name.to_string() == member) == is_voter
        {
            return;
        }
        tokio::time::sleep(ROLE_INTERVAL).await;
    }
}
