//! Proposals to the leader, and linearizable reads.
//!
//! Both work on any node: they find the leader and retry until their deadline. Retries are necessary because a new
//! leader replies that there is no leader until a quorum has acknowledged it. A command may be sent twice, which the
//! state machine makes harmless (R6).

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bincode::Options;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_store::access::{Denial, Who};
use cairn_store::digest::Digest;
use cairn_store::id::{NodeId, SegmentId};
use cairn_store::level::Level;
use cairn_store::meta::{Command, Rejection, Reply, footprint};
use cairn_store::record::bincode_options;
use cairn_store::segment::{Receipt, Version};
use openraft::async_runtime::WatchReceiver;
use openraft::error::{LinearizableReadError, RaftError};
use openraft::type_config::alias::{InstantOf, SerdeInstantOf};
use openraft::{Instant, ReadPolicy};
use tarpc::client::RpcError;

use super::Cluster;
use super::contact::ADVICE;
use super::links::AskError;
use super::reads::Next;
use crate::raft::rpc::{Decided, NotNow, PeerClient, context};
use crate::raft::types::LogId;
use crate::raft::{Types, View};

/// Mean delay before a retry. Most retries add jitter.
const RETRY_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(60));
/// Time-out of one attempt, after which the leader is looked up again.
const TRY_MAX: Duration = Duration::from_secs(5);

/// Time without a leader after which other members are asked for one. An election takes less.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// Time that a leader with a full disk gets to hand over before the proposal fails.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);

/// Time-out for confirming a copy.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum encoded size of a command, in bytes. Every member keeps it in its log and in memory.
const COMMAND_BYTES_MAX: u64 = 64 << 10;
/// Maximum encoded size of a command that restores segments, in bytes. It must fit a segment with the maximum number
/// of versions.
const READMIT_BYTES_MAX: u64 = 256 << 10;

impl Cluster {
    /// Proposes a command and waits for its reply, until `deadline` on the env's clock.
    ///
    /// # Errors
    /// `Unavailable`, with an unknown outcome if the command may have been appended. `Denied` if its caller has no
    /// right to it.
    pub async fn propose(&self, command: Command, deadline: Duration) -> Result<Reply, Error> {
        Ok(self.decide(command, deadline).await?.reply)
    }

    /// Proposes a command and also waits until this node has applied it, so that later requests to this node see it.
    ///
    /// # Errors
    /// See [`Cluster::propose`].
    pub async fn propose_and_see(&self, command: Command, deadline: Duration) -> Result<Reply, Error> {
        let Decided { reply, at } = self.decide(command, deadline).await?;
        // The command is committed even if this node does not apply it in time.
        let _ = self.applied(Some(at), deadline).await;
        Ok(reply)
    }

    /// Refuses a named key's new name from `limits.metadata` on. Existing names may grow by half of that limit, because
    /// a running application needs further versions for its pins, and while a node is down.
    fn check_metadata(&self, command: &Command) -> Result<(), Error> {
        let bytes = self.metadata_bytes.load(Ordering::Relaxed);
        let limit = self.limits.metadata;
        let (who, inner) = command.unwrapped();
        let ceiling = if matches!(inner, Command::Register { .. }) { limit } else { limit.saturating_add(limit / 2) };
        if bytes < ceiling || !matches!(who, Who::Key(_)) {
            return Ok(());
        }
        let state = self.now().state;
        let Some(added) = footprint::counted(&state, bytes) else { return Ok(()) };
        if added < ceiling || !footprint::enlarges(&state, command, self.env.clock.wall()) {
            return Ok(());
        }
        let message =
            format!("the cluster's metadata has grown by about {added} bytes, and limits.metadata is {limit}");
        Err(Error::new(Code::Durability, message)
            .hint("remove segments or versions, or raise limits.metadata on all nodes"))
    }

    /// Counts a command towards a caller's share of the table of replies, and fails if that share is used up. A
    /// proposal does this by itself if its command names the caller.
    pub(crate) fn charge(&self, who: Who, command: &Command) -> Result<(), Error> {
        let mut shares = self.reply_shares.lock().unwrap_or_else(PoisonError::into_inner);
        shares.admit(&self.view.borrow().state, who, command).map_err(|refusal| {
            Error::unavailable(refusal.to_string())
                .hint("send fewer requests: replies are kept for as long as their clients wait")
        })
    }

    /// Finds the leader and retries the command until it gets a reply.
    async fn decide(&self, command: Command, deadline: Duration) -> Result<Decided, Error> {
        let size = bincode_options().serialized_size(&command).unwrap_or(u64::MAX);
        let most = if matches!(
            command.unwrapped().1,
            Command::Readmit { .. } | Command::Refile { .. } | Command::Reattach { .. }
        ) {
            READMIT_BYTES_MAX
        } else {
            COMMAND_BYTES_MAX
        };
        if size > most {
            let message = format!("the request has {size} bytes, more than the limit of {most}");
            return Err(Error::new(Code::Invalid, message).hint("use fewer or shorter labels"));
        }
        self.check_metadata(&command)?;
        let (who, inner) = command.unwrapped();
        self.charge(who, inner)?;
        let known = self.links.level();
        let command = match command {
            // A cluster without keys checks no rights.
            Command::As { command, .. } if known < Level::KEYS => *command,
            command => command,
        };
        if command.level() > known {
            return Err(needs_upgrade(command.level()));
        }
        let (mut unsure, mut full_until, mut search) = (false, None, Search::begin(self));
        let mut backoff = RETRY_BACKOFF;
        loop {
            let left = deadline.saturating_sub(self.env.clock.now());
            let Some(leader) = search.next(self) else {
                self.pause_or_give_up(&mut backoff, deadline, "no leader is known", unsure).await?;
                continue;
            };
            let why = match self.propose_at(leader, command.clone(), left.min(TRY_MAX)).await {
                Ok(Decided { reply: Err(Rejection::Denied(denial)), .. }) => {
                    return Err(if unsure { denied(&denial).unknown() } else { denied(&denial) });
                }
                Ok(decided) => return Ok(decided),
                Err(NotNow::Full) => {
                    let now = self.env.clock.now();
                    let until = *full_until.get_or_insert(now + HANDOVER_TIMEOUT);
                    // The leader is reachable, so do not start asking other members.
                    search = Search::begin(self);
                    if now < until.min(deadline) && !self.stop.is_set() {
                        self.env.clock.sleep(backoff.next_delay()).await;
                        continue;
                    }
                    let error = Error::new(
                        Code::Unavailable,
                        "the leader's disk is nearly full: it accepts no new entries, and no voter with free space took over",
                    );
                    let error = error.hint("free space on the leader, or remove segments with `cairn rm`");
                    return Err(if unsure { error.unknown() } else { error });
                }
                Err(NotNow::NotLeader(other)) => {
                    search.redirect = other;
                    "the leader is changing"
                }
                Err(NotNow::Unsure) => {
                    unsure = true;
                    "no quorum replied in time"
                }
            };
            self.pause_or_give_up(&mut backoff, deadline, why, unsure).await?;
        }
    }

    /// Registers a new durable copy with the cluster. This is best effort: a time-out is only logged. A rejected copy
    /// is orphaned and later collected.
    ///
    /// # Errors
    /// The rejection. A receipt that expired in the meantime can be renewed.
    pub async fn confirm(
        &self,
        segment: SegmentId,
        version: Version,
        digest: Digest,
        receipt: Receipt,
    ) -> Result<(), Rejection> {
        let command = Command::Confirm { segment, version, digest, receipt };
        match self.propose(command, self.env.clock.now() + CONFIRM_TIMEOUT).await {
            Ok(Ok(_)) => {}
            Ok(Err(rejection)) => {
                tracing::info!(copy = %receipt.copy, %rejection, "the cluster rejected a new copy");
                return Err(rejection);
            }
            Err(error) => tracing::warn!(copy = %receipt.copy, %error, "cannot confirm a copy"),
        }
        Ok(())
    }

    /// Returns a view that includes everything committed before this call.
    pub async fn read(&self, deadline: Duration) -> Result<View, Error> {
        let mut backoff = RETRY_BACKOFF;
        loop {
            let index = self.read_index(deadline).await?;
            if let Some(view) = self.applied(index, deadline).await {
                return Ok(view);
            }
            self.pause_or_give_up(&mut backoff, deadline, "no leader with a quorum replied in time", false).await?;
        }
    }

    /// Returns the last entry committed before this call, as confirmed by a leader with a quorum.
    pub async fn read_index(&self, deadline: Duration) -> Result<Option<LogId>, Error> {
        let round = match self.env.timeout(deadline.saturating_sub(self.env.clock.now()), self.reads.join()).await {
            Some(Next::Known(index)) => return Ok(index),
            Some(Next::Ask(round)) => round,
            None => return Err(self.undecided("no leader with a quorum replied in time")),
        };
        let mut search = Search::begin(self);
        let mut backoff = RETRY_BACKOFF;
        loop {
            let left = deadline.saturating_sub(self.env.clock.now());
            if let Some(leader) = search.next(self) {
                match self.read_index_at(leader, left.min(TRY_MAX)).await {
                    Ok(index) => {
                        round.succeed(index);
                        return Ok(index);
                    }
                    Err(NotNow::NotLeader(other)) => search.redirect = other,
                    Err(_) => {}
                }
            }
            self.pause_or_give_up(&mut backoff, deadline, "no leader with a quorum replied in time", false).await?;
        }
    }

    /// Waits until this node has applied an entry. Returns `None` at the deadline.
    pub async fn applied(&self, index: Option<LogId>, deadline: Duration) -> Option<View> {
        let mut view = self.view.clone();
        let applied = view.wait_for(|view| view.applied >= index);
        let left = deadline.saturating_sub(self.env.clock.now());
        let view = self.env.timeout(left, applied).await?.ok()?;
        Some(view.clone())
    }

    /// Returns the leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.raft_metrics.borrow_watched().current_leader.map(NodeId)
    }

    /// Returns the current term if this node is the leader.
    pub fn leading(&self) -> Option<u64> {
        let metrics = self.raft_metrics.borrow_watched();
        (metrics.current_leader == Some(self.me().0)).then_some(metrics.current_term)
    }

    async fn propose_at(&self, leader: NodeId, command: Command, limit: Duration) -> Result<Decided, NotNow> {
        let sent = command.clone();
        let there = |peer: PeerClient| async move { peer.propose(context(), sent).await };
        self.here_or_there(leader, limit, || self.propose_here(command), there).await
    }

    async fn here_or_there<T, H, F>(
        &self,
        leader: NodeId,
        limit: Duration,
        here: impl FnOnce() -> H,
        there: impl FnOnce(PeerClient) -> F,
    ) -> Result<T, NotNow>
    where
        H: Future<Output = Result<T, NotNow>>,
        F: Future<Output = Result<Result<T, NotNow>, RpcError>>,
    {
        if leader == self.me() {
            return self.env.timeout(limit, here()).await.unwrap_or(Err(NotNow::Unsure));
        }
        let asked = tokio::select! {
            biased;
            asked = self.links.ask(leader, limit, there) => asked,
            // A machine that lost power never replies, so switch as soon as a new leader is known.
            () = self.succeeded(leader) => {
                self.links.forget(leader);
                return Err(NotNow::Unsure);
            }
        };
        match asked {
            Ok(answer) => answer,
            Err(AskError::Link(_)) => Err(NotNow::NotLeader(None)),
            Err(_) => Err(NotNow::Unsure),
        }
    }

    /// Waits until this node learns of a leader that is neither `leader` nor the one it knows now.
    async fn succeeded(&self, leader: NodeId) {
        let known = self.leader();
        let mut metrics = self.raft.server_metrics();
        let is_another = |now: Option<NodeId>| now.is_some() && now != Some(leader) && now != known;
        while !is_another(metrics.borrow_watched().current_leader.map(NodeId)) {
            if metrics.changed().await.is_err() {
                // The node is stopping, which cancels this call.
                std::future::pending::<()>().await;
            }
        }
    }

    async fn read_index_at(&self, leader: NodeId, limit: Duration) -> Result<Option<LogId>, NotNow> {
        let there = |peer: PeerClient| async move { peer.read_index(context()).await };
        self.here_or_there(leader, limit, || self.read_index_here(), there).await
    }

    /// Returns the entry that a linearizable read must wait for (ReadIndex), if this node is a leader with a quorum.
    pub async fn read_index_here(&self) -> Result<Option<LogId>, NotNow> {
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((index, _)) => Ok(Some(*index.log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(NotNow::NotLeader(to.leader_id.map(NodeId)))
            }
            Err(_) => Err(NotNow::Unsure),
        }
    }

    /// Returns the time since each member's last heartbeat reply, in milliseconds, if this node is the leader.
    pub fn heartbeat_ages(&self) -> Result<Vec<(NodeId, u64)>, NotNow> {
        let silent = self.silence().ok_or_else(|| NotNow::NotLeader(self.leader()))?;
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Ok(silent.into_iter().filter_map(|(node, span)| Some((node, millis(span?)))).collect())
    }

    /// Returns the time since each member's last heartbeat reply, if this node is the leader. A member that has never
    /// replied maps to `None`.
    pub fn silence(&self) -> Option<BTreeMap<NodeId, Option<Duration>>> {
        let metrics = self.raft_metrics.borrow_watched();
        let now = InstantOf::<Types>::now();
        let since = |at: &SerdeInstantOf<Types>| now.saturating_duration_since(**at);
        let heartbeat = metrics.heartbeat.as_ref()?;
        Some(heartbeat.iter().map(|(node, at)| (NodeId(*node), at.as_ref().map(since))).collect())
    }

    fn undecided(&self, why: &str) -> Error {
        match self.explain_no_quorum() {
            Some(cause) => Error::unavailable(format!("the cluster cannot decide: {why}; {cause}")).hint(ADVICE),
            None => Error::unavailable(format!("the cluster cannot decide: {why}"))
                .hint("see `cairn cluster health`; a majority of the voters must be up"),
        }
    }

    async fn pause_or_give_up(
        &self,
        backoff: &mut Backoff,
        deadline: Duration,
        why: &str,
        unsure: bool,
    ) -> Result<(), Error> {
        let now = self.env.clock.now();
        if self.stop.is_set() || now >= deadline {
            let error = self.undecided(why);
            return Err(if unsure { error.unknown() } else { error });
        }
        let mean = backoff.next_delay();
        let drawn = mean / 2 + mean.mul_f64(self.env.rng.next() as f64 / u64::MAX as f64);
        self.env.clock.sleep(drawn.min(deadline.saturating_sub(now))).await;
        Ok(())
    }
}

/// Returns the error for a request that needs a higher level than the cluster has.
pub fn needs_upgrade(level: Level) -> Error {
    let message =
        format!("this request needs cairnd {} or newer on every node, and a finished upgrade", level.release());
    Error::new(Code::Conflict, message).hint("see `cairn cluster upgrade`")
}

/// Returns the error for a caller that may not make a request.
pub fn denied(denial: &Denial) -> Error {
    let hint = match denial {
        Denial::Used => "create another invitation with `cairn node invite`".into(),
        Denial::Expired(name) => format!("replace it with `cairn key renew {name} > FILE`"),
        Denial::Lacks { key: None, .. } => "run the command as root or as the node's user, over its TCP port".into(),
        Denial::Lacks { right, names: Some(_), .. } => {
            format!("use a key with --may {right} whose --on covers the name; see `cairn key ls`")
        }
        Denial::Lacks { right, .. } => format!("use a key that was created with --may {right}; see `cairn key ls`"),
        Denial::NoKey | Denial::Unknown | Denial::Removed(_) => {
            "on a node's machine, create a key with `cairn key new NAME > FILE`; then set CAIRN_KEY=FILE".into()
        }
    };
    Error::new(Code::Denied, denial.to_string()).hint(hint)
}

/// The search for the leader: chooses the node to try next.
struct Search {
    begun: Duration,
    /// The leader that the previous reply pointed to.
    redirect: Option<NodeId>,
    turns: u32,
}

impl Search {
    fn begin(cluster: &Cluster) -> Self {
        Self { begun: cluster.env.clock.now(), redirect: None, turns: 0 }
    }

    /// Returns the most recently reported leader. After `LOST_AFTER` without success, alternates between it and a
    /// random member, which can point to the leader. A node that restarted at a new address may have no other way to
    /// find the leader, because the leader cannot reach it.
    fn next(&mut self, cluster: &Cluster) -> Option<NodeId> {
        if self.redirect.is_some() {
            return self.redirect.take();
        }
        self.turns += 1;
        let known = cluster.leader();
        let lost = cluster.env.clock.now().saturating_sub(self.begun) >= LOST_AFTER;
        if !lost || (known.is_some() && self.turns.is_multiple_of(2)) {
            return known;
        }
        let view = cluster.view.borrow();
        let others: Vec<NodeId> = view.state.members.keys().copied().filter(|id| *id != cluster.me()).collect();
        let drawn = cluster.env.rng.next() % u64::try_from(others.len().max(1)).unwrap_or(1);
        others.get(usize::try_from(drawn).unwrap_or(0)).copied().or(known)
    }
}
