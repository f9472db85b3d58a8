//! The requests about segments, each with the right that it needs.

use cairn_client_protocol::api::agent::{CloseLog, ReviveLease, SendReport, ShowFormerOwner, ShowSituation};
use cairn_client_protocol::api::apps::ListApps;
use cairn_client_protocol::api::file::{Load, Save, ShowAttributes};
use cairn_client_protocol::api::history::{
    CheckStore, FinishUploads, PurgeHistory, ReadHistory, RegisterNew, ReleaseHistory, RemoveIfUploaded,
    ResolveAlias, SetAlias, ShowAlias, ShowHistory, TakeHistory,
};
use cairn_client_protocol::api::short::{RemoveIfNewest, ShowSegment};
use cairn_client_protocol::api::steer::{AdvanceOrder, AwaitOrder, PostOrder, RollBack, SetRule, ShowSteering};
use cairn_client_protocol::api::{
    ClaimRequest, ListRequest, PinRequest, ReleaseRequest, RemoveRequest, RenewRequest, UnpinRequest, WatchRequest,
};
use cairn_store::access::Right;
use cairn_store::id::RequestId;
use cairn_store::meta::Scope;
use cairn_store::name::Name;
use cairn_store::steering::{Rule, Task};

use super::{Handle, Reply};
use crate::service::Service;
use crate::service::guard::Asked;

impl Service {
    /// Describes a change of a segment, and replaces its id by the one under which the cluster knows it.
    fn change_of(&self, what: &'static str, right: &'static [Right], name: &Name, id: &mut RequestId) -> Asked {
        *id = self.caller.scoped(*id);
        Asked::new(what, right).on(name).changing(Some(*id))
    }
}

impl Handle for Save {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("save", &[Right::Save], &self.save.name, &mut self.save.request).polled();
        // A patch, and the number of bytes that a save sends, can reveal the bytes of the version that it resembles.
        let read = self.details.base.as_ref().map(|base| &base.name);
        if let Some(name) = read.or(self.details.parent.map(|_| &self.save.name)) {
            service.check(&asked.clone().needing(&[Right::Load]).on(name))?;
        }
        service.guard(asked, service.save_here(self)).await
    }
}

impl Handle for Load {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("load", &[Right::Load], &self.load.name, &mut self.load.request).polled();
        if self.load.claim {
            service.check(&asked.clone().needing(&[Right::Claim]))?;
        }
        service.guard(if self.load.claim { asked } else { asked.reading() }, service.load_anywhere(self)).await
    }
}

impl Handle for ShowAttributes {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("show attributes", &[Right::Load]).on(&self.name);
        service.guard(asked, service.show_attributes(self)).await
    }
}

impl Handle for ListRequest {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("list", &[Right::Watch]).below(&self.prefix);
        service.guard(asked, service.list_segments(self)).await
    }
}

impl Handle for ListApps {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("list applications", &[Right::Watch]).below(&self.prefix);
        service.guard(asked, service.list_apps(self, Service::sees)).await
    }
}

impl Handle for ShowSegment {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("show", &[Right::Watch]).on(&self.name);
        service.guard(asked, service.show_segment(self)).await
    }
}

impl Handle for WatchRequest {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("watch", &[Right::Watch]).below(&self.prefix);
        service.guard(asked, service.watch_segments(self)).await
    }
}

impl Handle for RemoveRequest {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("rm", &[Right::Rm], &self.name, &mut self.request);
        service.guard(if self.dry_run { asked.reading() } else { asked }, service.remove_segment(self)).await
    }
}

impl Handle for RemoveIfNewest {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("rm", &[Right::Rm], &self.name, &mut self.request);
        let scope = Scope::IfNewest(self.digest);
        service.guard(asked, service.remove_scope(&self.name, self.request, scope, self.wait)).await
    }
}

impl Handle for PinRequest {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("pin", &[Right::Save], &self.name, &mut self.request);
        service.guard(asked, service.pin_version(self)).await
    }
}

impl Handle for UnpinRequest {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("unpin", &[Right::Save], &self.name, &mut self.request);
        service.guard(asked, service.unpin_versions(self)).await
    }
}

impl Handle for ClaimRequest {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("claim", &[Right::Claim], &self.name, &mut self.request);
        service.guard(asked, service.claim_here(self)).await
    }
}

impl Handle for RenewRequest {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("renew", &[Right::Claim], &self.name, &mut self.request);
        service.guard(asked, service.renew_lease(self)).await
    }
}

impl Handle for ReviveLease {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("renew", &[Right::Claim], &self.name, &mut self.request);
        service.guard(asked, service.revive_lease(self)).await
    }
}

impl Handle for ReleaseRequest {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("release", &[Right::Claim], &self.name, &mut self.request);
        service.guard(asked, service.release_segment(self)).await
    }
}

impl Handle for ShowSteering {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("show rules", &[Right::Watch]).on(&self.name);
        service.guard(asked, service.show_steering(self)).await
    }
}

impl Handle for SetRule {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let (what, right): (_, &[Right]) = match self.rule {
            Rule::Placement(_) => ("place", &[Right::Claim]),
            Rule::Maintenance(_) => ("maintenance", &[Right::Claim]),
            Rule::Retention(_) | Rule::Keep(_) => ("retain", &[Right::Save]),
        };
        let asked = service.change_of(what, right, &self.name, &mut self.request);
        service.guard(asked, service.set_rule(self)).await
    }
}

impl Handle for PostOrder {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let is_rollback = matches!(self.task, Task::RollBack(_));
        let what = if is_rollback { "order rollback" } else { "order move" };
        let asked = service.change_of(what, &[Right::Claim], &self.name, &mut self.request);
        if is_rollback {
            service.check(&asked.clone().needing(&[Right::Save]))?;
        }
        service.guard(if self.dry_run { asked.reading() } else { asked }, service.post_order(self)).await
    }
}

impl Handle for AdvanceOrder {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("answer order", &[Right::Claim]).on(&self.name).changing(Some(self.order));
        service.guard(asked, service.advance_order(self)).await
    }
}

impl Handle for AwaitOrder {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("await order", &[Right::Claim]).on(&self.name);
        service.guard(asked, service.await_order(self)).await
    }
}

impl Handle for RollBack {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("rollback", &[Right::Save], &self.name, &mut self.request).polled();
        service.check(&asked.clone().needing(&[Right::Claim]))?;
        service.guard(asked, service.roll_back(self)).await
    }
}

impl Handle for SendReport {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let right: &[Right] = if self.report.right() == Right::Save { &[Right::Save] } else { &[Right::Claim] };
        let asked = service.change_of("agent report", right, &self.name, &mut self.request);
        service.guard(asked, service.record_report(self)).await
    }
}

impl Handle for CloseLog {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("close log", &[Right::Save]).on(&self.name);
        service.check(&asked.clone().needing(&[Right::Watch]))?;
        service.guard(asked, service.close_log(self)).await
    }
}

impl Handle for ShowFormerOwner {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("show former owner", &[Right::Claim]).on(&self.name);
        service.guard(asked, service.show_former_owner(self)).await
    }
}

impl Handle for ShowSituation {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::new("show situation", &[Right::Claim]).on(&self.name);
        service.guard(asked, service.show_situation(self)).await
    }
}

impl Handle for TakeHistory {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let right: &[Right] = if self.options.force || self.options.replace || self.options.roll_back_to.is_some() {
            &[Right::Operate]
        } else {
            &[Right::Claim]
        };
        let asked = service.change_of("take history", right, &self.name, &mut self.request).polled();
        service.guard(asked, service.take_history(self)).await
    }
}

impl Handle for ReadHistory {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("read history", &[Right::Operate], &self.name, &mut self.request).polled();
        service.guard(asked, service.read_history(self)).await
    }
}

impl Handle for ShowHistory {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(Asked::operate("show history", &self.name), service.show_history(&self.name)).await
    }
}

impl Handle for CheckStore {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(Asked::operate("check store", ""), service.check_store(self)).await
    }
}

impl Handle for ReleaseHistory {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("release history", &[Right::Operate], &self.name, &mut self.request).polled();
        service.guard(asked, service.release_history(self)).await
    }
}

impl Handle for RegisterNew {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("register", &[Right::Claim], &self.name, &mut self.request);
        service.guard(asked, service.register_new(self)).await
    }
}

impl Handle for PurgeHistory {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("purge history", &[Right::Operate], &self.name, &mut self.request).polled();
        service.guard(asked, service.purge_history(self)).await
    }
}

impl Handle for SetAlias {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("set alias", &self.name).changing(None);
        service.guard(asked, service.set_alias(self)).await
    }
}

impl Handle for ResolveAlias {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(Asked::operate("resolve alias", &self.alias), service.resolve_alias(&self.alias)).await
    }
}

impl Handle for ShowAlias {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(Asked::operate("show alias", &self.name), service.show_alias(&self.name)).await
    }
}

impl Handle for RemoveIfUploaded {
    async fn handle(mut self, service: &Service) -> Reply<Self> {
        let asked = service.change_of("rm", &[Right::Rm], &self.name, &mut self.request);
        service.guard(asked, service.remove_if_uploaded(self)).await
    }
}

impl Handle for FinishUploads {
    async fn handle(self, service: &Service) -> Reply<Self> {
        service.guard(Asked::operate("finish uploads", ""), service.finish_uploads(self.wait)).await
    }
}
