//! Translates requests into their forms of release 0.1.0, and the replies back, for nodes of 0.1.0 and 0.2.0.

use cairn_client_protocol::api::access::IsClosed;
use cairn_client_protocol::api::call::Call;
use cairn_client_protocol::api::file::{Load, Recorded, Save, SaveDetails, ShowAttributes};
use cairn_client_protocol::api::short::{
    CheckHealth, CheckRemoval, CheckStop, EndRecovery, Greet, ListNodes, ListPeers, ListRepairs, SetDrain, ShowDrain,
    ShowGlobal, ShowRecovery, ShowSegment, ShowStatus,
};
use cairn_client_protocol::api::steer::{ShowSteering, Steered};
use cairn_client_protocol::api::upgrade::{Admitted, Join};
use cairn_client_protocol::api::{
    CairnRequest, CairnResponse, ClaimRequest, Code, Error, HEALTH_DENIED, Health, Hello, JoinRequest, ListRequest,
    PinRequest, ReleaseRequest, RemoveNodeRequest, RemoveRequest, RenewRequest, RestoreRequest, UnpinRequest,
    WatchRequest,
};
use serde::Serialize;
use serde_json::{Value, json};

/// The last words of [`too_old`].
pub(super) const UNSUPPORTED_REQUEST: &str = "which does not support this request";

/// Returns the old form of a request, or `None` if it has none.
///
/// With `is_first_release`, the node runs 0.1.0. Its cluster is then open and records no attributes, so a save and a
/// join may leave out the fields that were added since.
pub(super) fn request(name: &str, body: Value, is_first_release: bool) -> Option<CairnRequest> {
    use CairnRequest as Old;
    use serde_json::from_value as parse;
    let request = match name {
        Save::NAME => {
            let Save { save, details, inline: None, .. } = parse(body).ok()? else { return None };
            let details = SaveDetails {
                is_private: false,
                may_degrade: false,
                needs_replica: false,
                allows_single_copy: false,
                may_use_reserve: false,
                base: None,
                ..details
            };
            let fits = details == SaveDetails::default() || is_first_release && !details.pin;
            return fits.then_some(Old::Save { request: save });
        }
        Join::NAME if is_first_release => parse(body).map(|Join { incarnation, profile, wait, .. }| Old::Join {
            request: JoinRequest { incarnation, profile, wait },
        }),
        Greet::NAME => Ok(Old::Hello {}),
        CheckHealth::NAME => Ok(Old::Health {}),
        Load::NAME => parse(body).map(|Load { load, .. }| Old::Load { request: load }),
        ListRequest::NAME => parse(body).map(|request| Old::List { request }),
        WatchRequest::NAME => parse(body).map(|request| Old::Watch { request }),
        RemoveRequest::NAME => parse(body).map(|request| Old::Remove { request }),
        PinRequest::NAME => parse(body).map(|request| Old::Pin { request }),
        UnpinRequest::NAME => parse(body).map(|request| Old::Unpin { request }),
        ClaimRequest::NAME => parse(body).map(|request| Old::Claim { request }),
        RenewRequest::NAME => parse(body).map(|request| Old::Renew { request }),
        ReleaseRequest::NAME => parse(body).map(|request| Old::Release { request }),
        RemoveNodeRequest::NAME => parse(body).map(|request| Old::RemoveNode { request }),
        RestoreRequest::NAME => parse(body).map(|request| Old::Restore { request }),
        ShowSegment::NAME => parse(body).map(|ShowSegment { name, wait, .. }| Old::Show { name, wait }),
        ListNodes::NAME => parse(body).map(|ListNodes { wait }| Old::Nodes { wait }),
        ListPeers::NAME => parse(body).map(|ListPeers { wait }| Old::Peers { wait }),
        ListRepairs::NAME => parse(body).map(|ListRepairs { wait }| Old::Repairs { wait }),
        ShowStatus::NAME => parse(body).map(|ShowStatus { wait }| Old::Status { wait }),
        ShowGlobal::NAME => parse(body).map(|ShowGlobal { wait }| Old::Global { wait }),
        ShowRecovery::NAME => parse(body).map(|ShowRecovery { wait }| Old::Recovery { wait }),
        EndRecovery::NAME => parse(body).map(|EndRecovery { wait }| Old::Resume { wait }),
        CheckStop::NAME => parse(body).map(|CheckStop { node, wait }| Old::CheckStop { node, wait }),
        SetDrain::NAME => parse(body).map(|SetDrain { node, draining, wait }| Old::Drain { node, draining, wait }),
        ShowDrain::NAME => {
            parse(body).map(|ShowDrain { node, foretell, wait }| Old::Drained { node, foretell, wait })
        }
        CheckRemoval::NAME => {
            parse(body).map(|CheckRemoval { node, force, wait }| Old::Removal { node, force, wait })
        }
        _ => return None,
    };
    request.ok()
}

/// Returns the document of an old reply.
pub(super) fn reply(response: CairnResponse) -> Result<Value, Error> {
    use CairnResponse as Old;
    match response {
        Old::Hello(hello) => document(Ok(hello)),
        Old::Peers(peers) => document(Ok(peers)),
        Old::Health(health) => document(unless_denied(health)),
        Old::Join(joined) => document(joined.map(Admitted::open)),
        Old::Save(reply) => document(reply),
        Old::Load(reply) => document(reply),
        Old::List(reply) => document(reply),
        Old::Show(reply) => document(reply),
        Old::Watch(reply) => document(reply),
        Old::Claim(reply) => document(reply),
        Old::Renew(reply) => document(reply),
        Old::Nodes(reply) => document(reply),
        Old::Status(reply) => document(reply),
        Old::Repairs(reply) => document(reply),
        Old::Drained(reply) => document(reply),
        Old::Removal(reply) => document(reply),
        Old::RemoveNode(reply) => document(reply),
        Old::CheckStop(reply) => document(reply),
        Old::Recovery(reply) => document(reply),
        Old::Global(reply) => document(reply),
        Old::Remove(reply)
        | Old::Release(reply)
        | Old::Drain(reply)
        | Old::Pin(reply)
        | Old::Unpin(reply)
        | Old::Restore(reply)
        | Old::Resume(reply) => document(reply),
    }
}

/// Returns the reply that a node of 0.1.0 implies, because its cluster has no keys, rules or attributes.
pub(super) fn implied_reply(name: &str) -> Option<Value> {
    match name {
        IsClosed::NAME => Some(json!(false)),
        ShowSteering::NAME => Some(json!(Steered::default())),
        ShowAttributes::NAME => Some(json!(Recorded::Nothing)),
        _ => None,
    }
}

/// Returns the error for a request that a node of release 0.1.0 lacks.
pub(crate) fn too_old(hello: &Hello) -> Error {
    let message = format!("node {} runs cairnd {}, {UNSUPPORTED_REQUEST}", hello.node, hello.version);
    Error::new(Code::Invalid, message).hint("use --endpoint HOST:PORT to select a node with a newer version")
}

/// The old reply has no place for an error, so a refusal is its only reason.
fn unless_denied(health: Health) -> Result<Health, Error> {
    match health.reasons.first().and_then(|reason| reason.strip_prefix(HEALTH_DENIED)) {
        Some(why) => Err(Error::new(Code::Denied, why).hint("use a key that was created with --may monitor")),
        None => Ok(health),
    }
}

fn document(reply: Result<impl Serialize, Error>) -> Result<Value, Error> {
    serde_json::to_value(reply?).map_err(|error| Error::new(Code::Internal, error.to_string()))
}
