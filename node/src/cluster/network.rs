//! Sends Raft's messages to other members. Entries, heartbeats and snapshots use separate connections, so that one
//! kind never waits behind another.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::NodeId;
use cairn_store::meta::State;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RPCTypes, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{AnyError, OptionalSend, RaftNetworkFactory};
use tarpc::client::RpcError;
use tokio::sync::oneshot;

use super::links::{LinkError, Links, Port};
use super::snapshot;
use super::spacing::Recipient;
use super::spacing::streams::{coalesce, with_gaps};
use crate::env::Env;
use crate::raft::machine::Snapshot;
use crate::raft::rpc::{PeerClient, Stopped, context};
use crate::raft::types::{Peer, Types, Vote};

/// Creates connections for Raft.
pub struct Network {
    /// The node's environment.
    pub env: Env,
    /// Connections to other members.
    pub links: Arc<Links>,
    /// This node, for error messages.
    pub me: NodeId,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Link {
        Link {
            env: self.env.clone(),
            links: self.links.clone(),
            me: self.me,
            target: NodeId(target),
            node: node.clone(),
            client: None,
            dialling: None,
            recipient: self.links.spacing.recipient(NodeId(target)),
            carries_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Link {
        Link { carries_heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// Age at which a pending connection attempt is replaced by a new one.
const DIAL_MAX: Duration = Duration::from_secs(1);

/// Time-out of an append, which a member acknowledges once the entries are durable. With the heartbeat interval as the
/// time-out, a member with slow fsyncs would receive the same entries repeatedly, in ever larger batches.
const FLUSH_MAX: Duration = Duration::from_secs(2);

type Append = AppendEntriesRequest<Types>;

/// A member's replies to a stream of appends.
type Replies<'a> = BoxStream<'a, Result<AppendResult<Types>, RPCError<Types>>>;

/// A connection to one member, dialled on demand.
pub struct Link {
    env: Env,
    links: Arc<Links>,
    me: NodeId,
    target: NodeId,
    node: Peer,
    client: Option<PeerClient>,
    /// The pending connection attempt and its start time. Over a slow link it can outlast the message that started it;
    /// the next message then uses it.
    dialling: Option<(Duration, oneshot::Receiver<Result<PeerClient, LinkError>>)>,
    recipient: Arc<Recipient>,
    carries_heartbeats: bool,
}

fn unreachable(error: &(impl std::error::Error + 'static)) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl Link {
    async fn client(&mut self) -> Result<PeerClient, RPCError<Types>> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let now = self.env.clock.now();
        // An attempt that started while the member was unreachable can take seconds to notice that it is back.
        self.dialling.take_if(|(since, _)| now.saturating_sub(*since) >= DIAL_MAX);
        let (_, dialling) = self.dialling.get_or_insert_with(|| {
            let (sender, dialled) = oneshot::channel();
            let (links, target, node) = (self.links.clone(), self.target, self.node.clone());
            self.env.spawn(async move {
                // The attempt may have been replaced.
                let _ = sender.send(links.open(target, Some(&node)).await);
            });
            (now, dialled)
        });
        let dialled = dialling.await;
        self.dialling = None;
        let client = dialled.map_err(|e| unreachable(&e))?.map_err(|e| unreachable(&e))?;
        Ok(self.client.insert(client).clone())
    }

    /// Connects within the soft time-out of `option`, then waits up to `limit` for the reply.
    ///
    /// openraft suggests the soft time-out for replies too, but then no heartbeat would succeed on a link whose round
    /// trip exceeds three quarters of `raft.heartbeat`. [`lend`] cleans up even if openraft cancels the call.
    async fn call<T, F>(
        &mut self,
        action: RPCTypes,
        option: &RPCOption,
        limit: Duration,
        call: impl FnOnce(PeerClient) -> F,
    ) -> Result<T, RPCError<Types>>
    where
        F: Future<Output = Result<Result<T, Stopped>, RpcError>>,
    {
        let env = self.env.clone();
        let (id, target) = (self.me.0, self.target.0);
        let late = |timeout| RPCError::Timeout(Timeout { action, id, target, timeout });
        let is_new = self.client.is_none();
        let dialled = env.timeout(option.soft_ttl(), self.client()).await;
        let client = dialled.unwrap_or_else(|| Err(late(option.soft_ttl())))?;
        let replied = lend(&mut self.client, is_new, env.timeout(limit, call(client))).await;
        match replied {
            Some(Ok(answer)) => answer.map_err(|e| unreachable(&e)),
            Some(Err(e)) => Err(RPCError::Network(NetworkError::new(&e))),
            None => Err(late(limit)),
        }
    }

    /// Applies the rules of [`spacing`](super::spacing) to a stream of appends.
    fn space_out(&self, appends: impl Stream<Item = Append> + Send + Unpin + 'static) -> BoxStream<'static, Append> {
        let (recipient, clock) = (self.recipient.clone(), self.env.clock.clone());
        // The first append of a stream may be a probe.
        let may_wait = move |(nth, append): &(usize, Append)| {
            *nth > 0 && append.entries.is_empty() && recipient.may_delay_notice(clock.now())
        };
        let appends = coalesce(appends.enumerate(), self.env.clock.clone(), may_wait).map(|(_, append)| append);

        let (recipient, clock) = (self.recipient.clone(), self.env.clock.clone());
        let (links, target) = (self.links.clone(), self.target);
        let gap_after = move |append: &Append| {
            (reaches_commit(append) && !links.is_voter(target)).then(|| {
                let (recipient, clock) = (recipient.clone(), clock.clone());
                let sent = clock.now();
                let non_voters = links.non_voters();
                async move { recipient.leave_gap(&*clock, sent, non_voters).await }
            })
        };
        with_gaps(appends.boxed(), gap_after).boxed()
    }
}

/// Returns whether a member has every committed entry after this append.
fn reaches_commit(append: &Append) -> bool {
    append.last_log_id() >= append.leader_commit
}

/// Awaits `call`, and keeps the connection in `slot` only if a reply arrives. A new connection also survives a
/// cancellation, because dialling may have used most of the call's time.
async fn lend<C: Clone, T, E>(
    slot: &mut Option<C>,
    is_new: bool,
    call: impl Future<Output = Option<Result<T, E>>>,
) -> Option<Result<T, E>> {
    let connection = if is_new { slot.clone() } else { slot.take() };
    let replied = call.await;
    *slot = connection.filter(|_| matches!(replied, Some(Ok(_))));
    replied
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = State;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let limit = if request.entries.is_empty() { option.hard_ttl() } else { option.hard_ttl().max(FLUSH_MAX) };
        let (prev_log_id, last_log_id) = (request.prev_log_id, request.last_log_id());
        let call = |client: PeerClient| async move { client.append(context(), request.into()).await };
        let reply = self.call(RPCTypes::AppendEntries, &option, limit, call).await?;
        let misfit = || RPCError::Network(NetworkError::new(&AnyError::error("the reply does not fit the append")));
        reply.into_result(prev_log_id, last_log_id).ok_or_else(misfit)
    }

    fn stream_append<S>(
        &mut self,
        appends: S,
        option: RPCOption,
    ) -> BoxFuture<'_, Result<Replies<'_>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if !self.carries_heartbeats {
            let appends = self.space_out(appends);
            return stream_append_sequential(self, appends, option);
        }
        if self.links.is_voter(self.target) || self.recipient.admit_heartbeat(self.env.clock.now()) {
            return stream_append_sequential(self, appends.boxed(), option);
        }
        // Without a reply, openraft records nothing about the member. The plain log levels hide its warning.
        Box::pin(async { Ok(stream::empty().boxed()) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let call = |client: PeerClient| async move { client.vote(context(), request.into()).await };
        self.call(RPCTypes::Vote, &option, option.hard_ttl(), call).await.map(Into::into)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let call = |client: PeerClient| async move { client.pre_vote(context(), request.into()).await };
        self.call(RPCTypes::Vote, &option, option.hard_ttl(), call).await.map(Into::into)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let call = |client: PeerClient| async move { client.transfer(context(), request.into()).await };
        let reply = self.call(RPCTypes::TransferLeader, &option, option.hard_ttl(), call).await?;
        Ok(reply.map_err(Into::into))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let work = async {
            let stream = self
                .links
                .dial(self.target, Port::Data, Some(&self.node))
                .await
                .map_err(|e| StreamingError::Unreachable(Unreachable::new(&e)))?;
            snapshot::send(&self.env, stream, vote, snapshot, option.soft_ttl())
                .await
                .map(|reply| SnapshotResponse::new(reply.vote))
                .map_err(|e| StreamingError::Network(NetworkError::new(&AnyError::error(e))))
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = work => sent,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::{pending, ready};

    use super::*;

    fn is_kept(is_new: bool, call: impl Future<Output = Option<Result<(), ()>>>) -> bool {
        let mut slot = Some("connection");
        let _ = lend(&mut slot, is_new, call).now_or_never();
        slot.is_some()
    }

    #[test]
    fn silent_connection_is_closed_even_if_raft_cancels_the_call() {
        assert!(!is_kept(false, pending()));
        assert!(is_kept(true, pending()));
        for is_new in [false, true] {
            let kept = [Some(Ok(())), Some(Err(())), None].map(|reply| is_kept(is_new, ready(reply)));
            assert_eq!(kept, [true, false, false]);
        }
    }
}
