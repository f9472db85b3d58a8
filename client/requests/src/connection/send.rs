//! The one way to send a request. [`Client::send`] repeats it until it gets a final reply or the time-out expires.
//! After a broken connection or a retryable error it moves on to the next endpoint.
//!
//! An operation whose request depends on the node, such as a save or a claim, gives the same loop, `Retry::run`, an
//! `Attempt` of its own, which calls `Client::greet` and `Client::ask`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::call::Call;
use cairn_client_protocol::api::short::Greet;
use cairn_client_protocol::api::{Code, Error, Hello};
use cairn_client_protocol::wire::{self, Pull, PullAnswer};
use cairn_store::id::{CopyId, RequestId};
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::Value;
use tarpc::client::RpcError;
use tokio::time::timeout;
use uuid::Uuid;

use super::client::{Client, Contact};
use super::dial::{dial, format_millis};
use super::resident::ONE_CLUSTER;
use super::retry::{Attempt, Failure, Retry};
use super::session::{Exchanged, Session};

/// Time-out of a hello or a poll. A node replies to a hello immediately, and to a poll within
/// [`POLL`](cairn_client_protocol::api::POLL).
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Time-out of the check whether an endpoint is a data port.
const PROBE_MAX: Duration = Duration::from_secs(1);

/// A request that is the same for every node.
struct Repeated<'a, X> {
    client: &'a Client,
    /// Time-out of each attempt.
    limit: Duration,
    exchange: X,
    /// The endpoints whose nodes are too old for the request. Each is passed over once, without a back-off.
    too_old: BTreeSet<Arc<str>>,
}

impl<T, F: Future<Output = Exchanged<T>>, X: Fn(&Session) -> F> Attempt for Repeated<'_, X> {
    type Done = T;
    type Error = Failure;

    async fn attempt(&mut self, retry: &mut Retry) -> Result<T, Failure> {
        let Self { client, limit, exchange, too_old } = self;
        let has_others = client.endpoint_count() > 1;
        loop {
            let session = client.session_for(retry).await?;
            let failure = match client.attempt(&session, retry.left().min(*limit), exchange(&session)).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            // Another node may run a newer release, or be able to reach the leader.
            if has_others && session.is_too_old(&failure.error) && too_old.insert(session.endpoint.clone()) {
                client.leave(&session);
                continue;
            }
            if has_others && failure.error.retryable && !session.is_spent() {
                client.leave(&session);
            }
            return Err(failure);
        }
    }
}

impl Client {
    /// Repeats a request until it gets a final reply or the time-out expires. The future can be dropped at any point.
    ///
    /// # Errors
    /// The node's refusal, or after the time-out the last error with `Code::Unavailable`. Its outcome is unknown if the
    /// request is mutating, and an attempt may have reached a node without getting a reply.
    pub async fn send<C: Call>(&self, request: &C) -> Result<C::Reply, Error> {
        self.send_within(self.share(), request).await
    }

    /// Works like [`Client::send`], with a time-out of `limit` for each attempt.
    pub(crate) async fn send_within<C: Call>(&self, limit: Duration, request: &C) -> Result<C::Reply, Error> {
        decode::<C>(self.send_document(limit, request.is_mutating(), C::NAME, encode(request)?).await?)
    }

    /// Boxed and free of type parameters, so that the loop is compiled once for all requests and callers.
    fn send_document(
        &self,
        limit: Duration,
        is_mutating: bool,
        name: &'static str,
        body: Value,
    ) -> BoxFuture<'_, Result<Value, Error>> {
        async move { self.repeat(limit, is_mutating, |session| session.exchange(name, body.clone())).await }.boxed()
    }

    /// Repeats `exchange` until it gets a final reply or the time-out expires.
    pub(crate) async fn repeat<T, F: Future<Output = Exchanged<T>>>(
        &self,
        limit: Duration,
        is_mutating: bool,
        exchange: impl Fn(&Session) -> F,
    ) -> Result<T, Error> {
        let mut repeated = Repeated { client: self, limit, exchange, too_old: BTreeSet::new() };
        Retry::new(self.timeout(), is_mutating).run(&mut repeated).await
    }

    /// Returns the connection for the next attempt of a request. All its attempts stay in one cluster.
    pub(crate) async fn session_for(&self, retry: &mut Retry) -> Result<Session, Failure> {
        let session = self.session(retry.left()).await?;
        // A resident client has checked the cluster when it connected.
        if self.endpoints().len() == 1 || self.is_resident() {
            return Ok(session);
        }
        let cluster = if let Some(cluster) = session.cluster().get() {
            *cluster
        } else {
            let hello = self.ask(&session, ANSWER_MAX.min(self.share()).min(retry.left()), &Greet {}).await;
            let hello = hello.map_err(|failure| Failure::unreached(failure.error))?;
            *session.cluster().get_or_init(|| hello.cluster)
        };
        if retry.accept(&session.endpoint, cluster) {
            return Ok(session);
        }
        self.leave(&session);
        let message = format!("{} belongs to another cluster than the node that was asked first", session.endpoint);
        Err(Failure::unreached(Error::unavailable(message).hint(ONE_CLUSTER)))
    }

    /// Returns the identity of the node at the other end of this connection.
    pub(crate) async fn greet(&self, session: &Session, retry: &Retry) -> Result<Hello, Failure> {
        let hello = self.ask(session, ANSWER_MAX.min(retry.left()), &Greet {}).await;
        // The actual request has not been sent yet.
        hello.map_err(|failure| Failure { sent: false, ..failure })
    }

    /// Sends a request once, on one connection. Abandons the connection if there is no reply.
    pub(crate) async fn ask<C: Call>(
        &self,
        session: &Session,
        limit: Duration,
        request: &C,
    ) -> Result<C::Reply, Failure> {
        let body = encode(request).map_err(Failure::unreached)?;
        let reply = self.attempt(session, limit, session.exchange(C::NAME, body)).await?;
        decode::<C>(reply).map_err(Failure::answered)
    }

    async fn attempt<T>(
        &self,
        session: &Session,
        limit: Duration,
        exchange: impl Future<Output = Exchanged<T>>,
    ) -> Result<T, Failure> {
        self.notify(Contact::Asking(&session.endpoint));
        let result = match timeout(limit, exchange).await {
            Ok(Ok(Err(error))) if error.code == Code::Denied => {
                self.set_probed();
                // A node closes the connection of a key that has ended, but not that of a key that lacks a right.
                let retryable = session.has_old_key()
                    || self.is_resident() && session.hello(limit.min(ANSWER_MAX)).await.is_none();
                Err(Failure::answered(Error { retryable: retryable || error.retryable, ..error }))
            }
            Ok(Ok(reply)) => {
                self.set_probed();
                session.set_replied();
                reply.map_err(|error| match session.is_too_old(&error) {
                    true => Failure::unreached(error),
                    false => Failure::answered(error),
                })
            }
            Ok(Err(error)) => Err(self.broken(session, limit, error).await),
            Err(_) => {
                self.leave(session);
                let (endpoint, limit) = (&session.endpoint, format_millis(limit));
                Err(Failure::unanswered(Error::unavailable(format!("no reply from {endpoint} within {limit}"))))
            }
        };
        match &result {
            Err(failure) if failure.error.retryable => self.notify(Contact::Failed(&failure.error)),
            _ => self.notify(Contact::Answered),
        }
        result
    }

    /// Returns the failure of an attempt that got no reply. Abandons the connection unless it is merely busy.
    fn broken<'a>(&'a self, session: &'a Session, limit: Duration, error: RpcError) -> BoxFuture<'a, Failure> {
        Box::pin(async move {
            let endpoint = &session.endpoint;
            let failure = match error {
                // The node has not started the request because the connection has too many, or has dropped a long listing
                // because the key has too many unsent replies. The kind cannot be matched: tarpc writes `WouldBlock` as a
                // signed number and reads it as an unsigned one.
                RpcError::Server(error) => {
                    return Failure::unreached(Error::unavailable(format!("{endpoint} is busy: {}", error.detail)));
                }
                _ if self.is_data_port(endpoint, limit).await => Failure::unreached(self.data_port(endpoint)),
                RpcError::Send(cause) => {
                    Failure::unreached(Error::unavailable(format!("cannot send to {endpoint}: {cause}")))
                }
                error => {
                    Failure::unanswered(Error::unavailable(format!("lost the connection to {endpoint}: {error}")))
                }
            };
            if !session.spend_if_split() {
                self.leave(session);
            }
            failure
        })
    }

    /// Returns whether an endpoint that has never replied is a node's data port, by sending it a data plane request.
    /// Checks at most once.
    async fn is_data_port(&self, endpoint: &str, limit: Duration) -> bool {
        if self.set_probed() {
            return false;
        }
        let asked = async {
            let mut stream = dial(self.connector(), endpoint, PROBE_MAX).await.ok()?;
            let (request, copy) = (RequestId(Uuid::nil()), CopyId(Uuid::nil()));
            wire::send(&mut stream, &Pull { request, copy, from_block: 0 }).await.ok()?;
            wire::receive::<PullAnswer>(&mut stream).await.ok()
        };
        timeout(PROBE_MAX.min(limit), asked).await.ok().flatten().is_some()
    }

    /// Returns the error for an endpoint that is a data port. It is retryable only if there are other endpoints.
    fn data_port(&self, endpoint: &str) -> Error {
        let message = format!("{endpoint} is the data port of a node (listen.data), which does not accept commands");
        let error = match self.endpoints().len() {
            1 => Error::new(Code::Invalid, message),
            _ => Error::unavailable(message),
        };
        error.hint("use the node's listen.rpc address: ENDPOINT in `cairn node ls`, port 7420 by default")
    }
}

fn encode<C: Call>(request: &C) -> Result<Value, Error> {
    serde_json::to_value(request)
        .map_err(|error| Error::new(Code::Internal, format!("cannot encode the request {:?}: {error}", C::NAME)))
}

fn decode<C: Call>(reply: Value) -> Result<C::Reply, Error> {
    serde_json::from_value(reply).map_err(|error| {
        Error::new(Code::Internal, format!("a node sent an unexpected reply to {:?}: {error}", C::NAME)).unknown()
    })
}

#[cfg(test)]
mod tests;
