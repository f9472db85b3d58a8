//! Takes over a first save from a node that stopped before it committed the first version. The client retries on this
//! node with the same request id and data.

use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::access::Who;
use cairn_store::meta::{Command, Scope, State};
use cairn_store::segment::{Segment, Version};

use super::{REGISTERS_MAX, Save};
use crate::service::step::propose_step;

impl Save {
    /// Frees the name if this request registered it through another node that stopped before the first commit. The
    /// save then registers it again for this node.
    pub(super) async fn inherit(&self, state: State, deadline: Duration) -> Result<State, Error> {
        let Self { core, request, .. } = self;
        let begun = state.by_name(&request.name).filter(|known| known.head == Version::NONE && self.is_own(known));
        let Some((segment, owner)) = begun.and_then(|known| Some((known, known.owner?))) else { return Ok(state) };
        if owner == core.me() {
            return Ok(state);
        }
        if state.is_up(owner) {
            let message =
                format!("node {} is running this save or has only just stopped", core.cluster.name_of(owner));
            return Err(Error::unavailable(message));
        }
        let id = segment.id;
        let unregister = |request| Command::Unregister { request, segment: id, scope: Scope::IfEmpty };
        // The node frees the name on its own behalf.
        let freed = propose_step(
            core,
            Who::Anonymous,
            &request.name,
            self.step(&format!("unregister {id}")),
            deadline,
            unregister,
        );
        if let Err(refused) = freed.await? {
            // The other node was faster. The next try finds its result.
            return Err(Error::unavailable(format!("the save continued on another node: {refused}")));
        }
        Ok(core.cluster.read(deadline).await?.state)
    }

    /// Whether an earlier try of this request registered the segment.
    pub(super) fn is_own(&self, segment: &Segment) -> bool {
        (0..REGISTERS_MAX).any(|nth| segment.registered.request == self.register_step(nth))
    }
}
