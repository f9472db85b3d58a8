//! The requests of release 0.1.0, each with the right that it needs.

use std::time::Duration;

use cairn_client::protocol::api::file::SaveDetails;
use cairn_client::protocol::api::json::Join;
use cairn_client::protocol::api::{
    Cairn, ClaimRequest, Claimed, ClusterStatus, Drain, Error, GlobalStatus, HEALTH_DENIED, Health, Hello,
    JoinRequest, Joined, ListRequest, LoadRequest, Loaded, NodeInfo, PeerInfo, PinRequest, Progress, Recovery,
    ReleaseRequest, Removal, RemoveNodeRequest, RemoveRequest, RenewRequest, Repairs, RestoreRequest, SaveRequest,
    Saved, SegmentDetail, SegmentSummary, UnpinRequest, WatchRequest, Watched,
};
use cairn_store::access::Right;
use cairn_store::id::RequestId;
use cairn_store::level::Level;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use tarpc::context::Context;

use super::Service;
use super::guard::Asked;

/// Describes a request for the list of members. Saves, loads and joins use it, whichever names their key covers.
fn see_members(what: &'static str) -> Asked {
    Asked::new(what, &[Right::Monitor, Right::Save, Right::Load, Right::Join]).below("")
}

impl Service {
    /// Describes a change of a segment, and replaces its id by the one under which the cluster knows it.
    pub(super) fn change_of(
        &self,
        what: &'static str,
        right: &'static [Right],
        name: &Name,
        id: &mut RequestId,
    ) -> Asked {
        *id = self.caller.scoped(*id);
        Asked::new(what, right).on(name).changing(Some(*id))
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

    async fn save(self, _: Context, mut request: SaveRequest) -> Result<Progress<Saved>, Error> {
        let asked = self.change_of("save", &[Right::Save], &request.name, &mut request.request).polled();
        self.guard(asked, self.save_here(request, SaveDetails::default())).await
    }

    async fn load(self, _: Context, mut request: LoadRequest) -> Result<Progress<Loaded>, Error> {
        let asked = self.change_of("load", &[Right::Load], &request.name, &mut request.request).polled();
        if !request.claim {
            return self.guard(asked.reading(), self.load_anywhere(request)).await;
        }
        self.check(&asked.clone().needing(&[Right::Claim]))?;
        self.guard(asked, self.load_anywhere(request)).await
    }

    async fn list(self, _: Context, request: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        self.guard(Asked::new("list", &[Right::Watch]).below(&request.prefix), self.list_segments(request)).await
    }

    async fn show(self, _: Context, name: Name, wait: Duration) -> Result<SegmentDetail, Error> {
        self.guard(Asked::new("show", &[Right::Watch]).on(&name), self.show_segment(name, wait)).await
    }

    async fn watch(self, _: Context, request: WatchRequest) -> Result<Watched, Error> {
        self.guard(Asked::new("watch", &[Right::Watch]).below(&request.prefix), self.watch_segments(request)).await
    }

    async fn remove(self, _: Context, mut request: RemoveRequest) -> Result<(), Error> {
        let asked = self.change_of("rm", &[Right::Rm], &request.name, &mut request.request);
        self.guard(if request.dry_run { asked.reading() } else { asked }, self.remove_segment(request)).await
    }

    async fn claim(self, _: Context, mut request: ClaimRequest) -> Result<Claimed, Error> {
        let asked = self.change_of("claim", &[Right::Claim], &request.name, &mut request.request);
        self.guard(asked, self.claim_here(request)).await
    }

    async fn renew(self, _: Context, mut request: RenewRequest) -> Result<Duration, Error> {
        let asked = self.change_of("renew", &[Right::Claim], &request.name, &mut request.request);
        self.guard(asked, self.renew_lease(request)).await
    }

    async fn release(self, _: Context, mut request: ReleaseRequest) -> Result<(), Error> {
        let asked = self.change_of("release", &[Right::Claim], &request.name, &mut request.request);
        self.guard(asked, self.release_segment(request)).await
    }

    async fn nodes(self, _: Context, wait: Duration) -> Result<Vec<NodeInfo>, Error> {
        self.guard(see_members("list nodes"), self.list_nodes(wait)).await
    }

    async fn status(self, _: Context, wait: Duration) -> Result<ClusterStatus, Error> {
        self.guard(Asked::new("status", &[Right::Monitor]), self.cluster_status(wait)).await
    }

    async fn health(self, _: Context) -> Health {
        let checked = async { Ok(self.cluster_health(self.sees_names()).await) };
        // The reply has no place for an error.
        self.guard(Asked::new("health", &[Right::Monitor]), checked).await.unwrap_or_else(|error| {
            let prefix = if error.retryable { "" } else { HEALTH_DENIED };
            Health { reasons: vec![format!("{prefix}{error}")] }
        })
    }

    async fn join(self, _: Context, request: JoinRequest) -> Result<Joined, Error> {
        let mut request = Join::new(request.incarnation, request.profile, None, request.wait);
        request.supports = Level::FIRST;
        Ok(self.join_guarded(request).await?.joined)
    }

    async fn drain(self, _: Context, node: NodeName, draining: bool, wait: Duration) -> Result<(), Error> {
        let asked = Asked::operate(if draining { "drain" } else { "undrain" }, &node).changing(None);
        self.guard(asked, self.drain_node(node, draining, wait)).await
    }

    async fn pin(self, _: Context, mut request: PinRequest) -> Result<(), Error> {
        let asked = self.change_of("pin", &[Right::Save], &request.name, &mut request.request);
        self.guard(asked, self.pin_version(request)).await
    }

    async fn unpin(self, _: Context, mut request: UnpinRequest) -> Result<(), Error> {
        let asked = self.change_of("unpin", &[Right::Save], &request.name, &mut request.request);
        self.guard(asked, self.unpin_versions(request)).await
    }

    async fn peers(self, _: Context, wait: Duration) -> Vec<PeerInfo> {
        // The reply has no place for an error.
        let reached = async { Ok(self.reach_peers(wait).await) };
        self.guard(see_members("list peers"), reached).await.unwrap_or_default()
    }

    async fn repairs(self, _: Context, wait: Duration) -> Result<Repairs, Error> {
        let mut repairs = self.guard(Asked::new("list repairs", &[Right::Monitor]), self.list_repairs(wait)).await?;
        repairs.repairs.retain(|repair| self.sees(&repair.name));
        Ok(repairs)
    }

    async fn drained(self, _: Context, node: NodeName, foretell: bool, wait: Duration) -> Result<Drain, Error> {
        self.guard(Asked::operate("show drain", &node), self.drain_progress(node, foretell, wait)).await
    }

    async fn removal(self, _: Context, node: NodeName, force: bool, wait: Duration) -> Result<Removal, Error> {
        self.guard(Asked::operate("show removal", &node), self.foretell_removal(node, force, wait)).await
    }

    async fn remove_node(self, _: Context, request: RemoveNodeRequest) -> Result<Progress<()>, Error> {
        let asked = Asked::operate("remove node", self.core.cluster.name_of(request.node)).changing(None);
        self.guard(if request.begun { asked.polled() } else { asked }, self.remove_member(request)).await
    }

    async fn check_stop(self, _: Context, node: NodeName, wait: Duration) -> Result<Health, Error> {
        self.guard(Asked::operate("check node", &node), self.why_not_stop(node, wait)).await
    }

    async fn restore(self, _: Context, request: RestoreRequest) -> Result<(), Error> {
        self.guard(Asked::operate("restore", "").changing(None), self.restore_by(request.step.into(), request.wait))
            .await
    }

    async fn recovery(self, _: Context, wait: Duration) -> Result<Option<Recovery>, Error> {
        // A node that joins with its copies first checks that the cluster descends from its own.
        self.guard(Asked::new("show recovery", &[Right::Operate, Right::Join]), self.recovery_status(wait)).await
    }

    async fn global(self, _: Context, wait: Duration) -> Result<GlobalStatus, Error> {
        self.guard(Asked::new("global status", &[Right::Monitor]), self.global_status(wait)).await
    }

    async fn resume(self, _: Context, wait: Duration) -> Result<(), Error> {
        self.guard(Asked::operate("end recovery", "").changing(None), self.end_recovery(wait)).await
    }
}
