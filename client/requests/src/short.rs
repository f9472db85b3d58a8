//! The short requests, one method each. Each is retried until it gets a reply or the client's time-out expires.

use std::time::Duration;

use cairn_client_protocol::api::short::{
    CheckHealth, CheckRemoval, CheckStop, CountSkipped, EndRecovery, Greet, ListNodes, ListPeers, ListRepairs,
    RemoveIfNewest, SetDrain, ShowDrain, ShowGlobal, ShowRecovery, ShowSegment, ShowStatus,
};
use cairn_client_protocol::api::upgrade::{Admitted, CallBack, FinishUpgrade, Join, ShowLevel, ShowUpgrade, Upgrade};
use cairn_client_protocol::api::{
    ClusterStatus, Drain, Error, GlobalOverview, GlobalStatus, Health, HealthReport, Hello, Joined, ListRequest,
    NodeInfo, PAGE_MAX, PeerInfo, PinRequest, Progress, Recovery, ReleaseRequest, Removal, RemoveNodeRequest,
    RemoveRequest, RenewRequest, Repairs, RestoreRequest, SegmentDetail, SegmentSummary, UnpinRequest,
};
use cairn_store::access::NodeKeys;
use cairn_store::digest::Digest;
use cairn_store::id::{Incarnation, NodeId, RequestId};
use cairn_store::level::Level;
use cairn_store::meta::RestoreStep;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Profile};
use cairn_store::segment::{Epoch, Version};
use tokio::time::{Instant, sleep};

use crate::connection::retry::PAUSE_MIN;
use crate::connection::{Client, is_unknown_request};

/// Minimum time-out of a health request. The node first waits for a quorum.
const HEALTH_MIN: Duration = Duration::from_secs(4);

/// Longest time by which the request for the cluster's level delays other work.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Returns the identity of the node that replies.
    pub async fn hello(&self) -> Result<Hello, Error> {
        self.send(&Greet {}).await
    }

    /// Returns one page of segments.
    pub async fn list(&self, request: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        self.send(&request).await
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
        self.send(&ShowSegment { name: name.clone(), wait: self.wait(), may_lag: false, must_be_newest: false }).await
    }

    /// Works like [`Client::show`] for a caller that acts on the head. Fails if the head may lack a returned fsync.
    #[doc(hidden)]
    pub async fn show_newest(&self, name: &Name) -> Result<SegmentDetail, Error> {
        self.send(&ShowSegment { name: name.clone(), wait: self.wait(), may_lag: false, must_be_newest: true }).await
    }

    /// Works like [`Client::show`] for a caller that polls. The head may lack the last second of a commit log.
    #[doc(hidden)]
    pub async fn show_lagging(&self, name: &Name) -> Result<SegmentDetail, Error> {
        self.send(&ShowSegment { name: name.clone(), wait: self.wait(), may_lag: true, must_be_newest: false }).await
    }

    /// Removes a segment or one of its versions.
    pub async fn remove(&self, request: RequestId, name: &Name, version: Option<Version>) -> Result<(), Error> {
        let wait = self.wait_in_all();
        self.send(&RemoveRequest { request, wait, name: name.clone(), version, dry_run: false }).await
    }

    /// Removes a segment if its newest version has this digest.
    pub async fn remove_if_newest(&self, request: RequestId, name: &Name, digest: Digest) -> Result<(), Error> {
        self.send(&RemoveIfNewest { request, name: name.clone(), digest, wait: self.wait_in_all() }).await
    }

    /// Checks whether [`Client::remove`] would be refused now. Removes nothing.
    pub async fn check_remove(&self, name: &Name, version: Option<Version>) -> Result<(), Error> {
        let (request, wait) = (self.new_request(), self.wait());
        self.send(&RemoveRequest { request, wait, name: name.clone(), version, dry_run: true }).await
    }

    /// Pins a version, which exempts it from retention.
    pub async fn pin(&self, request: RequestId, name: &Name, version: Version) -> Result<(), Error> {
        self.send(&PinRequest { request, wait: self.wait_in_all(), name: name.clone(), version }).await
    }

    /// Unpins one version or all versions of a segment. Versions that only a pin retained are removed immediately.
    pub async fn unpin(&self, request: RequestId, name: &Name, version: Option<Version>) -> Result<(), Error> {
        self.send(&UnpinRequest { request, wait: self.wait_in_all(), name: name.clone(), version }).await
    }

    /// Renews the owner's lease and returns its duration. Each renewal needs a new request id. The holder must count
    /// the duration from before this call, and stop its work before the lease expires.
    pub async fn renew(&self, request: RequestId, name: &Name, epoch: Epoch) -> Result<Duration, Error> {
        self.send(&RenewRequest { request, wait: self.wait_in_all(), name: name.clone(), epoch }).await
    }

    /// Releases ownership of a segment.
    pub async fn release(&self, request: RequestId, name: &Name, epoch: Epoch) -> Result<(), Error> {
        self.send(&ReleaseRequest { request, wait: self.wait_in_all(), name: name.clone(), epoch }).await
    }

    /// Returns the members of the cluster.
    pub async fn nodes(&self) -> Result<Vec<NodeInfo>, Error> {
        self.send(&ListNodes { wait: self.wait() }).await
    }

    /// Returns a summary of the cluster.
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        self.send(&ShowStatus { wait: self.wait() }).await
    }

    /// Returns the repairs that are in progress or pending.
    pub async fn repairs(&self) -> Result<Repairs, Error> {
        self.send(&ListRepairs { wait: self.wait() }).await
    }

    /// Returns the reasons why the cluster is unhealthy, according to the node that replies.
    pub async fn health(&self) -> Result<Health, Error> {
        Ok(Health { reasons: self.health_report().await?.reasons })
    }

    /// Works like [`Client::health`], and also returns the warnings.
    #[doc(hidden)]
    pub async fn health_report(&self) -> Result<HealthReport, Error> {
        self.send_within(self.share().max(HEALTH_MIN).min(self.timeout()), &CheckHealth {}).await
    }

    /// Returns the members and whether the node that replies can reach each of them.
    pub async fn peers(&self) -> Result<Vec<PeerInfo>, Error> {
        self.send(&ListPeers { wait: self.wait() }).await
    }

    /// Returns the reason why the cluster cannot connect to a node that is about to join. Releases before 0.3.0 do not
    /// try, and report none.
    #[doc(hidden)]
    pub async fn call_back(&self, request: &CallBack) -> Result<Option<String>, Error> {
        self.send(request).await.or_else(|error| if is_unknown_request(&error) { Ok(None) } else { Err(error) })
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
        self.send(&Join::new(incarnation, profile, keys, self.wait_in_all())).await
    }

    /// Returns the progress of a cluster upgrade.
    pub async fn upgrade(&self) -> Result<Upgrade, Error> {
        self.send(&ShowUpgrade::new(self.wait())).await
    }

    /// Returns whether the cluster is known to store patches and images.
    #[doc(hidden)]
    pub async fn takes_patches(&self) -> bool {
        // A node of an earlier release does not know the request.
        self.send(&ShowLevel {}).await.is_ok_and(|level| level >= Level::PATCHES)
    }

    /// Returns the cluster's level if an unfinished upgrade keeps it below `needed`, and the node says so quickly.
    pub async fn level_below(&self, needed: Level) -> Option<Level> {
        let asked = async { self.session(LEVEL_TIMEOUT).await.ok()?.level(needed, LEVEL_TIMEOUT).await };
        tokio::time::timeout(LEVEL_TIMEOUT, asked).await.ok()?.filter(|level| *level < needed)
    }

    /// Finishes an upgrade now. Afterwards no node can be downgraded.
    pub async fn finish_upgrade(&self) -> Result<Upgrade, Error> {
        self.send(&FinishUpgrade::new(self.wait_in_all())).await
    }

    /// Starts or stops draining a node.
    pub async fn drain(&self, node: &NodeName, draining: bool) -> Result<(), Error> {
        self.send(&SetDrain { node: node.clone(), draining, wait: self.wait_in_all() }).await
    }

    /// Returns the progress of a drain. With `foretell`, returns the work that a drain would involve if it started
    /// now.
    pub async fn drained(&self, node: &NodeName, foretell: bool) -> Result<Drain, Error> {
        self.send(&ShowDrain { node: node.clone(), foretell, wait: self.wait() }).await
    }

    /// Returns the effects that [`Client::remove_node`] would have. Changes nothing.
    pub async fn check_remove_node(&self, node: &NodeName, force: bool) -> Result<Removal, Error> {
        self.send(&CheckRemoval { node: node.clone(), force, wait: self.wait() }).await
    }

    /// Removes a node from the cluster, by the id that [`Client::check_remove_node`] returns. Waits for as long as
    /// the removal makes progress.
    pub async fn remove_node(&self, node: NodeId, force: bool) -> Result<(), Error> {
        let mut request = RemoveNodeRequest { node, force, begun: false, wait: self.wait() };
        let mut left = u64::MAX;
        let mut last_progress = Instant::now();
        loop {
            let progress =
                self.send(&request).await.map_err(|error| if request.begun { error.unknown() } else { error })?;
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
        self.send(&RestoreRequest { step, wait: self.wait_in_all() }).await
    }

    /// Returns the origin of a recovered cluster and the versions that are still missing. `None` if the cluster was
    /// created empty.
    pub async fn recovery(&self) -> Result<Option<Recovery>, Error> {
        self.send(&ShowRecovery { wait: self.wait() }).await
    }

    /// Returns the status of global storage: the nodes that can reach it, its contents and pending uploads.
    pub async fn global(&self) -> Result<GlobalStatus, Error> {
        Ok(self.global_overview().await?.status)
    }

    /// Works like [`Client::global`], and also returns how far global storage is behind.
    #[doc(hidden)]
    pub async fn global_overview(&self) -> Result<GlobalOverview, Error> {
        self.send(&ShowGlobal { wait: self.wait() }).await
    }

    /// Returns the number of damaged versions that the node has left out of its last backup of global storage.
    pub async fn skipped_versions(&self) -> Result<u64, Error> {
        self.send(&CountSkipped {}).await
    }

    /// Ends the recovery, so that nodes resume deleting and repairing copies.
    pub async fn resume(&self) -> Result<(), Error> {
        self.send(&EndRecovery { wait: self.wait_in_all() }).await
    }

    /// Returns the reasons not to stop a node now. It is safe to stop if there are none.
    pub async fn check_stop(&self, node: &NodeName) -> Result<Health, Error> {
        self.send(&CheckStop { node: node.clone(), wait: self.wait() }).await
    }
}
