//! Finds out whether the agent that has lost a lease will claim the name again (R24).
//!
//! The agent states that in its status file, which needs no quorum. Right after an outage that evidence may be missing:
//! the members do not all return at once, and the leader has marked those as down that it could not reach.

use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::agent::{FormerOwner, ShowFormerOwner};
use cairn_client_protocol::status_file::AgentStatus;
use cairn_store::id::NodeId;
use cairn_store::meta::State;
use cairn_store::name::Name;

use crate::core::applications::MemberReport;
use crate::raft::rpc;
use crate::service::Service;

/// Time after an outage of the quorum within which a node that is alive has rejoined.
const REJOIN_MAX: Duration = Duration::from_secs(3);
/// Time-out for the owner's node. It delays a takeover only if the lease expires before a dead node is marked as down.
const REPLY_TIMEOUT: Duration = Duration::from_millis(200);

impl Service {
    pub(crate) async fn show_former_owner(&self, request: ShowFormerOwner) -> Result<FormerOwner, Error> {
        let (core, name) = (&self.core, &request.name);
        let state = core.cluster.read(self.deadline(request.wait)).await?.state;
        let follows_outage = core.cluster.uptime.confirm(core.env.clock.now()) < REJOIN_MAX;
        let Some(owner) = owner_with_agent(&state, name).filter(|owner| follows_outage || state.is_up(*owner)) else {
            return Ok(FormerOwner::Gone);
        };
        let ask = |peer: rpc::PeerClient| async move { peer.member_status(rpc::context()).await };
        let Ok(status) = core.cluster.links.ask(owner, REPLY_TIMEOUT, ask).await else {
            return Ok(if follows_outage { FormerOwner::Returning } else { FormerOwner::Silent });
        };
        let is_returning = |agent: &AgentStatus| {
            agent.name == *name && (follows_outage || agent.activity.is_some_and(|activity| activity.is_returning))
        };
        let agents = MemberReport::new(&status, core.env.clock.now()).agents;
        Ok(if agents.iter().any(is_returning) { FormerOwner::Returning } else { FormerOwner::Gone })
    }
}

/// Returns the owner of a name that agents run.
fn owner_with_agent(state: &State, name: &Name) -> Option<NodeId> {
    let segment = state.by_name(name)?;
    let application = state.applications.get(&segment.id)?;
    segment.owner.filter(|owner| application.agents.contains(owner))
}
