//! Requests to the [JSON service](crate::protocol::api::json), with a fallback for nodes that lack it.

use std::time::Duration;

use tarpc::client::{Config, RpcError};
use tokio::time::timeout;

use crate::connection::dial::{CONNECT_MAX, Client, Connect, DialError, channel, dial, introduce, unreached};
use crate::connection::retry::{Failure, Retry};
use crate::protocol::api::json::{CairnJsonClient, Call, FinishUpgrade, ShowUpgrade, Upgrade};
use crate::protocol::api::{Code, Error, Hello};
use crate::protocol::codec;
use crate::protocol::wire::WireError;

/// The result of sending a JSON request to a node.
pub(crate) enum Answer<T> {
    /// The node's reply.
    Reply(T),
    /// The node runs 0.1.0, which does not have this service.
    Old(Hello),
}

impl Client {
    /// Returns the progress of a cluster upgrade.
    ///
    /// # Errors
    /// No node replied, or the nodes run 0.1.0.
    pub async fn upgrade(&self) -> Result<Upgrade, Error> {
        self.call_new(false, &ShowUpgrade::new(self.wait())).await
    }

    /// Finishes an upgrade now. Afterwards no node can be downgraded.
    ///
    /// # Errors
    /// A member runs a program that is too old, or does not reply.
    pub async fn finish_upgrade(&self) -> Result<Upgrade, Error> {
        self.call_new(true, &FinishUpgrade::new(self.wait_in_all())).await
    }

    pub(crate) async fn call_new<C: Call>(&self, mutating: bool, request: &C) -> Result<C::Reply, Error> {
        match self.call_json(mutating, request).await? {
            Answer::Reply(reply) => Ok(reply),
            Answer::Old(hello) => Err(too_old(&hello)),
        }
    }

    /// Sends a request to each endpoint in order until one replies or the time-out expires. Returns [`Answer::Old`]
    /// only if no newer node replies.
    pub(crate) async fn call_json<C: Call>(&self, mutating: bool, request: &C) -> Result<Answer<C::Reply>, Error> {
        if self.endpoints().is_empty() {
            return Err(unreached(&[]));
        }
        let mut retry = Retry::new(self.timeout(), mutating);
        loop {
            let (mut old, mut unreached) = (None, None::<Failure>);
            for endpoint in self.endpoints() {
                let attempt = attempt(self.connector(), endpoint, self.share().min(retry.left()), request).await;
                let failure = match attempt {
                    Ok(Answer::Old(hello)) => {
                        old = Some(hello);
                        continue;
                    }
                    Ok(reply) => return Ok(reply),
                    Err(failure) => failure,
                };
                let is_lost = failure.sent && !failure.answered;
                if is_lost && self.is_data_port(endpoint, retry.left()).await {
                    unreached = Some(Failure::unreached(self.data_port(endpoint)));
                } else if is_lost || failure.answered || failure.error.code == Code::Denied {
                    retry.again(failure).await?;
                } else if unreached.as_ref().is_none_or(|known| !known.error.retryable) {
                    // An invalid endpoint fails the request only if no other endpoint is worth retrying.
                    unreached = Some(failure);
                }
            }
            match (old, unreached) {
                (Some(hello), _) => return Ok(Answer::Old(hello)),
                (None, Some(failure)) => retry.again(failure).await?,
                (None, None) => {}
            }
        }
    }
}

/// Returns the error for a node of release 0.1.0.
pub(crate) fn too_old(hello: &Hello) -> Error {
    let message = format!("node {} runs cairnd {}, which does not support this request", hello.node, hello.version);
    Error::new(Code::Invalid, message).hint("use --endpoint HOST:PORT to select a node with a newer version")
}

async fn attempt<C: Call>(
    connect: &dyn Connect,
    endpoint: &str,
    limit: Duration,
    request: &C,
) -> Result<Answer<C::Reply>, Failure> {
    let failed = |error| Failure::unreached(unreached(&[(endpoint, error)]));
    let stream = match introduce(connect, endpoint, limit.min(CONNECT_MAX)).await {
        Ok(stream) => stream,
        // A 0.1.0 node closes the connection, but so does a node that is shutting down.
        Err(error @ DialError::Greeting(WireError::Io(_))) => {
            return match hello(connect, endpoint, limit).await {
                Some(hello) if !hello.has_json_service() => Ok(Answer::Old(hello)),
                _ => Err(failed(error)),
            };
        }
        Err(error) => return Err(failed(error)),
    };
    let internal = |error: serde_json::Error| {
        Failure::answered(Error::new(Code::Internal, format!("{endpoint} sent an unexpected reply: {error}")))
    };
    let body = serde_json::to_value(request).map_err(internal)?;
    let rpc = CairnJsonClient::new(Config::default(), codec::json(stream)).spawn();
    match timeout(limit, rpc.call(codec::context(), C::NAME.into(), body)).await {
        Ok(Ok(Ok(reply))) => serde_json::from_value(reply).map(Answer::Reply).map_err(internal),
        Ok(Ok(Err(error))) => Err(Failure::answered(error)),
        Ok(Err(RpcError::Send(error))) => {
            Err(Failure::unreached(Error::unavailable(format!("cannot send to {endpoint}: {error}"))))
        }
        Ok(Err(error)) => {
            Err(Failure::unanswered(Error::unavailable(format!("lost the connection to {endpoint}: {error}"))))
        }
        Err(_) => {
            let limit = humantime::format_duration(limit);
            Err(Failure::unanswered(Error::unavailable(format!("no reply from {endpoint} within {limit}"))))
        }
    }
}

/// Returns the node's identity, using a request that every release supports.
pub(crate) async fn hello(connect: &dyn Connect, endpoint: &str, limit: Duration) -> Option<Hello> {
    let asked = async {
        let stream = dial(connect, endpoint, limit).await.ok()?;
        channel(stream).hello(codec::context()).await.ok()
    };
    timeout(limit, asked).await.ok().flatten()
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use futures::StreamExt;
    use futures::future::BoxFuture;
    use serde_json::{Value, json};
    use tarpc::context::Context;
    use tarpc::server::{BaseChannel, Channel};

    use super::*;
    use crate::connection::dial::Stream;
    use crate::protocol::api::json::CairnJson;
    use crate::protocol::introduction::First;
    use crate::protocol::wire::{self, Welcome};

    /// A node that has finished its upgrade.
    #[derive(Clone)]
    struct Node;

    impl CairnJson for Node {
        async fn call(self, _: Context, name: String, _: Value) -> Result<Value, Error> {
            assert_eq!(name, ShowUpgrade::NAME);
            Ok(json!({ "level": 3, "newest": 3, "nodes": [] }))
        }
    }

    /// The node is at `good:1`. Every other connection is refused.
    struct Network;

    impl Connect for Network {
        fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
            Box::pin(async move {
                if endpoint != "good:1" {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                let (client, mut node) = tokio::io::duplex(4096);
                tokio::spawn(async move {
                    First::receive(&mut node).await.unwrap();
                    wire::send(&mut node, &Welcome(Ok(()))).await.unwrap();
                    let requests = BaseChannel::with_defaults(codec::json(node)).execute(Node.serve());
                    requests.for_each(|request| request).await;
                });
                Ok(Box::new(client) as Box<dyn Stream>)
            })
        }
    }

    #[tokio::test]
    async fn invalid_endpoint_fails_a_request_only_if_there_is_no_other() {
        let client = |endpoints: &[&str]| {
            let endpoints = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
            Client::with_connect(Arc::new(Network), endpoints, Duration::from_secs(5))
        };
        assert!(client(&["mistyped", "refused:1", "good:1"]).upgrade().await.unwrap().is_finished());
        assert_eq!(client(&["mistyped"]).upgrade().await.unwrap_err().code, Code::Invalid);
    }
}
