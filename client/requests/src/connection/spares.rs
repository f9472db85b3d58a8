//! Spare endpoints: the other nodes through which an agent keeps its lease and hands over while its own node is down.

use std::time::Duration;

use cairn_client_protocol::api::upgrade::ShowLevel;
use cairn_client_protocol::api::{Error, NodeState};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::key::local;
use cairn_store::level::Level;
use cairn_store::node::NodeName;
use tokio::time::sleep;

use super::Client;
use super::dial::CONNECT_MAX;

/// Maximum number of spare endpoints. They share the time of one renewal.
const SPARES_MAX: usize = 3;
/// Maximum number of nodes that one refresh tries.
const TRIED_MAX: usize = 8;
/// Delays between two refreshes. The first are short, because the other nodes may be starting too.
const REFRESH_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(60));

impl Client {
    /// Keeps learning the endpoints of other nodes than `home`, for this resident client and for those that
    /// [`Client::with_timeout`] makes from it. A client with several endpoints uses only those.
    pub async fn learn_endpoints(&self, home: &NodeName) -> ! {
        if self.endpoints().len() > 1 {
            std::future::pending::<!>().await;
        }
        let mut backoff = REFRESH_BACKOFF;
        loop {
            if let Err(error) = self.with_timeout(self.timeout()).refresh_spares(home).await {
                tracing::debug!(%error, "cannot learn the endpoints of other nodes");
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn refresh_spares(&self, home: &NodeName) -> Result<(), Error> {
        // Without hand-overs, a renewed lease would only keep the standbys from replacing an unsaved application.
        if self.send(&ShowLevel {}).await? < Level::APPLICATIONS {
            return Ok(());
        }
        let known = self.spares().clone();
        let mut nodes = self.nodes().await?;
        nodes.retain(|node| node.name != *home);
        nodes.sort_by_key(|node| (node.state == NodeState::Down, !known.contains(&node.endpoint), !node.voter));
        let mut spares = Vec::new();
        for node in nodes.into_iter().take(TRIED_MAX) {
            if spares.len() < SPARES_MAX && (known.contains(&node.endpoint) || self.is_admitted(&node.endpoint).await)
            {
                spares.push(node.endpoint);
                // The next node may take long to reply.
                if spares.len() > known.len() {
                    self.spares().clone_from(&spares);
                }
            }
        }
        *self.spares() = spares;
        Ok(())
    }

    /// Returns whether a node of this cluster accepts the client's key. Without a key, any host could confirm a renewal.
    async fn is_admitted(&self, endpoint: &str) -> bool {
        let has_key = self.connector().key_file().is_some() || matches!(local::find(&[endpoint.into()]), Ok(Some(_)));
        has_key && self.open(endpoint, CONNECT_MAX).await.is_ok()
    }
}
