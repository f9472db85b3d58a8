//! The service of release 0.1.0, which clients of 0.1.0 and 0.2.0 use. It translates each request, and decides nothing.

use std::time::Duration;

use cairn_client_protocol::api::file::{Load, Save};
use cairn_client_protocol::api::short::{
    CheckHealth, CheckRemoval, CheckStop, EndRecovery, ListNodes, ListPeers, ListRepairs, SetDrain, ShowDrain,
    ShowGlobal, ShowRecovery, ShowSegment, ShowStatus,
};
use cairn_client_protocol::api::upgrade::Join;
use cairn_client_protocol::api::{
    Cairn, ClaimRequest, Claimed, ClusterStatus, Drain, Error, GlobalStatus, HEALTH_DENIED, Health, Hello,
    JoinRequest, Joined, ListRequest, LoadRequest, Loaded, NodeInfo, PeerInfo, PinRequest, Progress, Recovery,
    ReleaseRequest, Removal, RemoveNodeRequest, RemoveRequest, RenewRequest, Repairs, RestoreRequest, SaveRequest,
    Saved, SegmentDetail, SegmentSummary, UnpinRequest, WatchRequest, Watched,
};
use cairn_store::level::Level;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Kind;
use tarpc::context::Context;

use super::Service;
use super::dispatch::Handle;

impl Service {
    /// Replaces the size and the digest of an image by those of its tar stream, if this node has derived that. A standby
    /// of 0.2.0 reloads for as long as they differ from those of its load.
    fn describe_as_tar(&self, summary: &mut SegmentSummary) {
        let image = summary.digest.filter(|_| summary.kind == Kind::Tree);
        if let Some((size, digest)) = image.and_then(|image| self.core.storage.tars.describe(&summary.name, image)) {
            (summary.size, summary.digest) = (Some(size), Some(digest));
        }
    }
}

impl Cairn for Service {
    async fn hello(self, _: Context) -> Hello {
        self.identity()
    }

    async fn save(self, _: Context, request: SaveRequest) -> Result<Progress<Saved>, Error> {
        Save::from(request).handle(&self).await
    }

    async fn load(self, _: Context, request: LoadRequest) -> Result<Progress<Loaded>, Error> {
        Load::from(request).handle(&self).await
    }

    async fn list(self, _: Context, request: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        let mut listed = request.handle(&self).await?;
        listed.iter_mut().for_each(|summary| self.describe_as_tar(summary));
        Ok(listed)
    }

    async fn show(self, _: Context, name: Name, wait: Duration) -> Result<SegmentDetail, Error> {
        let mut shown = ShowSegment { name, wait, may_lag: false, must_be_newest: false }.handle(&self).await?;
        self.describe_as_tar(&mut shown.summary);
        for version in shown.versions.iter_mut().filter(|_| shown.summary.kind == Kind::Tree) {
            let tar = self.core.storage.tars.describe(&shown.summary.name, version.digest);
            (version.size, version.digest) = tar.unwrap_or((version.size, version.digest));
        }
        Ok(shown)
    }

    async fn watch(self, _: Context, request: WatchRequest) -> Result<Watched, Error> {
        request.handle(&self).await
    }

    async fn remove(self, _: Context, request: RemoveRequest) -> Result<(), Error> {
        request.handle(&self).await
    }

    async fn claim(self, _: Context, request: ClaimRequest) -> Result<Claimed, Error> {
        request.handle(&self).await
    }

    async fn renew(self, _: Context, request: RenewRequest) -> Result<Duration, Error> {
        request.handle(&self).await
    }

    async fn release(self, _: Context, request: ReleaseRequest) -> Result<(), Error> {
        request.handle(&self).await
    }

    async fn nodes(self, _: Context, wait: Duration) -> Result<Vec<NodeInfo>, Error> {
        ListNodes { wait }.handle(&self).await
    }

    async fn status(self, _: Context, wait: Duration) -> Result<ClusterStatus, Error> {
        ShowStatus { wait }.handle(&self).await
    }

    async fn health(self, _: Context) -> Health {
        // The reply has no place for an error.
        CheckHealth {}.handle(&self).await.map(|report| Health { reasons: report.reasons }).unwrap_or_else(|error| {
            let prefix = if error.retryable { "" } else { HEALTH_DENIED };
            Health { reasons: vec![format!("{prefix}{error}")] }
        })
    }

    async fn join(self, _: Context, request: JoinRequest) -> Result<Joined, Error> {
        let mut join = Join::new(request.incarnation, request.profile, None, request.wait);
        join.supports = Level::FIRST;
        Ok(join.handle(&self).await?.joined)
    }

    async fn drain(self, _: Context, node: NodeName, draining: bool, wait: Duration) -> Result<(), Error> {
        SetDrain { node, draining, wait }.handle(&self).await
    }

    async fn pin(self, _: Context, request: PinRequest) -> Result<(), Error> {
        request.handle(&self).await
    }

    async fn unpin(self, _: Context, request: UnpinRequest) -> Result<(), Error> {
        request.handle(&self).await
    }

    async fn peers(self, _: Context, wait: Duration) -> Vec<PeerInfo> {
        // The reply has no place for an error.
        ListPeers { wait }.handle(&self).await.unwrap_or_default()
    }

    async fn repairs(self, _: Context, wait: Duration) -> Result<Repairs, Error> {
        ListRepairs { wait }.handle(&self).await
    }

    async fn drained(self, _: Context, node: NodeName, foretell: bool, wait: Duration) -> Result<Drain, Error> {
        ShowDrain { node, foretell, wait }.handle(&self).await
    }

    async fn removal(self, _: Context, node: NodeName, force: bool, wait: Duration) -> Result<Removal, Error> {
        CheckRemoval { node, force, wait }.handle(&self).await
    }

    async fn remove_node(self, _: Context, request: RemoveNodeRequest) -> Result<Progress<()>, Error> {
        request.handle(&self).await
    }

    async fn check_stop(self, _: Context, node: NodeName, wait: Duration) -> Result<Health, Error> {
        CheckStop { node, wait }.handle(&self).await
    }

    async fn restore(self, _: Context, request: RestoreRequest) -> Result<(), Error> {
        request.handle(&self).await
    }

    async fn recovery(self, _: Context, wait: Duration) -> Result<Option<Recovery>, Error> {
        ShowRecovery { wait }.handle(&self).await
    }

    async fn global(self, _: Context, wait: Duration) -> Result<GlobalStatus, Error> {
        Ok(ShowGlobal { wait }.handle(&self).await?.status)
    }

    async fn resume(self, _: Context, wait: Duration) -> Result<(), Error> {
        EndRecovery { wait }.handle(&self).await
    }
}
