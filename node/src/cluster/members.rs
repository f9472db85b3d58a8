//! Requests to other members: tasks, free space, and the releases that they run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::upgrade::{Program, Upgrade};
use cairn_client_protocol::api::{Error, Hello, POLL, Progress};
use cairn_client_protocol::backoff::Backoff;
use cairn_store::id::{CopyId, NodeId, RequestId};
use cairn_store::level::Level;
use cairn_store::meta::{Command, State};
use cairn_store::node::Member;
use futures::future::join_all;
use futures::{StreamExt, stream};

use super::Cluster;
use super::links::AskError;
use crate::raft::rpc::{self, RemoteTask, Report};

/// Time-out for a member's reply. The client waits for all members.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time-out for the reply of a member that is marked down. Most of those never reply.
const DOWN_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of members that are queried concurrently.
const CONCURRENT_REQUESTS: usize = 64;
/// Time-out for a member's reply about its free space.
const ROOM_REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time beyond the idle time-out for which a task may make no progress, while it looks up a version and its sources.
const STALL_MARGIN: Duration = Duration::from_secs(30);
/// Number of consecutive unanswered requests after which a task fails.
const TRIES: u32 = 3;
/// Delay before an unanswered request for a task is retried.
const POLL_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(1));

impl Cluster {
    /// Runs a task on another member and waits for the result.
    ///
    /// # Errors
    /// See [`Cluster::await_task`].
    pub async fn delegate(&self, member: NodeId, task: RemoteTask) -> Result<Report, Error> {
        let poll = |id| {
            let ask = move |peer: rpc::PeerClient| async move { peer.errand(rpc::context(), id, task).await };
            self.links.ask(member, POLL + self.limits.handshake, ask)
        };
        self.await_task(member, poll).await
    }

    /// Starts a task on `member` with `poll`, and polls it for as long as it makes progress.
    ///
    /// # Errors
    /// The task failed, the member does not reply, or the task makes no progress.
    pub async fn await_task<F>(&self, member: NodeId, poll: impl Fn(RequestId) -> F) -> Result<Report, Error>
    where
        F: Future<Output = Result<Result<Progress<Report>, Error>, AskError>>,
    {
        let id = RequestId(self.env.uuid());
        let (mut steps, mut moved) = (0, self.env.clock.now());
        let mut tries = 0;
        let mut backoff = POLL_BACKOFF;
        loop {
            let answer = poll(id).await;
            let now = self.env.clock.now();
            match answer {
                Ok(Ok(Progress::Done(report))) => return Ok(report),
                Ok(Ok(Progress::Running { steps: seen, .. })) => {
                    if seen != steps {
                        (steps, moved) = (seen, now);
                    } else if now.saturating_sub(moved) > self.limits.idle + STALL_MARGIN {
                        return Err(Error::unavailable(format!(
                            "node {} is making no progress on this request",
                            self.name_of(member)
                        )));
                    }
                    tries = 0;
                }
                Ok(Err(error)) => return Err(error),
                Err(error) => {
                    tries += 1;
                    if tries >= TRIES || self.stop.is_set() {
                        let name = self.name_of(member);
                        return Err(Error::unavailable(format!("node {name} did not reply: {error}")));
                    }
                    self.env.clock.sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Asks a holder to verify its copy, without waiting for the result.
    pub fn request_verification(self: &Arc<Self>, holder: NodeId, copy: CopyId) {
        let cluster = self.clone();
        self.env.spawn(async move {
            let ask = |peer: rpc::PeerClient| async move { peer.suspect(rpc::context(), copy).await };
            // If this request is lost, the holder gets another chance to notice when it next serves the copy.
            let _ = cluster.links.ask(holder, cluster.limits.idle, ask).await;
        });
    }

    /// Asks each of `nodes` whether its disk is above its reserve. Nodes that do not reply are omitted.
    pub async fn with_room(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, bool> {
        let asked = nodes.map(|node| async move {
            if node == self.me() {
                return Some((node, self.space.has_room_now(&self.env).await));
            }
            let ask = |peer: rpc::PeerClient| async move { peer.has_room(rpc::context()).await };
            self.links.ask(node, ROOM_REPLY_TIMEOUT, ask).await.ok().map(|room| (node, room))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Asks every other member which program it runs. The cluster may still have this node's previous address.
    pub async fn upgrade(&self, state: &State) -> Upgrade {
        let others: Vec<_> = members(state).into_iter().filter(|member| member.id != self.me()).collect();
        let answers = self.hellos(others, REPLY_TIMEOUT).await.into_iter().flatten();
        let mut versions: BTreeMap<_, _> = answers.map(|hello| (hello.id, hello.version)).collect();
        versions.insert(self.me(), self.links.version().into());
        let program = |member: &Arc<Member>| Program::new(member.profile.name.clone(), versions.remove(&member.id));
        Upgrade::new(state.level, state.members.values().map(program).collect())
    }

    /// Returns each member's `Hello`, in the order given. `None` if the member did not reply within `limit`.
    pub async fn hellos(&self, members: Vec<Arc<Member>>, limit: Duration) -> Vec<Option<Hello>> {
        let ask = |member: Arc<Member>| {
            let (env, links) = (self.env.clone(), self.links.clone());
            async move {
                let hello = env.timeout(limit, links.hello(&member.profile.rpc)).await.flatten();
                hello.filter(|hello| hello.incarnation == member.incarnation)
            }
        };
        let asked: Vec<_> = members.into_iter().map(ask).collect();
        stream::iter(asked).buffered(CONCURRENT_REQUESTS).collect().await
    }

    /// Returns the members that are down because their programs are too old for the cluster, with the reason.
    pub async fn too_old(&self, state: &State) -> BTreeMap<NodeId, String> {
        let (level, release) = (state.level, state.level.release());
        let down: Vec<_> = members(state).into_iter().filter(|member| !member.up && level > Level::FIRST).collect();
        let answers = self.hellos(down.clone(), DOWN_REPLY_TIMEOUT).await;
        let reason = |(member, hello): (Arc<Member>, Option<Hello>)| {
            let version = hello?.version;
            let is_old = Level::of_program(&version) < level;
            is_old
                .then(|| (member.id, format!("it runs cairnd {version}, and this cluster needs {release} or newer")))
        };
        down.into_iter().zip(answers).filter_map(reason).collect()
    }
}

/// Returns the members of a cluster, in the order of their ids.
pub fn members(state: &State) -> Vec<Arc<Member>> {
    state.members.values().cloned().collect()
}

/// Returns the command that raises the cluster's level, valid only for the members in `state`.
pub fn raise(state: &State) -> Command {
    let members = state.members.values().map(|member| (member.id, member.incarnation));
    Command::Raise { level: Level::NEWEST, members: members.collect() }
}
