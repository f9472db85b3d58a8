//! Connections, and calls of the service of release 0.1.0.

use cairn_client_protocol::api::{CairnClient, Error};
use cairn_client_protocol::codec::context;
use tarpc::client::RpcError;
use tarpc::context::Context;

pub use crate::connection::dial::{
    CONNECT_MAX, Connect, DialError, SocketConnect, Stream, channel, connect_any, dial,
};
pub use crate::connection::{Client, Contact, OnContact, TIMEOUT_MAX};

impl Client {
    /// Works like [`Client::send`], for a call of [`Cairn`](cairn_client_protocol::api::Cairn). `ask` must send the same
    /// request on every attempt, and `mutating` states whether it changes anything.
    pub async fn call<T, F>(&self, mutating: bool, ask: impl Fn(CairnClient, Context) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Result<T, Error>, RpcError>>,
    {
        let ask = &ask;
        self.repeat(self.share(), mutating, |session| {
            let session = session.clone();
            async move { ask(session.old_client().await?, context()).await }
        })
        .await
    }
}
