//! A client's endpoints and time-out, and the choice of the node to which its clones share one connection.
//!
//! All timers are tokio's, so the same code runs in a simulation that supplies its own [`Connect`].

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use cairn_client_files::tree::Owner;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::codec::PATIENCE_MAX;
use cairn_store::id::{ClusterId, RequestId};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::dial::{CONNECT_MAX, Connect, DialError, SocketConnect, unreached};
use super::resident::{ONE_CLUSTER, Residence};
use super::retry::Failure;
use super::session::Session;

/// Maximum time-out of a client. Longer ones would overflow.
pub const TIMEOUT_MAX: Duration = PATIENCE_MAX;

/// Minimum time for one attempt on a connection before the next endpoint is tried.
const SHARE_MIN: Duration = Duration::from_secs(1);
/// Time that each endpoint gets to name its cluster at the start of a program. A slower one is checked on its first use.
const SURVEY_MAX: Duration = Duration::from_millis(500);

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

#[derive(Debug, Default)]
struct State {
    session: Option<Session>,
    /// Index of the endpoint to try first.
    first: usize,
    /// Whether a request has ever received a reply or the data port check has run. The check runs at most once.
    probed: bool,
}

/// A client of a cluster. Clones are cheap and share one connection.
#[derive(Clone)]
pub struct Client {
    connect: Arc<dyn Connect>,
    endpoints: Arc<[String]>,
    /// The endpoints that were learned from the cluster. They are tried after the configured ones.
    spares: Arc<Mutex<Vec<String>>>,
    timeout: Duration,
    state: Arc<Mutex<State>>,
    contact: Option<OnContact>,
    file_owner: Owner,
    residence: Option<Arc<Mutex<Residence>>>,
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
            spares: Arc::default(),
            timeout,
            state: Arc::default(),
            contact: None,
            file_owner: Owner::default(),
            residence: None,
        }
    }

    /// Creates a client for another endpoint that opens connections in the same way.
    pub fn redirected(&self, endpoint: String, timeout: Duration) -> Self {
        self.with_endpoints(vec![endpoint], timeout)
    }

    /// Creates a client with another time-out that opens its own connections in the same way.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { spares: Arc::clone(&self.spares), ..self.with_endpoints(self.endpoints.to_vec(), timeout) }
    }

    /// Creates a client for other endpoints of the same cluster that opens its own connections in the same way.
    #[must_use]
    pub fn with_endpoints(&self, endpoints: Vec<String>, timeout: Duration) -> Self {
        Self {
            residence: self.residence.clone(),
            ..Self::with_connect(Arc::clone(&self.connect), endpoints, timeout)
        }
    }

    /// Creates the client of a long-running program that `cluster` has admitted. It and the clients that are made from
    /// it use no endpoint of another cluster, and wait for a new key when theirs is refused. `home` is the endpoint of
    /// an agent's own node.
    ///
    /// # Errors
    /// An endpoint belongs to another cluster.
    pub async fn resident_in(&self, cluster: ClusterId, home: Option<String>) -> Result<Self, Error> {
        let cluster_of = async |endpoint| {
            let session = Session::open(&self.connect, endpoint, SURVEY_MAX).await.ok()?;
            Some((endpoint, session.hello(SURVEY_MAX).await?.cluster))
        };
        let mut residence = Residence::new(cluster, home);
        let surveyed = self.endpoints.iter().filter(|_| self.endpoints.len() > 1);
        for (endpoint, other) in
            join_all(surveyed.map(|endpoint| cluster_of(endpoint.as_str()))).await.into_iter().flatten()
        {
            if !residence.accept(endpoint, other) {
                let message =
                    format!("the endpoints belong to different clusters: {endpoint} is in {other}, not in {cluster}");
                return Err(Error::new(Code::Invalid, message).hint(ONE_CLUSTER));
            }
        }
        Ok(Self { residence: Some(Arc::new(Mutex::new(residence))), ..self.with_timeout(self.timeout) })
    }

    pub(super) fn is_resident(&self) -> bool {
        self.residence.is_some()
    }

    /// Records that a node has refused the key, and returns whether to retry because a new key may follow.
    pub(crate) fn awaits_key(&self, has_key_ended: bool) -> bool {
        let is_node_removed = has_key_ended && self.connect.key_file().is_none();
        self.residence().is_some_and(|mut residence| residence.awaits_key(is_node_removed, Instant::now()))
    }

    fn residence(&self) -> Option<std::sync::MutexGuard<'_, Residence>> {
        self.residence.as_ref().map(|residence| residence.lock().unwrap_or_else(PoisonError::into_inner))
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

    /// Returns a new request id.
    pub fn new_request(&self) -> RequestId {
        self.connect.new_request()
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

    /// Returns the current connection, or connects to the first endpoint that replies.
    pub(crate) async fn session(&self, left: Duration) -> Result<Session, Failure> {
        let current = self.state().session.clone();
        if let Some(session) = current.filter(|session| !session.is_spent()) {
            return Ok(session);
        }
        let first = self.state().first;
        let endpoints: Vec<String> = self.endpoints.iter().chain(self.spares().iter()).cloned().collect();
        let (mut causes, deadline) = (Vec::new(), Instant::now() + left);
        for turn in 0..endpoints.len() {
            let index = (first + turn) % endpoints.len();
            let Some(endpoint) = endpoints.get(index) else { continue };
            // Split the time evenly among the remaining endpoints: a powered-off machine uses up its whole share.
            let left = deadline.saturating_duration_since(Instant::now());
            // Spare endpoints take no time from the configured ones.
            let sharing = if index < self.endpoints.len() { self.endpoints.len() } else { endpoints.len() };
            let remaining = u32::try_from(sharing.saturating_sub(turn).max(1)).unwrap_or(u32::MAX);
            self.notify(Contact::Asking(endpoint));
            match self.open(endpoint, (left / remaining).min(CONNECT_MAX)).await {
                Ok(session) => {
                    let mut state = self.state();
                    state.first = index;
                    state.session = Some(session.clone());
                    return Ok(session);
                }
                Err(error) => causes.push((endpoint.as_str(), error)),
            }
        }
        self.state().first = (first + 1) % endpoints.len().max(1);
        let mut error = unreached(&causes);
        if error.code == Code::Denied {
            error.retryable |= self.awaits_key(causes.iter().any(|(_, cause)| cause.has_key_ended()));
        }
        self.notify(Contact::Failed(&error));
        Err(Failure::unreached(error))
    }

    /// Connects within `limit`. A resident client also checks the node's cluster.
    pub(super) fn open<'a>(
        &'a self,
        endpoint: &'a str,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Session, DialError>> {
        Box::pin(async move {
            let begun = Instant::now();
            let session = Session::open(&self.connect, endpoint, limit).await?;
            if self.is_resident() {
                let cluster = session
                    .hello(limit.saturating_sub(begun.elapsed()))
                    .await
                    .ok_or(DialError::Timeout(limit))?
                    .cluster;
                if self.residence().is_some_and(|mut residence| !residence.accept(endpoint, cluster)) {
                    return Err(DialError::Connect(io::Error::other(format!(
                        "it belongs to another cluster, {cluster}"
                    ))));
                }
            }
            Ok(session)
        })
    }

    pub(crate) fn notify(&self, contact: Contact<'_>) {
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
        if state.session.as_ref().is_some_and(|current| current.is(session)) {
            state.first = index.unwrap_or(state.first + 1) % self.endpoint_count().max(1);
            state.session = None;
        }
    }

    /// Records that the endpoints are not data ports, or are being checked. Returns whether that was known already.
    pub(super) fn set_probed(&self) -> bool {
        std::mem::replace(&mut self.state().probed, true)
    }

    /// Returns one endpoint's share of the time-out.
    pub(crate) fn share(&self) -> Duration {
        let endpoints = u32::try_from(self.endpoint_count()).unwrap_or(u32::MAX).max(1);
        (self.timeout / endpoints).max(SHARE_MIN).min(self.timeout)
    }

    /// Returns the number of configured and spare endpoints.
    pub(super) fn endpoint_count(&self) -> usize {
        self.endpoints.len() + self.spares().len()
    }

    pub(super) fn spares(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.spares.lock().unwrap_or_else(PoisonError::into_inner)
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
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::connection::dial::Stream;
    use cairn_client_protocol::introduction::First;
    use cairn_client_protocol::wire::{self, Welcome};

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
                    let _ = First::receive(&mut there).await;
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
