//! Finds members at the addresses that `cairnd start --peer` names.
//!
//! If all addresses change together, the replicated state still has the old ones, and no leader can be elected to
//! replace them. A node therefore asks each given address which member it belongs to, and uses it for that member
//! ([`Links::redirect`](crate::cluster::links::Links::redirect)). A leader is then elected and every node
//! registers its new address ([`describe`](super::describe)). The search ends when the member answers at its
//! registered address.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Hello;

use crate::cluster::identity::Identity;
use crate::core::Core;
use crate::raft::types::Peer;

/// Interval between requests to one address.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Number of failed requests before a warning is logged. Nodes that are started together need some time.
const WARN_AFTER: u32 = 10;

/// Starts a search at each service address (`HOST:PORT`). This node's own address is ignored.
pub fn seek(core: &Arc<Core>, addresses: &[String]) {
    for address in addresses {
        core.env.spawn(find(core.clone(), address.clone()));
    }
}

/// Runs until the member at `address` answers at its registered address.
async fn find(core: Arc<Core>, address: String) {
    let (mut found, mut failed) = (None, 0_u32);
    while !core.stop.is_set() {
        match classify(core.cluster.links.hello(&address).await, &core.cluster.identity) {
            ProbeResult::Own => return,
            ProbeResult::Member(hello) if core.cluster.links.is_registered(hello.id).await => {
                core.cluster.links.redirect(hello.id, None);
                tracing::info!(node = %hello.node, %address, "a member answers at its registered address");
                return;
            }
            ProbeResult::Member(hello) => {
                if let Some(other) = found.filter(|found| *found != hello.id) {
                    // The address now belongs to a different member.
                    core.cluster.links.redirect(other, None);
                }
                let peer = Peer { rpc: address.clone(), data: hello.data, incarnation: Some(hello.incarnation) };
                if core.cluster.links.redirect(hello.id, Some(peer)) {
                    tracing::info!(node = %hello.node, %address, "a member was found at a new address");
                }
                (found, failed) = (Some(hello.id), 0);
            }
            ProbeResult::Nobody(why) => {
                // The member may have moved again and registered its new address.
                if let Some(node) = found.take() {
                    core.cluster.links.redirect(node, None);
                }
                failed = failed.saturating_add(1);
                if failed == WARN_AFTER {
                    tracing::warn!(%address, reason = why, "no member found at a --peer address");
                }
            }
        }
        core.env.clock.sleep(ASK_EVERY).await;
    }
}

/// Result of a request to an address.
#[derive(Debug, PartialEq, Eq)]
enum ProbeResult {
    /// This node itself.
    Own,
    /// Another member of this cluster.
    Member(Hello),
    /// No member of this cluster, with the reason.
    Nobody(&'static str),
}

fn classify(hello: Option<Hello>, me: &Identity) -> ProbeResult {
    match hello {
        None => ProbeResult::Nobody("no node answers at this address yet"),
        Some(hello) if hello.cluster != me.cluster => {
            ProbeResult::Nobody("the node at this address belongs to another cluster")
        }
        Some(hello) if hello.id == me.node => ProbeResult::Own,
        Some(hello) => ProbeResult::Member(hello),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use cairn_store::id::{ClusterId, Incarnation, NodeId};
    use cairn_store::node::Role;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_another_member_of_the_cluster_is_found() {
        let (one, other) = (ClusterId(Uuid::from_u128(1)), ClusterId(Uuid::from_u128(2)));
        let me = Identity { cluster: one, node: NodeId(1), incarnation: Incarnation(Uuid::nil()), founder: true };
        let hello = |cluster, id| Hello {
            node: "n".parse().unwrap(),
            id: NodeId(id),
            cluster,
            incarnation: Incarnation(Uuid::nil()),
            process: Uuid::nil(),
            role: Role::Executor,
            spool: "/spool".into(),
            data: "n:2".into(),
            version: "1".into(),
        };
        assert_eq!(classify(Some(hello(one, 1)), &me), ProbeResult::Own);
        assert_eq!(classify(Some(hello(one, 2)), &me), ProbeResult::Member(hello(one, 2)));
        assert_matches!(classify(Some(hello(other, 2)), &me), ProbeResult::Nobody(_));
        assert_matches!(classify(None, &me), ProbeResult::Nobody(_));
    }
}
