//! The service, implemented as a proxy or a simulated node would, and called without the client's retries.

use std::time::Duration;

use cairn_client::api::{
    Cairn, CairnClient, CairnRequest, CairnResponse, CairnStub, ClaimRequest, Claimed, ClusterStatus, Drain, Error,
    GlobalStatus, Health, Hello, JoinRequest, Joined, ListRequest, LoadRequest, Loaded, NodeInfo, PeerInfo,
    PinRequest, Progress, Recovery, ReleaseRequest, Removal, RemoveNodeRequest, RemoveRequest, RenewRequest, Repairs,
    RestoreRequest, SaveRequest, Saved, SegmentDetail, SegmentSummary, ServeCairn, UnpinRequest, WatchRequest,
    Watched,
};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use tarpc::client::RpcError;
use tarpc::context::Context;

/// Forwards each request to a node.
#[derive(Clone)]
struct Proxy(CairnClient);

/// Serves a proxy as a stub that can be called in-process, without a connection.
fn served(proxy: Proxy) -> impl CairnStub {
    let served: ServeCairn<Proxy> = Cairn::serve(proxy);
    served
}

fn lost(error: RpcError) -> Error {
    Error::unavailable(error.to_string())
}

impl Cairn for Proxy {
    async fn hello(self, context: Context) -> Hello {
        CairnClient::hello(&self.0, context).await.unwrap()
    }

    async fn save(self, context: Context, request: SaveRequest) -> Result<Progress<Saved>, Error> {
        CairnClient::save(&self.0, context, request).await.map_err(lost)?
    }

    async fn load(self, context: Context, request: LoadRequest) -> Result<Progress<Loaded>, Error> {
        CairnClient::load(&self.0, context, request).await.map_err(lost)?
    }

    async fn list(self, context: Context, request: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        CairnClient::list(&self.0, context, request).await.map_err(lost)?
    }

    async fn show(self, context: Context, name: Name, wait: Duration) -> Result<SegmentDetail, Error> {
        CairnClient::show(&self.0, context, name, wait).await.map_err(lost)?
    }

    async fn watch(self, context: Context, request: WatchRequest) -> Result<Watched, Error> {
        CairnClient::watch(&self.0, context, request).await.map_err(lost)?
    }

    async fn remove(self, context: Context, request: RemoveRequest) -> Result<(), Error> {
        CairnClient::remove(&self.0, context, request).await.map_err(lost)?
    }

    async fn claim(self, context: Context, request: ClaimRequest) -> Result<Claimed, Error> {
        CairnClient::claim(&self.0, context, request).await.map_err(lost)?
    }

    async fn release(self, context: Context, request: ReleaseRequest) -> Result<(), Error> {
        CairnClient::release(&self.0, context, request).await.map_err(lost)?
    }

    async fn nodes(self, context: Context, wait: Duration) -> Result<Vec<NodeInfo>, Error> {
        CairnClient::nodes(&self.0, context, wait).await.map_err(lost)?
    }

    async fn status(self, context: Context, wait: Duration) -> Result<ClusterStatus, Error> {
        CairnClient::status(&self.0, context, wait).await.map_err(lost)?
    }

    async fn health(self, context: Context) -> Health {
        CairnClient::health(&self.0, context).await.unwrap()
    }

    async fn join(self, context: Context, request: JoinRequest) -> Result<Joined, Error> {
        CairnClient::join(&self.0, context, request).await.map_err(lost)?
    }

    async fn drain(self, context: Context, node: NodeName, draining: bool, wait: Duration) -> Result<(), Error> {
        CairnClient::drain(&self.0, context, node, draining, wait).await.map_err(lost)?
    }

    async fn pin(self, context: Context, request: PinRequest) -> Result<(), Error> {
        CairnClient::pin(&self.0, context, request).await.map_err(lost)?
    }

    async fn unpin(self, context: Context, request: UnpinRequest) -> Result<(), Error> {
        CairnClient::unpin(&self.0, context, request).await.map_err(lost)?
    }

    async fn peers(self, context: Context, wait: Duration) -> Vec<PeerInfo> {
        CairnClient::peers(&self.0, context, wait).await.unwrap()
    }

    async fn repairs(self, context: Context, wait: Duration) -> Result<Repairs, Error> {
        CairnClient::repairs(&self.0, context, wait).await.map_err(lost)?
    }

    async fn drained(self, context: Context, node: NodeName, foretell: bool, wait: Duration) -> Result<Drain, Error> {
        CairnClient::drained(&self.0, context, node, foretell, wait).await.map_err(lost)?
    }

    async fn removal(self, context: Context, node: NodeName, force: bool, wait: Duration) -> Result<Removal, Error> {
        CairnClient::removal(&self.0, context, node, force, wait).await.map_err(lost)?
    }

    async fn remove_node(self, context: Context, request: RemoveNodeRequest) -> Result<Progress<()>, Error> {
        CairnClient::remove_node(&self.0, context, request).await.map_err(lost)?
    }

    async fn check_stop(self, context: Context, node: NodeName, wait: Duration) -> Result<Health, Error> {
        CairnClient::check_stop(&self.0, context, node, wait).await.map_err(lost)?
    }

    async fn restore(self, context: Context, request: RestoreRequest) -> Result<(), Error> {
        CairnClient::restore(&self.0, context, request).await.map_err(lost)?
    }

    async fn recovery(self, context: Context, wait: Duration) -> Result<Option<Recovery>, Error> {
        CairnClient::recovery(&self.0, context, wait).await.map_err(lost)?
    }

    async fn resume(self, context: Context, wait: Duration) -> Result<(), Error> {
        CairnClient::resume(&self.0, context, wait).await.map_err(lost)?
    }

    async fn renew(self, context: Context, request: RenewRequest) -> Result<Duration, Error> {
        CairnClient::renew(&self.0, context, request).await.map_err(lost)?
    }

    async fn global(self, context: Context, wait: Duration) -> Result<GlobalStatus, Error> {
        CairnClient::global(&self.0, context, wait).await.map_err(lost)?
    }
}

/// Unpacks the request in a message, and returns the name of its reply.
fn messages(request: CairnRequest, response: &CairnResponse) -> &'static str {
    match request {
        CairnRequest::Save { request: SaveRequest { .. } }
        | CairnRequest::Load { request: LoadRequest { .. } }
        | CairnRequest::List { request: ListRequest { .. } }
        | CairnRequest::Watch { request: WatchRequest { .. } }
        | CairnRequest::Remove { request: RemoveRequest { .. } }
        | CairnRequest::Claim { request: ClaimRequest { .. } }
        | CairnRequest::Release { request: ReleaseRequest { .. } }
        | CairnRequest::Join { request: JoinRequest { .. } }
        | CairnRequest::Pin { request: PinRequest { .. } }
        | CairnRequest::Unpin { request: UnpinRequest { .. } }
        | CairnRequest::RemoveNode { request: RemoveNodeRequest { .. } }
        | CairnRequest::Restore { request: RestoreRequest { .. } }
        | CairnRequest::Renew { request: RenewRequest { .. } } => {}
        CairnRequest::Hello {} | CairnRequest::Health {} => {}
        CairnRequest::Nodes { wait: _ }
        | CairnRequest::Status { wait: _ }
        | CairnRequest::Peers { wait: _ }
        | CairnRequest::Repairs { wait: _ }
        | CairnRequest::Recovery { wait: _ }
        | CairnRequest::Resume { wait: _ }
        | CairnRequest::Global { wait: _ }
        | CairnRequest::Show { name: _, wait: _ }
        | CairnRequest::Drain { node: _, draining: _, wait: _ }
        | CairnRequest::Drained { node: _, foretell: _, wait: _ }
        | CairnRequest::Removal { node: _, force: _, wait: _ }
        | CairnRequest::CheckStop { node: _, wait: _ } => {}
    }
    match response {
        CairnResponse::Hello(Hello { .. }) => "hello",
        CairnResponse::Save(_) => "save",
        CairnResponse::Load(_) => "load",
        CairnResponse::List(_) => "list",
        CairnResponse::Show(_) => "show",
        CairnResponse::Watch(_) => "watch",
        CairnResponse::Remove(_) => "remove",
        CairnResponse::Claim(_) => "claim",
        CairnResponse::Release(_) => "release",
        CairnResponse::Nodes(_) => "nodes",
        CairnResponse::Status(_) => "status",
        CairnResponse::Health(_) => "health",
        CairnResponse::Join(_) => "join",
        CairnResponse::Drain(_) => "drain",
        CairnResponse::Pin(_) => "pin",
        CairnResponse::Unpin(_) => "unpin",
        CairnResponse::Peers(_) => "peers",
        CairnResponse::Repairs(_) => "repairs",
        CairnResponse::Drained(_) => "drained",
        CairnResponse::Removal(_) => "removal",
        CairnResponse::RemoveNode(_) => "remove_node",
        CairnResponse::CheckStop(_) => "check_stop",
        CairnResponse::Restore(_) => "restore",
        CairnResponse::Recovery(_) => "recovery",
        CairnResponse::Resume(_) => "resume",
        CairnResponse::Renew(_) => "renew",
        CairnResponse::Global(_) => "global",
    }
}
