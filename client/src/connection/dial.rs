//! Connecting to nodes: endpoint failover, the greeting, and one shared connection for many calls.
//!
//! [`Client::call`] repeats a request until it gets a final reply or the time-out expires. After a broken connection
//! or a retryable error it moves on to the next endpoint. All timers are tokio's, so the same code runs in a
//! simulation that supplies its own [`Connect`].

mod connect;
mod error;
mod json;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_store::id::{CopyId, RequestId};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::connection::retry::{Failure, Retry};
use crate::files::tree::Owner;
use crate::protocol::api::{CairnClient, Code, Error};
use crate::protocol::codec::{PATIENCE_MAX, context, transport};
use crate::protocol::introduction::{First, Introduction};
use crate::protocol::wire::{self, Greeting, Pull, PullAnswer, Welcome};
use error::format_millis;
use json::JsonConnection;

pub use connect::{Connect, KeyConnect, SocketConnect, Stream, connect_any, encrypt};
pub use error::DialError;
pub(crate) use error::unreached;

/// Maximum time for connecting and greeting. Less is allowed if the request has less time left.
pub const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Maximum time-out of a client. Longer ones would overflow.
pub const TIMEOUT_MAX: Duration = PATIENCE_MAX;

/// Time-out of the check whether an endpoint is a data port.
const PROBE_MAX: Duration = Duration::from_secs(1);

/// Minimum time for one attempt on a connection before the next endpoint is tried.
const SHARE_MIN: Duration = Duration::from_secs(1);

/// Creates an RPC client over a stream that has completed the greeting. The connection closes when the last clone is
/// dropped.
pub fn channel<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(stream: S) -> CairnClient {
    CairnClient::new(tarpc::client::Config::default(), transport(stream)).spawn()
}

/// Connects to a node's RPC port or data port and greets it as a client.
pub async fn dial(connect: &dyn Connect, endpoint: &str, limit: Duration) -> Result<Box<dyn Stream>, DialError> {
    dial_as(connect, endpoint, limit, &First::Greeting(Greeting::Client)).await
}

/// Connects to an endpoint for requests of the [JSON service](crate::protocol::api::json).
pub(crate) async fn introduce(
    connect: &dyn Connect,
    endpoint: &str,
    limit: Duration,
) -> Result<Box<dyn Stream>, DialError> {
    dial_as(connect, endpoint, limit, &First::Introduction(Introduction::client())).await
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

/// A change in the client's contact with the nodes, for progress displays.
#[derive(Clone, Copy, Debug)]
pub enum Contact<'a> {
    /// The client is contacting this endpoint.
    Asking(&'a str),
    /// The node replied.
    Answered,
    /// The node did not reply, or replied with a retryable error. Another attempt follows.
    Failed(&'a Error),
}

/// A callback that receives each [`Contact`].
pub type OnContact = Arc<dyn Fn(Contact<'_>) + Send + Sync>;

/// A connection to one node.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    rpc: CairnClient,
    json: JsonConnection,
    pub(crate) endpoint: Arc<str>,
    serial: u64,
}

#[derive(Debug, Default)]
struct State {
    session: Option<Session>,
    /// Index of the endpoint to try first.
    first: usize,
    serial: u64,
    /// Whether a request has ever received a reply or the data port check has run. The check runs at most once.
    probed: bool,
}

/// A client of a cluster. Clones are cheap and share one connection.
#[derive(Clone)]
pub struct Client {
    connect: Arc<dyn Connect>,
    endpoints: Arc<[String]>,
    timeout: Duration,
    state: Arc<Mutex<State>>,
    contact: Option<OnContact>,
    file_owner: Owner,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.endpoints).field("timeout", &self.timeout).finish()
    }
}

impl Client {
    /// Creates a client that tries `endpoints` in order. It connects on the first request.
    ///
    /// `timeout` limits each call including its retries. For a save or a load, it limits the time without progress.
    pub fn new(endpoints: Vec<String>, timeout: Duration) -> Self {
        Self::with_connect(Arc::new(SocketConnect), endpoints, timeout)
    }

    /// Works like [`Client::new`], but opens connections with `connect`.
    pub fn with_connect(connect: Arc<dyn Connect>, endpoints: Vec<String>, timeout: Duration) -> Self {
        let timeout = timeout.min(TIMEOUT_MAX);
        Self {
            connect,
            endpoints: endpoints.into(),
            timeout,
            state: Arc::default(),
            contact: None,
            file_owner: Owner::default(),
        }
    }

    /// Creates a client for another endpoint that opens connections in the same way.
    pub(crate) fn redirected(&self, endpoint: String, timeout: Duration) -> Self {
        Self::with_connect(Arc::clone(&self.connect), vec![endpoint], timeout)
    }

    /// Creates a client with another time-out that opens its own connections in the same way.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self::with_connect(Arc::clone(&self.connect), self.endpoints.to_vec(), timeout)
    }

    /// Sets a callback that is notified of each attempt to contact a node and of its result.
    #[must_use]
    pub fn telling(self, contact: OnContact) -> Self {
        Self { contact: Some(contact), ..self }
    }

    /// Sets the user and group that own the files and directories that this client loads.
    #[must_use]
    pub fn loading_as(self, file_owner: Owner) -> Self {
        Self { file_owner, ..self }
    }

    pub(crate) fn file_owner(&self) -> Owner {
        self.file_owner
    }

    /// Returns the time-out of each call.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the endpoints that the client tries.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns the connector that opens the client's connections.
    pub fn connector(&self) -> &dyn Connect {
        self.connect.as_ref()
    }

    /// Returns the `wait` for a read-only request. It is slightly shorter than the client's time-out for one node, so
    /// that the node's own error arrives in time.
    pub fn wait(&self) -> Duration {
        shortened(self.share())
    }

    /// Returns the `wait` for a mutating request. It covers the client's retries on all nodes, so that the cluster
    /// remembers the reply for all of them.
    pub fn wait_in_all(&self) -> Duration {
        shortened(self.timeout)
    }

    /// Repeats a request until it gets a final reply or the time-out expires. On a time-out, returns the last error
    /// with `Code::Unavailable`.
    ///
    /// `ask` must send the same request on every attempt. `mutating` states whether the request changes anything. If
    /// it does, and an attempt may have reached a node without getting a reply, the error's outcome is unknown. The
    /// future can be dropped at any point.
    pub async fn call<T, F>(&self, mutating: bool, ask: impl Fn(CairnClient, Context) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Result<T, Error>, RpcError>>,
    {
        self.call_within(self.share(), mutating, ask).await
    }

    /// Works like [`Client::call`], with a time-out of `limit` for each attempt.
    pub(crate) async fn call_within<T, F>(
        &self,
        limit: Duration,
        mutating: bool,
        ask: impl Fn(CairnClient, Context) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Result<T, Error>, RpcError>>,
    {
        let mut retry = Retry::new(self.timeout, mutating);
        loop {
            let attempt = async {
                let session = self.session(retry.left()).await?;
                let answer = self.ask(&session, limit.min(retry.left()), &ask).await;
                if self.endpoints.len() > 1 && answer.as_ref().is_err_and(|failure| failure.error.retryable) {
                    // Another node may be able to reach the leader.
                    self.leave(&session);
                }
                answer
            };
            match attempt.await {
                Ok(answer) => return Ok(answer),
                Err(failure) => retry.again(failure).await?,
            }
        }
    }

    /// Returns the current connection, or connects to the first endpoint that replies.
    pub(crate) async fn session(&self, left: Duration) -> Result<Session, Failure> {
        let first = {
            let state = self.state();
            if let Some(session) = &state.session {
                return Ok(session.clone());
            }
            state.first
        };
        let (mut causes, deadline) = (Vec::new(), Instant::now() + left);
        for turn in 0..self.endpoints.len() {
            let index = (first + turn) % self.endpoints.len();
            let Some(endpoint) = self.endpoints.get(index) else { continue };
            // Split the time evenly among the remaining endpoints: a powered-off machine uses up its whole share.
            let left = deadline.saturating_duration_since(Instant::now());
            let remaining = u32::try_from(self.endpoints.len() - turn).unwrap_or(u32::MAX);
            self.notify(Contact::Asking(endpoint));
            match dial(self.connector(), endpoint, (left / remaining).min(CONNECT_MAX)).await {
                Ok(stream) => {
                    let mut state = self.state();
                    state.serial += 1;
                    let session = Session {
                        rpc: channel(stream),
                        json: JsonConnection::default(),
                        endpoint: endpoint.as_str().into(),
                        serial: state.serial,
                    };
                    state.first = index;
                    state.session = Some(session.clone());
                    return Ok(session);
                }
                Err(error) => causes.push((endpoint.as_str(), error)),
            }
        }
        self.state().first = (first + 1) % self.endpoints.len().max(1);
        let error = unreached(&causes);
        self.notify(Contact::Failed(&error));
        Err(Failure::unreached(error))
    }

    /// Makes one attempt on one connection. Abandons the connection if there is no reply.
    pub(crate) async fn ask<T, F>(
        &self,
        session: &Session,
        limit: Duration,
        ask: impl FnOnce(CairnClient, Context) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<Result<T, Error>, RpcError>>,
    {
        self.notify(Contact::Asking(&session.endpoint));
        let asked = self.ask_once(session, limit, ask).await;
        match &asked {
            Err(failure) if failure.error.retryable => self.notify(Contact::Failed(&failure.error)),
            _ => self.notify(Contact::Answered),
        }
        asked
    }

    async fn ask_once<T, F>(
        &self,
        session: &Session,
        limit: Duration,
        ask: impl FnOnce(CairnClient, Context) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<Result<T, Error>, RpcError>>,
    {
        let endpoint = &session.endpoint;
        let failure = match timeout(limit, ask(session.rpc.clone(), context())).await {
            Ok(Ok(answer)) => {
                self.state().probed = true;
                return answer.map_err(Failure::answered);
            }
            Ok(Err(RpcError::Send(cause))) => {
                Failure::unreached(Error::unavailable(format!("cannot send to {endpoint}: {cause}")))
            }
            // tarpc sends this error only when a connection has too many requests in flight, so the request was not
            // started. The kind cannot be matched: tarpc writes `WouldBlock` as a signed number and reads it as an
            // unsigned one.
            Ok(Err(RpcError::Server(error))) => {
                return Err(Failure::unreached(Error::unavailable(format!("{endpoint} is busy: {}", error.detail))));
            }
            Ok(Err(_)) if self.is_data_port(endpoint, limit).await => Failure::unreached(self.data_port(endpoint)),
            Ok(Err(error)) => {
                Failure::unanswered(Error::unavailable(format!("lost the connection to {endpoint}: {error}")))
            }
            Err(_) => {
                let limit = format_millis(limit);
                Failure::unanswered(Error::unavailable(format!("no reply from {endpoint} within {limit}")))
            }
        };
        self.leave(session);
        Err(failure)
    }

    /// Returns whether an endpoint that has never replied is a node's data port, by sending it a data plane request.
    /// Checks at most once.
    pub(crate) async fn is_data_port(&self, endpoint: &str, limit: Duration) -> bool {
        if std::mem::replace(&mut self.state().probed, true) {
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
    pub(crate) fn data_port(&self, endpoint: &str) -> Error {
        let message = format!("{endpoint} is the data port of a node (listen.data), which does not accept commands");
        let error = match self.endpoints.len() {
            1 => Error::new(Code::Invalid, message),
            _ => Error::unavailable(message),
        };
        error.hint("use the node's listen.rpc address: ENDPOINT in `cairn node ls`, port 7420 by default")
    }

    fn notify(&self, contact: Contact<'_>) {
        if let Some(notify) = &self.contact {
            notify(contact);
        }
    }

    /// Abandons a connection, so that the next attempt uses the next endpoint.
    pub(crate) fn leave(&self, session: &Session) {
        self.leave_for(session, None);
    }

    /// Works like [`Client::leave`], but continues with the endpoint at `index` if that is given.
    pub(crate) fn leave_for(&self, session: &Session, index: Option<usize>) {
        let mut state = self.state();
        if state.session.as_ref().is_some_and(|s| s.serial == session.serial) {
            state.first = index.unwrap_or(state.first + 1) % self.endpoints.len().max(1);
            state.session = None;
        }
    }

    /// Returns one endpoint's share of the time-out.
    pub(crate) fn share(&self) -> Duration {
        let endpoints = u32::try_from(self.endpoints.len()).unwrap_or(u32::MAX).max(1);
        (self.timeout / endpoints).max(SHARE_MIN).min(self.timeout)
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn shortened(span: Duration) -> Duration {
    span - (span / 10).min(Duration::from_millis(500))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::BoxFuture;

    use super::*;

    /// Only the last endpoint accepts connections. The others never respond, like powered-off machines.
    #[derive(Default)]
    struct Unresponsive(AtomicUsize);

    impl Connect for Unresponsive {
        fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move {
                if endpoint != "last:1" {
                    return std::future::pending().await;
                }
                let (here, mut there) = tokio::io::duplex(1 << 10);
                tokio::spawn(async move {
                    let _ = wire::receive::<Greeting>(&mut there).await;
                    let _ = wire::send(&mut there, &Welcome(Ok(()))).await;
                });
                Ok::<Box<dyn Stream>, _>(Box::new(here))
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_endpoints_leave_time_for_the_others() {
        let endpoints = ["first:1", "second:1", "last:1"].map(str::to_owned).to_vec();
        let client = Client::with_connect(Arc::new(Unresponsive::default()), endpoints, Duration::from_millis(600));
        let session = client.session(client.timeout()).await;
        assert_eq!(session.map(|session| session.endpoint.to_string()).map_err(|f| f.error), Ok("last:1".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_round_rotates_the_first_endpoint() {
        let endpoints = ["first:1", "second:1"].map(str::to_owned).to_vec();
        let client = Client::with_connect(Arc::new(Unresponsive::default()), endpoints, Duration::from_millis(600));
        assert!(client.session(client.timeout()).await.is_err());
        assert_eq!(client.state().first, 1);
    }
}
