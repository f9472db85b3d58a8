//! Finishes the uploads to the bucket before the driver exits.
//!
//! An upload needs a quorum, and an uninstallation stops all hosts at once. A host's node runs for as long as its driver,
//! so the driver of a voter also waits for the uploads of the other nodes.

use std::time::Duration;

use cairn_client_protocol::api::history::{FinishUploads, Missing};
use cairn_client_protocol::api::{Error, NodeState};
use cairn_client_requests::connection::Client;
use futures::future::{join, join_all};
use tokio::time::timeout;

use crate::events::Event;
use crate::handle::Kubernetes;
use crate::names::member_of;

/// Time that a node gets for its uploads.
const UPLOAD_MAX: Duration = Duration::from_secs(20);
/// Further time for its reply.
const REPLY_MAX: Duration = Duration::from_secs(3);

/// Waits for the pending uploads, and reports the versions that the bucket still lacks.
pub(super) async fn finish(kube: &Kubernetes, cairn: &Client, host: &str) {
    let own = member_of(host);
    let others = async {
        let nodes = cairn.nodes().await.unwrap_or_default();
        let is_voter = nodes.iter().any(|node| node.voter && node.name.as_str() == own);
        let others =
            nodes.iter().filter(|node| is_voter && node.name.as_str() != own && node.state != NodeState::Down);
        join_all(others.map(|node| finish_on(kube, cairn, node.name.as_str(), vec![node.endpoint.clone()]))).await
    };
    join(finish_on(kube, cairn, &own, cairn.endpoints().to_vec()), others).await;
}

async fn finish_on(kube: &Kubernetes, cairn: &Client, node: &str, endpoints: Vec<String>) {
    match request(cairn, endpoints).await {
        Ok(Missing { count: 0, .. }) => {}
        Ok(Missing { count, first }) => {
            tracing::warn!(node, versions = count, "stopping with unfinished uploads; keep the hosts' disks");
            for (name, version) in first {
                let message = format!(
                    "the bucket lacks version {version} of {name}, and Cairn's driver on {} stops; keep the hosts' disks \
                     until Cairn runs again, and has uploaded it",
                    kube.events().host()
                );
                kube.on_volume(name.as_str(), Event::warning("NotBackedUp", message));
            }
        }
        Err(error) => tracing::warn!(node, %error, "cannot check that a node has finished its uploads"),
    }
}

async fn request(cairn: &Client, endpoints: Vec<String>) -> Result<Missing, Error> {
    let limit = UPLOAD_MAX + REPLY_MAX;
    // A node that has already stopped has finished its uploads too, so it is not worth a long wait.
    let client = cairn.with_endpoints(endpoints, REPLY_MAX);
    client.hello().await?;
    let reply = timeout(limit, client.with_timeout(limit).send(&FinishUploads { wait: UPLOAD_MAX })).await;
    reply.unwrap_or_else(|_| Err(Error::unavailable(format!("no reply within {limit:?}"))))
}
