//! Checks which members this node can reach directly.

use std::time::Duration;

use cairn_client_protocol::api::PeerInfo;
use cairn_store::id::NodeId;

use crate::core::PINGS_MAX;
use crate::raft::rpc;
use crate::service::Service;

/// Time-out for pinging all members.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// Pings every member that this node knows. Needs no quorum.
    pub(crate) async fn reach_peers(&self, wait: Duration) -> Vec<PeerInfo> {
        let members: Vec<_> = self.core.now().state.members.values().cloned().collect();
        let rounds = members.len().div_ceil(PINGS_MAX).max(1);
        let timeout = wait.min(PING_TIMEOUT) / u32::try_from(rounds).unwrap_or(u32::MAX);
        let mut peers = Vec::new();
        for some in members.chunks(PINGS_MAX) {
            let asked = some.iter().map(|member| self.round_trip(member.id, timeout));
            let answers = futures::future::join_all(asked).await;
            peers.extend(some.iter().zip(answers).map(|(member, round_trip)| PeerInfo {
                node: member.profile.name.clone(),
                endpoint: member.profile.rpc.clone(),
                round_trip,
            }));
        }
        peers
    }

    /// Pings a member over a new connection: a cached one may be broken, and does not test the member's port.
    async fn round_trip(&self, to: NodeId, timeout: Duration) -> Option<Duration> {
        let core = &self.core;
        if to == core.me() {
            return Some(Duration::ZERO);
        }
        let _permit = core.requests.pinging.acquire().await.ok()?;
        let asked = async {
            let peer = core.cluster.links.open(to, None).await.ok()?;
            let start = core.env.clock.now();
            peer.ping(rpc::context()).await.ok()?;
            Some(core.env.clock.now().saturating_sub(start))
        };
        core.env.timeout(timeout, asked).await.flatten()
    }
}
