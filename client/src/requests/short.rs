//! The short requests, one method each. Each is retried until it gets a reply or the client's time-out expires.

use std::time::Duration;

use cairn_store::access::NodeKeys;
use cairn_store::id::{Incarnation, NodeId, RequestId};
use cairn_store::meta::RestoreStep;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Profile};
use cairn_store::segment::{Epoch, Version};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::time::{Instant, sleep};

use crate::connection::dial::{Client, Session};
use crate::connection::json_calls::Answer;
use crate::connection::poll::ANSWER_MAX;
use crate::connection::retry::{Failure, PAUSE_MIN, Retry};
use crate::protocol::api::json::{Admitted, Join};
use crate::protocol::api::{
    CairnClient, ClusterStatus, Code, Drain, Error, GlobalStatus, HEALTH_DENIED, Health, Hello, JoinRequest, Joined,
    ListRequest, NodeInfo, PAGE_MAX, PeerInfo, PinRequest, Progress, Recovery, ReleaseRequest, Removal,
    RemoveNodeRequest, RemoveRequest, RenewRequest, Repairs, RestoreRequest, SegmentDetail, SegmentSummary,
    UnpinRequest,
};
use crate::protocol::request_id;

/// Minimum time-out of a health request. The node first waits for a quorum.
const HEALTH_MIN: Duration = Duration::from_secs(4);

impl Client {
    /// Like [`Client::call`], but passes a clone of `request` to each attempt.
    async fn send<R: Clone, T, F>(
        &self,
        mutating: bool,
        request: R,
        ask: impl Fn(CairnClient, Context, R) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Result<T, Error>, RpcError>>,
    {
        self.call(mutating, |rpc, context| ask(rpc, context, request.clone())).await
    }

    /// Returns the identity of the node that replies.
    pub async fn hello(&self) -> Result<Hello, Error> {
        self.call(false, |client, context| async move { client.hello(context).await.map(Ok) }).await
    }

    /// Returns one page of segments.
    pub async fn list(&self, request: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        self.send(false, request, |rpc, context, request| async move { rpc.list(context, request).await }).await
    }

    /// Returns all segments whose names start with `prefix`, ordered by name. Fetches them page by page.
    pub async fn list_all(&self, prefix: &str, owner: Option<NodeName>) -> Result<Vec<SegmentSummary>, Error> {
        let mut all: Vec<SegmentSummary> = Vec::new();
        loop {
            let after = all.last().map(|s| s.name.clone());
            let request = ListRequest {
                prefix: prefix.into(),
                owner: owner.clone(),
                after: after.clone(),
                limit: PAGE_MAX,
                wait: self.wait(),
            };
            let page = self.list(request).await?;
            let more = page.len() >= PAGE_MAX as usize;
            all.extend(page);
            // Avoid an endless loop if a node keeps returning the same page.
            if !more || all.last().map(|s| &s.name) <= after.as_ref() {
                return Ok(all);
            }
        }
    }

    /// Returns the details of one segment.
    pub async fn show(&self, name: &Name) -> Result<SegmentDetail, Error> {
        let (name, wait) = (name.clone(), self.wait());
        self.send(false, name, |rpc, context, name| async move { rpc.show(context, name, wait).await }).await
    }

    /// Removes a segment or one of its versions.
    pub async fn remove(&self, request: RequestId, name: &Name, version: Option<Version>) -> Result<(), Error> {
        let wait = self.wait_in_all();
        self.send_removal(RemoveRequest { request, wait, name: name.clone(), version, dry_run: false }).await
    }

    /// Checks whether [`Client::remove`] would be refused now. Removes nothing.
    pub async fn check_remove(&self, name: &Name, version: Option<Version>) -> Result<(), Error> {
        let (request, wait) = (request_id::new_id(), self.wait());
        self.send_removal(RemoveRequest { request, wait, name: name.clone(), version, dry_run: true }).await
    }

    async fn send_removal(&self, request: RemoveRequest) -> Result<(), Error> {
        let changes = !request.dry_run;
        self.send(changes, request, |rpc, context, request| async move { rpc.remove(context, request).await }).await
    }

    /// Pins a version, which exempts it from retention.
    pub async fn pin(&self, request: RequestId, name: &Name, version: Version) -> Result<(), Error> {
        let request = PinRequest { request, wait: self.wait_in_all(), name: name.clone(), version };
        self.send(true, request, |rpc, context, request| async move { rpc.pin(context, request).await }).await
    }

    /// Unpins one version or all versions of a segment. Versions that only a pin retained are removed immediately.
    pub async fn unpin(&self, request: RequestId, name: &Name, version: Option<Version>) -> Result<(), Error> {
        let request = UnpinRequest { request, wait: self.wait_in_all(), name: name.clone(), version };
        self.send(true, request, |rpc, context, request| async move { rpc.unpin(context, request).await }).await
    }

    /// Returns the identity of the node at the other end of this connection.
    pub(crate) async fn greet(&self, session: &Session, retry: &Retry) -> Result<Hello, Failure> {
        let hello = self
            .ask(session, ANSWER_MAX.min(retry.left()), |client, context| async move {
                client.hello(context).await.map(Ok)
            })
            .await;
        // The actual request has not been sent yet.
        hello.map_err(|failure| Failure { sent: false, ..failure })
    }

    /// Renews the owner's lease and returns its duration. Each renewal needs a new request id. The holder must count
    /// the duration from before this call, and stop its work before the lease expires.
    pub async fn renew(&self, request: RequestId, name: &Name, epoch: Epoch) -> Result<Duration, Error> {
        let request = RenewRequest { request, wait: self.wait_in_all(), name: name.clone(), epoch };
        self.send(true, request, |rpc, context, request| async move { rpc.renew(context, request).await }).await
    }

    /// Releases ownership of a segment.
    pub async fn release(&self, request: RequestId, name: &Name, epoch: Epoch) -> Result<(), Error> {
        let request = ReleaseRequest { request, wait: self.wait_in_all(), name: name.clone(), epoch };
        self.send(true, request, |rpc, context, request| async move { rpc.release(context, request).await }).await
    }

    /// Returns the members of the cluster.
    pub async fn nodes(&self) -> Result<Vec<NodeInfo>, Error> {
        let wait = self.wait();
        self.call(false, |client, context| async move { client.nodes(context, wait).await }).await
    }

    /// Returns a summary of the cluster.
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        let wait = self.wait();
        self.call(false, |client, context| async move { client.status(context, wait).await }).await
    }

    /// Returns the repairs that are in progress or pending.
    pub async fn repairs(&self) -> Result<Repairs, Error> {
        let wait = self.wait();
        self.call(false, |client, context| async move { client.repairs(context, wait).await }).await
    }

    /// Returns the reasons why the cluster is unhealthy, according to the node that replies.
    pub async fn health(&self) -> Result<Health, Error> {
        let limit = self.share().max(HEALTH_MIN).min(self.timeout());
        let asked = |client: CairnClient, context| async move { client.health(context).await.map(Ok) };
        let health = self.call_within(limit, false, asked).await?;
        match health.reasons.first().and_then(|reason| reason.strip_prefix(HEALTH_DENIED)) {
            Some(why) => Err(Error::new(Code::Denied, why).hint("use a key that was created with --may monitor")),
            None => Ok(health),
        }
    }

    /// Returns the members and whether the node that replies can reach each of them.
    pub async fn peers(&self) -> Result<Vec<PeerInfo>, Error> {
        let wait = self.wait();
        self.call(false, |client, context| async move { client.peers(context, wait).await.map(Ok) }).await
    }

    /// Adds a node to an open cluster. Idempotent for the same incarnation.
    pub async fn join(&self, incarnation: Incarnation, profile: Profile) -> Result<Joined, Error> {
        Ok(self.join_with(incarnation, profile, None).await?.joined)
    }

    /// Works like [`Client::join`], and registers the node's keys, which a closed cluster requires.
    pub async fn join_with(
        &self,
        incarnation: Incarnation,
        profile: Profile,
        keys: Option<NodeKeys>,
    ) -> Result<Admitted, Error> {
        let wait = self.wait_in_all();
        let request = Join::new(incarnation, profile.clone(), keys, wait);
        if let Answer::Reply(admitted) = self.call_json(true, &request).await? {
            return Ok(admitted);
        }
        let request = JoinRequest { incarnation, profile, wait };
        let joined =
            self.send(true, request, |rpc, context, request| async move { rpc.join(context, request).await });
        Ok(Admitted::open(joined.await?))
    }

    /// Starts or stops draining a node.
    pub async fn drain(&self, node: &NodeName, draining: bool) -> Result<(), Error> {
        let (node, wait) = (node.clone(), self.wait_in_all());
        self.send(true, node, |rpc, context, node| async move { rpc.drain(context, node, draining, wait).await })
            .await
    }

    /// Returns the progress of a drain. With `foretell`, returns the work that a drain would involve if it started
    /// now.
    pub async fn drained(&self, node: &NodeName, foretell: bool) -> Result<Drain, Error> {
        let (node, wait) = (node.clone(), self.wait());
        self.send(false, node, |rpc, context, node| async move { rpc.drained(context, node, foretell, wait).await })
            .await
    }

    /// Returns the effects that [`Client::remove_node`] would have. Changes nothing.
    pub async fn check_remove_node(&self, node: &NodeName, force: bool) -> Result<Removal, Error> {
        let (node, wait) = (node.clone(), self.wait());
        self.send(false, node, |rpc, context, node| async move { rpc.removal(context, node, force, wait).await })
            .await
    }

    /// Removes a node from the cluster, by the id that [`Client::check_remove_node`] returns. Waits for as long as
    /// the removal makes progress.
    pub async fn remove_node(&self, node: NodeId, force: bool) -> Result<(), Error> {
        let mut request = RemoveNodeRequest { node, force, begun: false, wait: self.wait() };
        let mut left = u64::MAX;
        let mut last_progress = Instant::now();
        loop {
            let ask = |rpc: CairnClient, context, request| async move { rpc.remove_node(context, request).await };
            let asked = self.send(true, request.clone(), ask);
            let progress = asked.await.map_err(|error| if request.begun { error.unknown() } else { error })?;
            request.begun = true;
            match progress {
                Progress::Done(()) => return Ok(()),
                Progress::Running { total, .. } if total < left => (left, last_progress) = (total, Instant::now()),
                Progress::Running { .. } if last_progress.elapsed() < self.timeout() => sleep(PAUSE_MIN).await,
                Progress::Running { .. } => {
                    let message = "the removal of the node is making no progress";
                    return Err(Error::unavailable(message)
                        .unknown()
                        .hint("repeat the request to continue the removal"));
                }
            }
        }
    }

    /// Applies one step of restoring another cluster's metadata.
    pub async fn restore_step(&self, step: RestoreStep) -> Result<(), Error> {
        let request = RestoreRequest { step, wait: self.wait_in_all() };
        self.send(true, request, |rpc, context, request| async move { rpc.restore(context, request).await }).await
    }

    /// Returns the origin of a recovered cluster and the versions that are still missing. `None` if the cluster was
    /// created empty.
    pub async fn recovery(&self) -> Result<Option<Recovery>, Error> {
        let wait = self.wait();
        self.call(false, |client, context| async move { client.recovery(context, wait).await }).await
    }

    /// Returns the status of global storage: the nodes that can reach it, its contents and pending uploads.
    pub async fn global(&self) -> Result<GlobalStatus, Error> {
        let wait = self.wait();
        self.call(false, |client, context| async move { client.global(context, wait).await }).await
    }

    /// Ends the recovery, so that nodes resume deleting and repairing copies.
    pub async fn resume(&self) -> Result<(), Error> {
        let wait = self.wait_in_all();
        self.call(true, |client, context| async move { client.resume(context, wait).await }).await
    }

    /// Returns the reasons not to stop a node now. It is safe to stop if there are none.
    pub async fn check_stop(&self, node: &NodeName) -> Result<Health, Error> {
        let (node, wait) = (node.clone(), self.wait());
        self.send(false, node, |rpc, context, node| async move { rpc.check_stop(context, node, wait).await }).await
    }
}
