//! Records where the other nodes of the cluster are, and checks whether a former cluster is still there.
//!
//! A machine that is set up again with `cairnd init` founds a cluster of its own. Its agent must not start a second copy of
//! an application that the former cluster still runs.

use std::cell::RefCell;
use std::time::Duration;

use cairn_client_agent::machine::KnownCluster;
use cairn_client_protocol::api::{Code, NodeState};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::Client;
use cairn_store::id::ClusterId;
use cairn_store::node::NodeName;
use futures::future::join_all;
use tokio::time::sleep;

/// Number of nodes that a mark names.
const PEERS_MAX: usize = 4;
/// Intervals at which the list of nodes is read. Machines are mostly added soon after the first.
const REFRESH_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(5), Duration::from_secs(600));
/// Time that a node of a former cluster gets to reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The agent's cluster.
pub(crate) struct Peers {
    cluster: RefCell<KnownCluster>,
    client: Client,
}

impl Peers {
    pub(crate) fn new(id: ClusterId, client: Client) -> Self {
        Self { cluster: KnownCluster { id, peers: Vec::new() }.into(), client }
    }

    pub(crate) fn cluster(&self) -> KnownCluster {
        self.cluster.borrow().clone()
    }

    /// Keeps learning the endpoints of other nodes than `home`.
    pub(crate) async fn keep_learning(&self, home: &NodeName) -> ! {
        let mut backoff = REFRESH_BACKOFF;
        loop {
            if let Ok(mut nodes) = self.client.nodes().await {
                nodes.retain(|node| node.name != *home);
                nodes.sort_by_key(|node| (node.state == NodeState::Down, !node.voter));
                let mut peers: Vec<String> = nodes.into_iter().take(PEERS_MAX).map(|node| node.endpoint).collect();
                // An outage that only changes the order must not change the mark.
                peers.sort();
                self.cluster.borrow_mut().peers = peers;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Returns whether a node of the `former` cluster still replies.
    pub(crate) async fn is_alive(&self, former: &KnownCluster) -> bool {
        let members = self.client.nodes().await.unwrap_or_default();
        let is_member = |endpoint: &String| members.iter().any(|node| node.endpoint == *endpoint);
        let others = former.peers.iter().take(PEERS_MAX).filter(|endpoint| !is_member(endpoint));
        join_all(others.map(|endpoint| probe(endpoint, former.id))).await.contains(&true)
    }
}

async fn probe(endpoint: &str, cluster: ClusterId) -> bool {
    match Client::new(vec![endpoint.into()], PROBE_TIMEOUT).hello().await {
        Ok(hello) => hello.cluster == cluster,
        // A closed cluster does not show its id to a machine that has lost its key.
        Err(error) => error.code == Code::Denied,
    }
}
