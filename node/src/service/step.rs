//! The steps of a client's request. The cluster applies each step once (R6).

use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::access::Who;
use cairn_store::id::RequestId;
use cairn_store::meta::{Command, Rejection, Reply, Request};
use cairn_store::name::Name;

use super::errors;
use crate::core::Core;

/// Log time for which a reply is kept beyond the client's deadline.
const ANSWER_MARGIN: Duration = Duration::from_secs(30);

/// Proposes one step of a request that `who` has made about `name`, and returns its reply.
///
/// # Errors
/// The step was not committed in time, or it is no longer known whether it was applied.
pub async fn propose_step(
    core: &Core,
    who: Who,
    name: &Name,
    step: RequestId,
    deadline: Duration,
    command: impl Fn(Request) -> Command,
) -> Result<Reply, Error> {
    let propose = || core.cluster.propose(command(until(core, step, deadline)).by(who), deadline);
    match in_time(core, deadline, propose).await? {
        Answered::First(reply) => Ok(reply),
        // An earlier proposal may have been applied, and its reply forgotten.
        Answered::Again(reply) => errors::answer(core, name, reply).map(Ok).map_err(Error::unknown),
    }
}

/// The reply to a step, and the proposal that got it.
pub enum Answered {
    /// The reply to the first proposal.
    First(Reply),
    /// The reply to a second proposal, after the first had expired. An earlier try may still have applied the step.
    Again(Reply),
}

impl Answered {
    /// Returns the reply of either proposal. Use only for steps that are harmless if applied twice.
    pub fn reply(self) -> Reply {
        let (Self::First(reply) | Self::Again(reply)) = self;
        reply
    }
}

/// Proposes a step, and proposes it once more if the request had expired on arrival.
///
/// A node that has been without a quorum for a long time computes the expiry from a stale log time.
///
/// # Errors
/// Returns the errors of `propose`. If the second proposal fails, the outcome is unknown.
pub async fn in_time<F: Future<Output = Result<Reply, Error>>>(
    core: &Core,
    deadline: Duration,
    propose: impl Fn() -> F,
) -> Result<Answered, Error> {
    let reply = propose().await?;
    if reply != Err(Rejection::RequestExpired) {
        return Ok(Answered::First(reply));
    }
    core.cluster.read(deadline).await.map_err(Error::unknown)?;
    propose().await.map(Answered::Again).map_err(Error::unknown)
}

/// Returns the [`Request`] for a step. Its reply is kept until a client that waits until `deadline` has received it.
pub fn until(core: &Core, step: RequestId, deadline: Duration) -> Request {
    let left = deadline.saturating_sub(core.env.clock.now());
    Request { id: step, until: core.cluster.view.borrow().state.time.after(left + ANSWER_MARGIN) }
}
