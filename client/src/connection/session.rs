//! The connection to one node, whichever release it runs.
//!
//! | The node's release | Connections |
//! |---|---|
//! | 0.3.0 and later | one, for every request |
//! | 0.2.0 | that one, and a second for the requests that it knows only in their forms of 0.1.0 |
//! | 0.1.0 | only the second |
//!
//! This file and [`v0_1`](super::v0_1) are the only ones that know the difference.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::Value;
use tarpc::client::{self, Channel, Config, RpcError};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::dial::{CONNECT_MAX, Connect, DialError, dial, dial_as};
use super::v0_1;
use crate::protocol::api::call::CairnJsonClient;
use crate::protocol::api::{CairnClient, CairnRequest, CairnResponse, Code, Error, Hello};
use crate::protocol::codec::{self, context};
use crate::protocol::introduction::{First, Introduction};
use crate::protocol::wire::WireError;

/// The words with which release 0.2.0 rejects the name of a request.
const UNKNOWN_REQUEST: &str = "which does not know the request";

/// A node's reply, or the reason why there is none.
pub(crate) type Exchanged<T> = Result<Result<T, Error>, RpcError>;

/// A connection to the service of release 0.1.0.
type OldChannel = Channel<CairnRequest, CairnResponse>;

/// The connection to one node. It closes when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) endpoint: Arc<str>,
    link: Arc<Link>,
}

struct Link {
    connect: Arc<dyn Connect>,
    service: Service,
    /// Opened on first use.
    old: OnceCell<OldChannel>,
    is_spent: AtomicBool,
}

enum Service {
    Json(CairnJsonClient),
    /// The peer serves only the requests of 0.1.0. It is a node of that release, or a proxy written for it.
    OnlyOld(Hello),
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Session").field(&self.endpoint).finish()
    }
}

impl Session {
    /// Connects within `limit`.
    pub(super) async fn open(connect: &Arc<dyn Connect>, endpoint: &str, limit: Duration) -> Result<Self, DialError> {
        let first = First::Introduction(Introduction::client());
        let opened = async {
            match dial_as(connect.as_ref(), endpoint, limit, &first).await {
                Ok(stream) => {
                    Ok((Service::Json(CairnJsonClient::new(Config::default(), codec::json(stream)).spawn()), None))
                }
                // A node of 0.1.0 closes the connection, but so does a node that is shutting down.
                Err(error @ DialError::Greeting(WireError::Io(_))) => {
                    let (hello, channel) = greet_old(connect.as_ref(), endpoint, limit).await.ok_or(error)?;
                    Ok((Service::OnlyOld(hello), Some(channel)))
                }
                Err(error) => Err(error),
            }
        };
        let (service, old) = timeout(limit, opened).await.unwrap_or(Err(DialError::Timeout(limit)))?;
        let link =
            Link { connect: Arc::clone(connect), service, old: OnceCell::new_with(old), is_spent: false.into() };
        Ok(Self { endpoint: endpoint.into(), link: Arc::new(link) })
    }

    /// Returns whether both are clones of one session.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.link, &other.link)
    }

    /// Returns whether the next attempt needs a new session, though not another endpoint.
    pub(super) fn is_spent(&self) -> bool {
        self.link.is_spent.load(Ordering::Relaxed)
    }

    /// Returns whether `error` says that this node's release lacks the request.
    pub(super) fn is_too_old(&self, error: &Error) -> bool {
        matches!(&self.link.service, Service::OnlyOld(hello) if *error == v0_1::too_old(hello))
    }

    /// Sends one request, in the form that the node knows.
    pub(super) fn exchange(&self, name: &'static str, body: Value) -> BoxFuture<'static, Exchanged<Value>> {
        let session = self.clone();
        async move {
            let reply = session.translate(name, body).await?;
            // An endpoint may have several addresses, so two connections to it may lead to different nodes.
            let is_split = matches!(session.link.service, Service::Json(_)) && session.link.old.initialized();
            if is_split && reply.as_ref().is_err_and(|error| error.retryable) {
                session.link.is_spent.store(true, Ordering::Relaxed);
            }
            Ok(reply)
        }
        .boxed()
    }

    async fn translate(&self, name: &str, body: Value) -> Exchanged<Value> {
        let unsupported = match &self.link.service {
            Service::Json(rpc) => match rpc.call(context(), name.into(), body.clone()).await? {
                Err(error) if error.code == Code::Invalid && error.message.contains(UNKNOWN_REQUEST) => error,
                reply => return Ok(reply),
            },
            Service::OnlyOld(hello) => match v0_1::implied_reply(name) {
                Some(reply) if !hello.has_json_service() => return Ok(Ok(reply)),
                _ => v0_1::too_old(hello),
            },
        };
        let is_first_release = matches!(&self.link.service, Service::OnlyOld(hello) if !hello.has_json_service());
        let Some(request) = v0_1::request(name, body, is_first_release) else { return Ok(Err(unsupported)) };
        Ok(v0_1::reply(self.old_channel().await?.call(context(), request).await?))
    }

    /// Returns a client of the node's service of release 0.1.0.
    pub(crate) async fn old_client(&self) -> Result<CairnClient, RpcError> {
        Ok(self.old_channel().await?.clone().into())
    }

    async fn old_channel(&self) -> Result<&OldChannel, RpcError> {
        let opened =
            self.link.old.get_or_try_init(|| open_old(self.link.connect.as_ref(), &self.endpoint, CONNECT_MAX));
        opened.await.map_err(|error| RpcError::Send(error.into()))
    }
}

async fn open_old(connect: &dyn Connect, endpoint: &str, limit: Duration) -> Result<OldChannel, DialError> {
    Ok(client::new(Config::default(), codec::transport(dial(connect, endpoint, limit).await?)).spawn())
}

async fn greet_old(connect: &dyn Connect, endpoint: &str, limit: Duration) -> Option<(Hello, OldChannel)> {
    let channel = open_old(connect, endpoint, limit).await.ok()?;
    Some((CairnClient::from(channel.clone()).hello(context()).await.ok()?, channel))
}
