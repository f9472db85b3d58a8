//! The requests about the cluster, its members and its recovery, each with the right that it needs.

use cairn_client_protocol::api::file::RestoreAttributes;
use cairn_client_protocol::api::short::{
    CheckHealth, CheckRemoval, CheckStop, CountSkipped, EndRecovery, Greet, ListNodes, ListPeers, ListRepairs,
    SetDrain, ShowDrain, ShowGlobal, ShowRecovery, ShowStatus,
};
use cairn_client_protocol::api::steer::RestoreKept;
use cairn_client_protocol::api::upgrade::{CallBack, FinishUpgrade, Join, ShowLevel, ShowUpgrade};
use cairn_client_protocol::api::{Hello, RemoveNodeRequest, RestoreRequest};
use cairn_store::access::Right;
use cairn_store::meta::{Command, SteerCommand};

use super::{Handle, Reply};
use crate::service::Service;
use crate::service::guard::Asked;

/// Describes a request for the list of members. Saves, loads and joins use it, whichever names their key covers.
fn see_members(what: &'static str) -> Asked {
    Asked::new(what, &[Right::Monitor, Right::Save, Right::Load, Right::Join]).below("")
}

impl Service {
    /// Returns this node's identity, which every admitted caller may see.
    pub(crate) fn identity(&self) -> Hello {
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
            version: core.cluster.links.version().into(),
        }
    }
}

impl Handle for Greet {
    async fn handle(self, service: &Service) -> Reply<Self> {
        Ok(service.identity())
    }
}

impl Handle for ListNodes {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(see_members("list nodes"), service.list_nodes(self.wait)).await
    }
}

impl Handle for ListPeers {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(see_members("list peers"), async { Ok(service.reach_peers(self.wait).await) }).await
    }
}

impl Handle for ListRepairs {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("list repairs", &[Right::Monitor]);
        let mut repairs = service.guard(asked, service.list_repairs(self.wait)).await?;
        repairs.repairs.retain(|repair| service.sees(&repair.name));
        Ok(repairs)
    }
}

impl Handle for ShowStatus {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("status", &[Right::Monitor]);
        service.guard(asked, service.cluster_status(self.wait)).await
    }
}

impl Handle for ShowGlobal {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("global status", &[Right::Monitor]);
        service.guard(asked, service.global_status(self.wait)).await
    }
}

impl Handle for CountSkipped {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("count skipped versions", &[Right::Monitor]);
        service.guard(asked, async { Ok(service.core.global.skipped_versions()) }).await
    }
}

impl Handle for CheckHealth {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let checked = async { Ok(service.cluster_health(service.sees_names()).await) };
        service.guard(Asked::new("health", &[Right::Monitor]), checked).await
    }
}

impl Handle for CheckStop {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("check node", &self.node);
        service.guard(asked, service.why_not_stop(self.node, self.wait)).await
    }
}

impl Handle for SetDrain {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate(if self.draining { "drain" } else { "undrain" }, &self.node).changing(None);
        service.guard(asked, service.drain_node(self.node, self.draining, self.wait)).await
    }
}

impl Handle for ShowDrain {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("show drain", &self.node);
        service.guard(asked, service.drain_progress(self.node, self.foretell, self.wait)).await
    }
}

impl Handle for CheckRemoval {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("show removal", &self.node);
        service.guard(asked, service.foretell_removal(self.node, self.force, self.wait)).await
    }
}

impl Handle for RemoveNodeRequest {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("remove node", service.core.cluster.name_of(self.node)).changing(None);
        service.guard(if self.begun { asked.polled() } else { asked }, service.remove_member(self)).await
    }
}

impl Handle for CallBack {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(Asked::new("call back", &[Right::Join]), service.call_back(self)).await
    }
}

impl Handle for Join {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.join_guarded(self).await
    }
}

/// Every admitted caller may ask this.
impl Handle for ShowLevel {
    async fn handle(self, service: &Service) -> Reply<Self> {
        Ok(service.core.now().state.level)
    }
}

impl Handle for ShowUpgrade {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("show upgrade", &[Right::Monitor]);
        service.guard(asked, service.show_upgrade(self.wait)).await
    }
}

impl Handle for FinishUpgrade {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("finish upgrade", "").changing(None);
        service.guard(asked, service.finish_upgrade(self.wait)).await
    }
}

impl Handle for RestoreRequest {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("restore", "").changing(None);
        service.guard(asked, service.restore_by(self.step.into(), self.wait)).await
    }
}

impl Handle for RestoreAttributes {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let Self { source, versions, wait, .. } = self;
        let restored = service.restore_by(Command::Reattach { source, versions }, wait);
        service.guard(Asked::operate("restore attributes", "").changing(None), restored).await
    }
}

impl Handle for RestoreKept {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let Self { source, kept, wait } = self;
        let restored = service.restore_by(Command::Steer(SteerCommand::Restore { source, kept }), wait);
        service.guard(Asked::operate("restore rules", "").changing(None), restored).await
    }
}

impl Handle for ShowRecovery {
    async fn handle(self, service: &Service) -> Reply<Self> {
        // A node that joins with its copies first checks that the cluster descends from its own.
        let asked = Asked::new("show recovery", &[Right::Operate, Right::Join]);
        service.guard(asked, service.recovery_status(self.wait)).await
    }
}

impl Handle for EndRecovery {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("end recovery", "").changing(None);
        service.guard(asked, service.end_recovery(self.wait)).await
    }
}
