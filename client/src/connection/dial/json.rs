//! A session's second connection, to the [JSON service](crate::protocol::api::json) of the same endpoint.

use std::sync::Arc;

use serde_json::Value;
use tarpc::client::{Config, RpcError};
use tarpc::context::Context;
use tokio::sync::Mutex;

use super::{CONNECT_MAX, Client, Session, introduce};
use crate::protocol::api::json::{CairnJsonClient, Call};
use crate::protocol::api::{Code, Error};
use crate::protocol::codec;

/// The connection, from its first use until it breaks.
#[derive(Clone, Debug, Default)]
pub(super) struct JsonConnection(Arc<Mutex<Option<Arc<CairnJsonClient>>>>);

impl Client {
    /// Sends a request that is safe to repeat. For use within [`Client::ask`], which limits the time, and only if the
    /// node's hello shows that it has the service.
    pub(crate) async fn send_json<C: Call>(
        &self,
        session: &Session,
        context: Context,
        request: &C,
    ) -> Result<Result<C::Reply, Error>, RpcError> {
        let body = serde_json::to_value(request).map_err(|error| RpcError::Send(error.into()))?;
        let rpc = self.connect_json(session, None).await?;
        let reply = match rpc.call(context, C::NAME.into(), body.clone()).await {
            Ok(reply) => reply,
            Err(busy @ RpcError::Server(_)) => return Err(busy),
            // A node closes this connection when it is idle, even if the session's other one is in use.
            Err(_) => {
                let again = async {
                    let rpc = self.connect_json(session, Some(&rpc)).await?;
                    rpc.call(context, C::NAME.into(), body).await
                };
                // Whatever fails now, the first attempt may have reached the node.
                again.await.map_err(|_| RpcError::Shutdown)?
            }
        };
        if reply.as_ref().is_err_and(|error| error.retryable) {
            // The endpoint may have several addresses, and this connection may lead to another node than the first.
            *session.json.0.lock().await = None;
        }
        Ok(reply.and_then(|reply| decode::<C>(&session.endpoint, reply)))
    }

    /// Returns the session's connection. Opens a new one if there is none, or if it is the `broken` one.
    async fn connect_json(
        &self,
        session: &Session,
        broken: Option<&Arc<CairnJsonClient>>,
    ) -> Result<Arc<CairnJsonClient>, RpcError> {
        let mut slot = session.json.0.lock().await;
        if let Some(rpc) = slot.as_ref().filter(|rpc| broken.is_none_or(|broken| !Arc::ptr_eq(rpc, broken))) {
            return Ok(Arc::clone(rpc));
        }
        *slot = None;
        let stream = introduce(self.connector(), &session.endpoint, CONNECT_MAX).await;
        let stream = stream.map_err(|error| RpcError::Send(error.into()))?;
        let rpc = CairnJsonClient::new(Config::default(), codec::json(stream)).spawn();
        Ok(Arc::clone(slot.insert(Arc::new(rpc))))
    }
}

fn decode<C: Call>(endpoint: &str, reply: Value) -> Result<C::Reply, Error> {
    serde_json::from_value(reply).map_err(|error| {
        Error::new(Code::Internal, format!("{endpoint} sent an unexpected reply: {error}")).unknown()
    })
}
