//! The connection to one node, whichever release it runs.
//!
//! | The node's release | Connections |
//! |---|---|
//! | 0.3.0 and later | one, for every request |
//! | 0.2.0 | that one, and a second for the requests that it knows only in their forms of 0.1.0 |
//! | 0.1.0 | only the second |
//!
//! Requests are translated only here and in [`v0_1`](super::v0_1).

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::access::IsClosed;
use cairn_client_protocol::api::call::{CairnJsonClient, Call};
use cairn_client_protocol::api::short::Greet;
use cairn_client_protocol::api::upgrade::{ShowLevel, ShowUpgrade};
use cairn_client_protocol::api::{CairnClient, CairnRequest, CairnResponse, Code, Error, Hello};
use cairn_client_protocol::codec::{self, context};
use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::key::Key;
use cairn_client_protocol::wire::WireError;
use cairn_store::id::ClusterId;
use cairn_store::level::Level;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::Value;
use tarpc::client::{self, Channel, Config, RpcError};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use super::dial::{CONNECT_MAX, Connect, DialError, dial, dial_as};
use super::v0_1;

/// The words with which release 0.2.0 rejects the name of a request.
const UNKNOWN_REQUEST: &str = "which does not know the request";

/// Time after a reply in which the next save of a series needs no hello. Later, the hello finds a broken connection
/// before the outcome of a save depends on it.
const SERIES_GAP_MAX: Duration = Duration::from_millis(100);

/// Returns whether `error` says that the node's release lacks the request.
pub fn is_unknown_request(error: &Error) -> bool {
    error.code == Code::Invalid
        && [UNKNOWN_REQUEST, v0_1::UNSUPPORTED_REQUEST].iter().any(|words| error.message.contains(words))
}

/// A node's reply, or the reason why there is none.
pub(crate) type Exchanged<T> = Result<Result<T, Error>, RpcError>;

/// A connection to the service of release 0.1.0.
type OldChannel = Channel<CairnRequest, CairnResponse>;

/// The connection to one node. It closes when the last clone is dropped.
#[derive(Clone)]
pub struct Session {
    pub(crate) endpoint: Arc<str>,
    link: Arc<Link>,
}

struct Link {
    connect: Arc<dyn Connect>,
    service: Service,
    cluster: OnceLock<ClusterId>,
    /// The highest level that the node has reported. A cluster's level never falls.
    level: AtomicU16,
    old: Mutex<OldService>,
    /// Whether any request has had a reply.
    has_replied: AtomicBool,
    is_spent: AtomicBool,
    /// After a save that carried its content: the time of the last reply, and the node's identity.
    series: Mutex<Option<(Instant, Hello)>>,
    /// The key file, and its stamp from before it was read.
    key_file: Option<(PathBuf, FileStamp)>,
}

/// A file's inode and the time of its last change. `None` if the file is missing.
type FileStamp = Option<(u64, i64, i64)>;

fn stamp_of(path: &Path) -> FileStamp {
    path.metadata().ok().map(|about| (about.ino(), about.ctime(), about.ctime_nsec()))
}

#[derive(Default)]
struct OldService {
    /// Opened on first use.
    channel: Arc<OnceCell<OldChannel>>,
    /// The requests that the node has rejected in today's form.
    names: BTreeSet<&'static str>,
}

enum Service {
    Json(CairnJsonClient),
    /// The peer serves only the requests of 0.1.0. It is a node of that release, or a proxy written for it.
    OnlyOld(Hello),
    /// The peer has accepted the greeting of 0.1.0 and answered no request, as a data port of that release does.
    Mute,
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
        let key_file = connect.key_file().map(|path| (path.clone(), stamp_of(&path)));
        let opened = async {
            match dial_as(connect.as_ref(), endpoint, limit, &first).await {
                Ok(stream) => {
                    Ok((Service::Json(CairnJsonClient::new(Config::default(), codec::json(stream)).spawn()), None))
                }
                // A node of 0.1.0 closes the connection, but so does a node that is shutting down.
                Err(error @ DialError::Greeting(WireError::Io(_))) => {
                    let channel = match open_old(connect.as_ref(), endpoint, limit).await {
                        Err(DialError::Connect(_)) => return Err(error),
                        opened => opened?,
                    };
                    let hello = CairnClient::from(channel.clone()).hello(context()).await;
                    Ok((hello.map_or(Service::Mute, Service::OnlyOld), Some(channel)))
                }
                Err(error) => Err(error),
            }
        };
        let (service, old) = timeout(limit, opened).await.unwrap_or(Err(DialError::Timeout(limit)))?;
        let old = Mutex::new(OldService { channel: Arc::new(OnceCell::new_with(old)), names: BTreeSet::new() });
        let (has_replied, is_spent) = (false.into(), false.into());
        let link = Link {
            connect: Arc::clone(connect),
            service,
            cluster: OnceLock::new(),
            level: Level::FIRST.0.into(),
            old,
            has_replied,
            is_spent,
            series: Mutex::default(),
            key_file,
        };
        Ok(Self { endpoint: endpoint.into(), link: Arc::new(link) })
    }

    /// Returns the node's cluster, which is unset until a request has needed it.
    pub(super) fn cluster(&self) -> &OnceLock<ClusterId> {
        &self.link.cluster
    }

    /// Returns whether both are clones of one session.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.link, &other.link)
    }

    /// Returns whether the next attempt needs a new session, though not another endpoint.
    pub(super) fn is_spent(&self) -> bool {
        self.link.is_spent.load(Ordering::Relaxed) || self.has_old_key()
    }

    /// Returns whether the key file has changed since the handshake. A file that is half-written does not count.
    pub(super) fn has_old_key(&self) -> bool {
        self.link.key_file.as_ref().is_some_and(|(path, stamp)| stamp_of(path) != *stamp && Key::read(path).is_ok())
    }

    /// Returns the node's identity, or `None` if it does not arrive within `limit`.
    pub(super) async fn hello(&self, limit: Duration) -> Option<Hello> {
        timeout(limit, self.query(&Greet {})).await.ok()?
    }

    /// Returns the cluster's level, or any earlier one that was at least `needed`. `None` if the node does not say.
    pub(crate) async fn level(&self, needed: Level, wait: Duration) -> Option<Level> {
        let known = Level(self.link.level.load(Ordering::Relaxed));
        if known >= needed || matches!(&self.link.service, Service::OnlyOld(hello) if !hello.has_json_service()) {
            return Some(known);
        }
        let level = match self.query(&ShowLevel {}).await {
            Some(level) => level,
            // Release 0.2.0 lacks that request. Its report needs a right, except in an open cluster.
            None if self.query(&IsClosed {}).await? => Level::SECOND,
            None => self.query(&ShowUpgrade::new(wait)).await?.level,
        };
        self.link.level.fetch_max(level.0, Ordering::Relaxed);
        Some(level)
    }

    /// Sends a request once. Returns `None` after any failure.
    async fn query<C: Call>(&self, request: &C) -> Option<C::Reply> {
        serde_json::from_value(self.exchange(C::NAME, serde_json::to_value(request).ok()?).await.ok()?.ok()?).ok()
    }

    /// Returns the node's identity, if it has committed a save that carried its content, and has just replied.
    pub(crate) fn take_series(&self) -> Option<Hello> {
        let (at, hello) = self.link.series.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        (at.elapsed() <= SERIES_GAP_MAX).then_some(hello)
    }

    /// Records such a save.
    pub(crate) fn continue_series(&self, hello: Hello) {
        *self.link.series.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), hello));
    }

    /// Records that a connection has broken. Returns whether the endpoint deserves a new session, because the node may
    /// only have closed the idle one of two connections.
    pub(super) fn spend_if_split(&self) -> bool {
        let may_be_idle = self.is_split() && self.link.has_replied.load(Ordering::Relaxed);
        self.link.is_spent.fetch_or(may_be_idle, Ordering::Relaxed);
        may_be_idle
    }

    fn is_split(&self) -> bool {
        matches!(self.link.service, Service::Json(_)) && self.old().channel.initialized()
    }

    fn old(&self) -> MutexGuard<'_, OldService> {
        self.link.old.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the node has replied.
    pub(super) fn set_replied(&self) {
        self.link.has_replied.store(true, Ordering::Relaxed);
        if let Some((at, _)) = self.link.series.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            *at = Instant::now();
        }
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
            if session.is_split() && reply.as_ref().is_err_and(|error| error.retryable) {
                session.old().channel = Arc::default();
            }
            Ok(reply)
        }
        .boxed()
    }

    async fn translate(&self, name: &'static str, body: Value) -> Exchanged<Value> {
        let unsent = |why: &str| RpcError::Send(why.into());
        let request = match &self.link.service {
            Service::Json(rpc) => match self.old_form_if_known(name, &body) {
                Some(request) => request,
                None => match rpc.call(context(), name.into(), body.clone()).await? {
                    Err(error) if is_unknown_request(&error) => {
                        self.old().names.insert(name);
                        let Some(request) = v0_1::request(name, body, false) else { return Ok(Err(error)) };
                        request
                    }
                    reply => return Ok(reply),
                },
            },
            Service::OnlyOld(hello) if !hello.has_json_service() => {
                if let Some(reply) = v0_1::implied_reply(name) {
                    return Ok(Ok(reply));
                }
                let Some(request) = v0_1::request(name, body, true) else { return Ok(Err(v0_1::too_old(hello))) };
                request
            }
            // A newer node may merely have dropped the first connection, so the next attempt opens another one.
            Service::OnlyOld(_) => v0_1::request(name, body, false)
                .ok_or_else(|| unsent("it has accepted only the protocol of release 0.1.0"))?,
            Service::Mute => return Err(unsent("it has closed the connection")),
        };
        Ok(v0_1::reply(self.old_channel().await?.call(context(), request).await?))
    }

    /// Returns the old form of a request that the node has already rejected in today's form.
    fn old_form_if_known(&self, name: &str, body: &Value) -> Option<CairnRequest> {
        let is_known = self.old().names.contains(name);
        is_known.then(|| v0_1::request(name, body.clone(), false)).flatten()
    }

    /// Returns a client of the node's service of release 0.1.0.
    pub(crate) async fn old_client(&self) -> Result<CairnClient, RpcError> {
        Ok(self.old_channel().await?.into())
    }

    async fn old_channel(&self) -> Result<OldChannel, RpcError> {
        let channel = Arc::clone(&self.old().channel);
        let opened = channel.get_or_try_init(|| open_old(self.link.connect.as_ref(), &self.endpoint, CONNECT_MAX));
        opened.await.cloned().map_err(|error| RpcError::Send(error.into()))
    }
}

async fn open_old(connect: &dyn Connect, endpoint: &str, limit: Duration) -> Result<OldChannel, DialError> {
    Ok(client::new(Config::default(), codec::transport(dial(connect, endpoint, limit).await?)).spawn())
}
