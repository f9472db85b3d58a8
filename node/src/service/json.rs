//! The requests added since 0.2.0, encoded as JSON documents.

use cairn_client::api::json::{CairnJson, Call, FinishUpgrade, Join, ShowUpgrade};
use cairn_client::api::{Code, Error};
use serde_json::Value;
use tarpc::context::Context;

use super::Service;

/// The server side of [`CairnJson`].
#[derive(Clone)]
pub struct JsonServer(pub Service);

impl CairnJson for JsonServer {
    async fn call(self, _: Context, name: String, request: Value) -> Result<Value, Error> {
        let Self(service) = self;
        match name.as_str() {
            ShowUpgrade::NAME => {
                let ShowUpgrade { wait, .. } = parse(request)?;
                reply::<ShowUpgrade>(&service.show_upgrade(wait).await?)
            }
            FinishUpgrade::NAME => {
                let FinishUpgrade { wait, .. } = parse(request)?;
                reply::<FinishUpgrade>(&service.finish_upgrade(wait).await?)
            }
            Join::NAME => {
                let Join { incarnation, profile, supports, wait, .. } = parse(request)?;
                reply::<Join>(&service.join_node(incarnation, profile, supports, wait).await?)
            }
            _ => {
                let (node, version) = (&service.core.cluster.profile.name, env!("CARGO_PKG_VERSION"));
                let message = format!("node {node} runs cairnd {version}, which does not know the request {name:?}");
                Err(Error::new(Code::Invalid, message).hint("use a node that runs a newer release"))
            }
        }
    }
}

fn parse<C: Call>(request: Value) -> Result<C, Error> {
    serde_json::from_value(request)
        .map_err(|error| Error::new(Code::Invalid, format!("the request {:?} cannot be read: {error}", C::NAME)))
}

fn reply<C: Call>(reply: &C::Reply) -> Result<Value, Error> {
    serde_json::to_value(reply).map_err(|error| Error::new(Code::Internal, error.to_string()))
}
