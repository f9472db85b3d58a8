//! The RPC service. A handler decodes a request, consults the planners, acts and encodes the reply.
//!
//! - [`save`], [`load`]: the two main operations;
//! - [`global`]: the status of global storage, for operators;
//! - [`names`]: claim, release, pin, remove;
//! - [`show`]: lists and describes segments;
//! - [`watch`]: reports changes to segments as they are committed;
//! - [`cluster`]: members and health;
//! - [`peers`]: which members this node can reach directly;
//! - [`drain`], [`removal`]: draining, removing or temporarily stopping a member;
//! - [`repairs`]: running, planned and stuck repairs;
//! - [`json`]: the requests added since 0.2.0;
//! - [`member`]: the requests of other members;
//! - [`upgrade`]: which releases the members run;
//! - [`recovery`]: restoring another cluster's metadata;
//! - [`step`]: commands that the cluster applies once per request;
//! - [`errors`]: translates rejections of the state machine into errors of the public API.

pub mod cluster;
pub mod drain;
pub mod errors;
pub mod global;
pub mod json;
pub mod load;
pub mod member;
pub mod names;
pub mod peers;
pub mod recovery;
pub mod removal;
pub mod repairs;
pub mod save;
pub mod show;
pub mod step;
pub mod upgrade;
pub mod watch;

use std::sync::Arc;
use std::time::Duration;

use cairn_client::api::json::CairnJson;
use cairn_client::api::{
    Cairn, ClaimRequest, Claimed, ClusterStatus, Drain, Error, GlobalStatus, Health, Hello, JoinRequest, Joined,
    ListRequest, LoadRequest, Loaded, NodeInfo, PeerInfo, PinRequest, Progress, Recovery, ReleaseRequest, Removal,
    RemoveNodeRequest, RemoveRequest, RenewRequest, Repairs, RestoreRequest, SaveRequest, Saved, SegmentDetail,
    SegmentSummary, UnpinRequest, WAIT_MAX, WatchRequest, Watched,
};
use cairn_client::codec;
use cairn_store::level::Level;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use futures::StreamExt;
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};

use crate::admit::Speaker;
use crate::core::Core;
use crate::env::Stream;
use crate::raft::rpc::Peer;
use json::JsonServer;
use member::PeerServer;

/// Idle time-out of a client connection. It is longer than any request may take.
const CLIENT_IDLE: Duration = Duration::from_secs(900);
/// Idle time-out of a member's connection, which may be unused for a long time and is reopened on demand.
const MEMBER_IDLE: Duration = Duration::from_secs(3600);
/// Time that a request waits for a permit to scan all segments.
const SCAN_PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The service of one node.
#[derive(Clone)]
pub struct Service {
    /// The node.
    pub core: Arc<Core>,
}

impl Service {
    /// Serves a connection after its handshake, until the peer closes it.
    pub async fn converse(self, stream: Box<dyn Stream>, speaker: Speaker) {
        // Three services share the port. The first frame has selected one of them.
        match speaker {
            Speaker::Client => {
                let channel = BaseChannel::with_defaults(codec::answering(stream));
                let requests = channel.max_concurrent_requests(self.core.limits.requests);
                self.run(CLIENT_IDLE, requests.execute(self.clone().serve())).await;
            }
            Speaker::Json => {
                let channel = BaseChannel::with_defaults(codec::json(stream));
                let requests = channel.max_concurrent_requests(self.core.limits.requests);
                self.run(CLIENT_IDLE, requests.execute(JsonServer(self.clone()).serve())).await;
            }
            Speaker::Node(_) => {
                let channel = BaseChannel::with_defaults(codec::answering(stream));
                let requests = channel.max_concurrent_requests(self.core.limits.requests);
                self.run(MEMBER_IDLE, requests.execute(PeerServer(self.clone()).serve())).await;
            }
        }
    }

    async fn run<F: Future<Output = ()> + Send + 'static>(
        &self,
        idle: Duration,
        requests: impl futures::Stream<Item = F>,
    ) {
        let mut requests = std::pin::pin!(requests);
        while let Some(Some(request)) = self.core.env.timeout(idle, requests.next()).await {
            self.core.env.spawn(request);
        }
    }

    /// Runs a scan of the segments on a blocking thread, under the limit on concurrent scans.
    async fn blocking<T: Send + 'static>(&self, scan: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let env = &self.core.env;
        let Some(Ok(permit)) =
            env.timeout(SCAN_PERMIT_TIMEOUT, self.core.requests.scanning.clone().acquire_owned()).await
        else {
            return Err(Error::unavailable("this node has reached its limit of concurrent segment scans"));
        };
        let scan = move || {
            // Hold the permit until the scan ends, even if the caller has stopped waiting.
            let _permit = permit;
            scan()
        };
        let scanned = env.blocking(scan).await;
        scanned.map_err(|e| Error::unavailable(format!("failed to scan the segments: {e}")))
    }

    /// Returns the deadline of a request that may wait for `wait`.
    fn deadline(&self, wait: Duration) -> Duration {
        self.core.env.clock.now() + wait.min(WAIT_MAX)
    }
}

impl Cairn for Service {
    async fn hello(self, _: Context) -> Hello {
        let core = &self.core;
        Hello {
            node: core.cluster.profile.name.clone(),
            id: core.me(),
            cluster: core.cluster.id(),
            incarnation: core.cluster.identity.incarnation,
            process: core.process,
            role: core.cluster.profile.role,
            spool: core.env.disk.spool(),
            data: core.cluster.profile.data.clone(),
            version: if core.supports < Level::NEWEST { core.supports.release() } else { env!("CARGO_PKG_VERSION") }
                .into(),
        }
    }

    async fn save(self, _: Context, request: SaveRequest) -> Result<Progress<Saved>, Error> {
        self.save_here(request).await
    }

    async fn load(self, _: Context, request: LoadRequest) -> Result<Progress<Loaded>, Error> {
        self.load_anywhere(request).await
    }

    async fn list(self, _: Context, request: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        self.list_segments(request).await
    }

    async fn show(self, _: Context, name: Name, wait: Duration) -> Result<SegmentDetail, Error> {
        self.show_segment(name, wait).await
    }

    async fn watch(self, _: Context, request: WatchRequest) -> Result<Watched, Error> {
        self.watch_segments(request).await
    }

    async fn remove(self, _: Context, request: RemoveRequest) -> Result<(), Error> {
        self.remove_segment(request).await
    }

    async fn claim(self, _: Context, request: ClaimRequest) -> Result<Claimed, Error> {
        self.claim_here(request).await
    }

    async fn renew(self, _: Context, request: RenewRequest) -> Result<Duration, Error> {
        self.renew_lease(request).await
    }

    async fn release(self, _: Context, request: ReleaseRequest) -> Result<(), Error> {
        self.release_segment(request).await
    }

    async fn nodes(self, _: Context, wait: Duration) -> Result<Vec<NodeInfo>, Error> {
        self.list_nodes(wait).await
    }

    async fn status(self, _: Context, wait: Duration) -> Result<ClusterStatus, Error> {
        self.cluster_status(wait).await
    }

    async fn health(self, _: Context) -> Health {
        self.cluster_health().await
    }

    async fn join(self, _: Context, request: JoinRequest) -> Result<Joined, Error> {
        let JoinRequest { incarnation, profile, wait } = request;
        self.join_node(incarnation, profile, Level::FIRST, wait).await
    }

    async fn drain(self, _: Context, node: NodeName, draining: bool, wait: Duration) -> Result<(), Error> {
        self.drain_node(node, draining, wait).await
    }

    async fn pin(self, _: Context, request: PinRequest) -> Result<(), Error> {
        self.pin_version(request).await
    }

    async fn unpin(self, _: Context, request: UnpinRequest) -> Result<(), Error> {
        self.unpin_versions(request).await
    }

    async fn peers(self, _: Context, wait: Duration) -> Vec<PeerInfo> {
        self.reach_peers(wait).await
    }

    async fn repairs(self, _: Context, wait: Duration) -> Result<Repairs, Error> {
        self.list_repairs(wait).await
    }

    async fn drained(self, _: Context, node: NodeName, foretell: bool, wait: Duration) -> Result<Drain, Error> {
        self.drain_progress(node, foretell, wait).await
    }

    async fn removal(self, _: Context, node: NodeName, force: bool, wait: Duration) -> Result<Removal, Error> {
        self.foretell_removal(node, force, wait).await
    }

    async fn remove_node(self, _: Context, request: RemoveNodeRequest) -> Result<Progress<()>, Error> {
        self.remove_member(request).await
    }

    async fn check_stop(self, _: Context, node: NodeName, wait: Duration) -> Result<Health, Error> {
        self.why_not_stop(node, wait).await
    }

    async fn restore(self, _: Context, request: RestoreRequest) -> Result<(), Error> {
        self.restore_step(request).await
    }

    async fn recovery(self, _: Context, wait: Duration) -> Result<Option<Recovery>, Error> {
        self.recovery_status(wait).await
    }

    async fn global(self, _: Context, wait: Duration) -> Result<GlobalStatus, Error> {
        self.global_status(wait).await
    }

    async fn resume(self, _: Context, wait: Duration) -> Result<(), Error> {
        self.end_recovery(wait).await
    }
}
