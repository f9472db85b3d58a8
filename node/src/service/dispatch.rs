//! Passes each request of a client to its handler.
//!
//! Every row in the [table of requests](cairn_client_protocol::api::call) needs a `Handle`, which names the right
//! that the caller must have (R19). They are in `segments`, `cluster` and `keys`.

mod cluster;
mod keys;
mod segments;

use cairn_client_protocol::api::call::{CairnJson, Call};
use cairn_client_protocol::api::{self, Code, Error};
use cairn_client_protocol::with_calls;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::Value;
use tarpc::context::Context;

use super::Service;
use super::guard::shortened;

/// The result of the request `C`.
pub(super) type Reply<C> = Result<<C as Call>::Reply, Error>;

/// The node's side of a request.
pub(super) trait Handle: Call {
    /// Checks the caller's rights, and executes the request.
    fn handle(self, service: &Service) -> impl Future<Output = Reply<Self>> + Send;
}

impl CairnJson for Service {
    async fn call(self, _: Context, name: String, request: Value) -> Result<Value, Error> {
        macro_rules! dispatch {
            ($($($request:ident)::+ => $name:literal -> $reply:ty, $is_mutating:expr;)*) => {
                match name.as_str() {
                    $($name => execute::<api::$($request)::+>(&self, request),)*
                    _ => return Err(unknown(&self, &name)),
                }
            };
        }
        with_calls!(dispatch).await
    }
}

/// Boxed, so that a request holds only the memory of its own handler.
fn execute<C: Handle>(service: &Service, request: Value) -> BoxFuture<'_, Result<Value, Error>> {
    async move {
        let request: C = serde_json::from_value(request).map_err(|error| {
            shortened(Error::new(Code::Invalid, format!("the request {:?} cannot be read: {error}", C::NAME)))
        })?;
        let reply = request.handle(service).await?;
        serde_json::to_value(reply).map_err(|error| Error::new(Code::Internal, error.to_string()))
    }
    .boxed()
}

fn unknown(service: &Service, name: &str) -> Error {
    let (node, version) = (&service.core.cluster.profile.name, env!("CARGO_PKG_VERSION"));
    let message = format!("node {node} runs cairnd {version}, which does not know the request {name:?}");
    shortened(Error::new(Code::Invalid, message)).hint("use a node that runs a newer release")
}
