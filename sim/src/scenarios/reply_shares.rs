//! A node counts each key's proposals, and refuses the key that has used up its share of the table of replies (R6).

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use cairn_node::core::Core;
use cairn_store::access::{PublicKey, Who};
use cairn_store::id::{RequestId, SegmentId};
use cairn_store::meta::state::{REQUESTS_MAX, REQUESTS_RESERVED};
use cairn_store::meta::{Answer, Command, Outcome, Request};
use cairn_store::segment::Version;
use tokio::sync::watch;
use uuid::Uuid;

use crate::cluster::Cluster;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let proposals = [1, 1, 2].map(|key| (PublicKey([key; 32]), cluster.new_request()));
    let proposed = cluster.machine("n1")?.send(move |core| async move { refusals(&core, &proposals).await });
    let refused = proposed.await.context("the node is not running")?;
    ensure!(refused == [false, true, false], "only a key's second proposal exceeds its share: {refused:?}");
    Ok(())
}

/// Returns whether each proposal is refused for its key's share. Filling the table through the log would take minutes,
/// so the proposals go through a handle that sees it full.
async fn refusals(core: &Core, proposals: &[(PublicKey, RequestId)]) -> Vec<bool> {
    let mut view = core.now();
    let until = view.state.time.after(core.limits.idle);
    let answer = Arc::new(Answer { until, fingerprint: 0, reply: Ok(Outcome::Done) });
    let ids = (0..).map(Uuid::from_u128).take(REQUESTS_MAX - REQUESTS_RESERVED);
    view.state.answers.extend(ids.map(|id| (RequestId(id), answer.clone())));
    let (_sender, view) = watch::channel(view);
    let real = &core.cluster;
    let handle = cairn_node::cluster::Cluster::new(
        core.env.clone(),
        core.limits,
        real.identity.clone(),
        real.profile.clone(),
        real.raft.clone(),
        view,
        real.links.clone(),
    );
    let mut refused = Vec::new();
    for &(key, id) in proposals {
        let pin =
            Command::Pin { request: Request { id, until }, segment: SegmentId(Uuid::nil()), version: Version(1) };
        let reply = handle.propose(pin.by(Who::Key(key)), core.env.clock.now() + core.limits.idle).await;
        refused.push(reply.is_err_and(|error| error.message.contains("its share")));
    }
    refused
}
