//! Opening one connection to a node: the socket, the key, and the first frame.

mod connect;
mod error;

use std::time::Duration;

use cairn_client_protocol::api::CairnClient;
use cairn_client_protocol::codec::transport;
use cairn_client_protocol::introduction::First;
use cairn_client_protocol::wire::{self, Greeting, Welcome};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

pub use connect::{Connect, KeyConnect, SocketConnect, Stream, connect_any, encrypt};
pub use error::DialError;
pub(crate) use error::{format_millis, unreached};

/// Maximum time for connecting and greeting. Less is allowed if the request has less time left.
pub const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Creates a client of the service of 0.1.0 over a stream that has completed the greeting. The connection closes when the last clone is
/// dropped.
pub fn channel<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(stream: S) -> CairnClient {
    CairnClient::new(tarpc::client::Config::default(), transport(stream)).spawn()
}

/// Connects to a node's RPC port or data port and greets it as a client.
pub async fn dial(connect: &dyn Connect, endpoint: &str, limit: Duration) -> Result<Box<dyn Stream>, DialError> {
    dial_as(connect, endpoint, limit, &First::Greeting(Greeting::Client)).await
}

pub(crate) async fn dial_as(
    connect: &dyn Connect,
    endpoint: &str,
    limit: Duration,
    first: &First,
) -> Result<Box<dyn Stream>, DialError> {
    let port = |text: &str| text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if !endpoint.starts_with("unix:") && !port(endpoint) {
        return Err(DialError::Address);
    }
    let greeted = async {
        let mut stream = connect.connect(endpoint).await.map_err(DialError::Connect)?;
        first.send(&mut stream).await?;
        let Welcome(answer) = wire::receive(&mut stream).await?;
        answer?;
        Ok(stream)
    };
    timeout(limit, greeted).await.unwrap_or(Err(DialError::Timeout(limit)))
}
