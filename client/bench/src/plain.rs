//! Connections without TLS. A local client would otherwise find the node's key and use it, even in an open cluster.

use std::io;

use cairn_client_requests::connection::dial::{Connect, Stream, connect_any};
use futures::future::BoxFuture;

/// Connects over TCP and presents no key.
pub(super) struct PlainConnect;

impl Connect for PlainConnect {
    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = connect_any(tokio::net::lookup_host(endpoint).await?).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}
