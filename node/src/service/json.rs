//! The requests added since 0.2.0, encoded as JSON documents.

use cairn_client::protocol::api::access::{
    AddKey, Close, IsClosed, RemoveKey, RenewKey, RestoreKeys, Rotate, ShowAccess,
};
use cairn_client::protocol::api::file::{RestoreAttributes, Save, ShowAttributes};
use cairn_client::protocol::api::json::{CairnJson, Call, FinishUpgrade, Join, ShowUpgrade};
use cairn_client::protocol::api::steer::{
    AdvanceOrder, AwaitOrder, PostOrder, RestoreKept, RollBack, SetRule, ShowSteering,
};
use cairn_client::protocol::api::{Code, Error};
use cairn_store::access::Right;
use cairn_store::meta::{Command, SteerCommand};
use cairn_store::steering::{Rule, Task};
use serde_json::Value;
use tarpc::context::Context;

use super::Service;
use super::guard::{Asked, shortened};

/// The server side of [`CairnJson`].
#[derive(Clone)]
pub struct JsonServer(pub Service);

impl CairnJson for JsonServer {
    async fn call(self, _: Context, name: String, request: Value) -> Result<Value, Error> {
        let Self(service) = self;
        match name.as_str() {
            Save::NAME => {
                let Save { mut save, process, details, .. } = parse(request)?;
                let asked = service.change_of("save", &[Right::Save], &save.name, &mut save.request).polled();
                reply::<Save>(&service.guard(asked, service.save_in(process, save, details)).await?)
            }
            ShowAttributes::NAME => {
                let request: ShowAttributes = parse(request)?;
                let asked = Asked::new("show attributes", &[Right::Load]).on(&request.name);
                reply::<ShowAttributes>(&service.guard(asked, service.show_attributes(request)).await?)
            }
            RestoreAttributes::NAME => {
                let RestoreAttributes { source, versions, wait, .. } = parse(request)?;
                let asked = Asked::operate("restore attributes", "").changing(None);
                let restored = service.restore_by(Command::Reattach { source, versions }, wait);
                reply::<RestoreAttributes>(&service.guard(asked, restored).await?)
            }
            ShowSteering::NAME => {
                let request: ShowSteering = parse(request)?;
                let asked = Asked::new("show rules", &[Right::Watch]).on(&request.name);
                reply::<ShowSteering>(&service.guard(asked, service.show_steering(request)).await?)
            }
            SetRule::NAME => {
                let mut request: SetRule = parse(request)?;
                let (what, right): (_, &[Right]) = match request.rule {
                    Rule::Placement(_) => ("place", &[Right::Claim]),
                    Rule::Maintenance(_) => ("maintenance", &[Right::Claim]),
                    Rule::Retention(_) => ("retain", &[Right::Save]),
                };
                let asked = service.change_of(what, right, &request.name, &mut request.request);
                reply::<SetRule>(&service.guard(asked, service.set_rule(request)).await?)
            }
            PostOrder::NAME => {
                let mut request: PostOrder = parse(request)?;
                let is_rollback = matches!(request.task, Task::RollBack(_));
                let what = if is_rollback { "order rollback" } else { "order move" };
                let asked = service.change_of(what, &[Right::Claim], &request.name, &mut request.request);
                if is_rollback {
                    service.check(&asked.clone().needing(&[Right::Save]))?;
                }
                let asked = if request.dry_run { asked.reading() } else { asked };
                reply::<PostOrder>(&service.guard(asked, service.post_order(request)).await?)
            }
            AdvanceOrder::NAME => {
                let request: AdvanceOrder = parse(request)?;
                let asked =
                    Asked::new("answer order", &[Right::Claim]).on(&request.name).changing(Some(request.order));
                reply::<AdvanceOrder>(&service.guard(asked, service.advance_order(request)).await?)
            }
            AwaitOrder::NAME => {
                let request: AwaitOrder = parse(request)?;
                let asked = Asked::new("await order", &[Right::Claim]).on(&request.name);
                reply::<AwaitOrder>(&service.guard(asked, service.await_order(request)).await?)
            }
            RollBack::NAME => {
                let mut request: RollBack = parse(request)?;
                let asked =
                    service.change_of("rollback", &[Right::Save], &request.name, &mut request.request).polled();
                service.check(&asked.clone().needing(&[Right::Claim]))?;
                reply::<RollBack>(&service.guard(asked, service.roll_back(request)).await?)
            }
            RestoreKept::NAME => {
                let RestoreKept { source, kept, wait } = parse(request)?;
                let asked = Asked::operate("restore rules", "").changing(None);
                let restored = service.restore_by(Command::Steer(SteerCommand::Restore { source, kept }), wait);
                reply::<RestoreKept>(&service.guard(asked, restored).await?)
            }
            ShowUpgrade::NAME => {
                let ShowUpgrade { wait, .. } = parse(request)?;
                let asked = Asked::new("show upgrade", &[Right::Monitor]);
                reply::<ShowUpgrade>(&service.guard(asked, service.show_upgrade(wait)).await?)
            }
            FinishUpgrade::NAME => {
                let FinishUpgrade { wait, .. } = parse(request)?;
                let asked = Asked::operate("finish upgrade", "").changing(None);
                reply::<FinishUpgrade>(&service.guard(asked, service.finish_upgrade(wait)).await?)
            }
            Join::NAME => reply::<Join>(&service.join_guarded(parse(request)?).await?),
            AddKey::NAME => {
                let request: AddKey = parse(request)?;
                let asked = Asked::operate("add key", &request.name).changing(Some(request.request));
                reply::<AddKey>(&service.guard(asked, service.add_key(request)).await?)
            }
            RenewKey::NAME => {
                let request: RenewKey = parse(request)?;
                let asked = Asked::operate("renew key", &request.name).changing(Some(request.request));
                reply::<RenewKey>(&service.guard(asked, service.renew_key(request)).await?)
            }
            RemoveKey::NAME => {
                let request: RemoveKey = parse(request)?;
                let asked = Asked::operate("remove key", &request.name).changing(Some(request.request));
                reply::<RemoveKey>(&service.guard(asked, service.remove_key(request)).await?)
            }
            ShowAccess::NAME => {
                let ShowAccess { wait } = parse(request)?;
                reply::<ShowAccess>(&service.guard(Asked::operate("show keys", ""), service.show_access(wait)).await?)
            }
            Close::NAME => {
                let Close { wait } = parse(request)?;
                reply::<Close>(&service.guard(Asked::operate("close", "").changing(None), service.close(wait)).await?)
            }
            Rotate::NAME => {
                let request: Rotate = parse(request)?;
                let asked = Asked::operate("rotate", "").changing(Some(request.request));
                reply::<Rotate>(&service.guard(asked, service.rotate(request)).await?)
            }
            RestoreKeys::NAME => {
                let asked = Asked::operate("restore keys", "").changing(None);
                reply::<RestoreKeys>(&service.guard(asked, service.restore_keys(parse(request)?)).await?)
            }
            IsClosed::NAME => reply::<IsClosed>(&service.core.cluster.links.is_closed()),
            _ => {
                let (node, version) = (&service.core.cluster.profile.name, env!("CARGO_PKG_VERSION"));
                let message = format!("node {node} runs cairnd {version}, which does not know the request {name:?}");
                Err(shortened(Error::new(Code::Invalid, message)).hint("use a node that runs a newer release"))
            }
        }
    }
}

fn parse<C: Call>(request: Value) -> Result<C, Error> {
    serde_json::from_value(request)
        .map_err(|error| Error::new(Code::Invalid, format!("the request {:?} cannot be read: {error}", C::NAME)))
        .map_err(shortened)
}

fn reply<C: Call>(reply: &C::Reply) -> Result<Value, Error> {
    serde_json::to_value(reply).map_err(|error| Error::new(Code::Internal, error.to_string()))
}
