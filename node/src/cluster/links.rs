//! Outgoing connections to other members: dialling, handshake and reuse.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::{CairnClient, Hello};
use cairn_client_protocol::codec;
use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::tls::{KeyPair, Pin};
use cairn_client_protocol::wire::{self, Greeting, Refusal, RefusalCode, Welcome, WireError};
use cairn_store::id::{Incarnation, NodeId};
use cairn_store::level::Level;
use tarpc::client::RpcError;
use tokio::sync::watch;

use super::contact::Contacts;
use super::idle::Idle;
use super::spacing::Spacing;
use crate::cluster::encrypted;
pub use crate::cluster::encrypted::Port;
use crate::cluster::identity::Identity;
use crate::cluster::keyring::KeyStore;
use crate::env::{Env, Stream};
use crate::raft::View;
use crate::raft::rpc::PeerClient;
use crate::raft::types::Peer;
use crate::support::limits::Limits;

/// Shortest silence for which a connection is discarded. All requests share it, and a client can choose any time-out.
const SILENCE_MIN: Duration = Duration::from_millis(50);

/// Reason why connecting to a member failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// This node does not know the member's address.
    #[error("its address is unknown")]
    Unknown(NodeId),
    /// Connecting or the handshake timed out.
    #[error("it did not reply in time")]
    Timeout(NodeId),
    /// The connection could not be established.
    #[error("it cannot be reached: {}", Cause(.1))]
    Io(NodeId, io::Error),
    /// The handshake failed, or its reply was invalid.
    #[error("{1}")]
    Wire(NodeId, WireError),
    /// The member refused the connection.
    #[error("it refused the connection: {1}")]
    Refused(NodeId, Refusal),
}

/// Reason why a request to a member got no reply.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// Connecting failed, so the request was not sent.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The connection broke before the reply arrived.
    #[error("the connection broke: {1}")]
    Broken(NodeId, RpcError),
    /// The request timed out.
    #[error("it did not reply in time")]
    Silent(NodeId),
}

/// The parameters of a TLS handshake: the port, the key to present, the key to expect, and whether the cluster was
/// closed when that key was looked up.
type Tls<'a> = (Port, &'a KeyPair, Pin, bool);

/// Connections to other members.
pub struct Links {
    env: Env,
    identity: Identity,
    handshake: Duration,
    supports: Level,
    view: watch::Receiver<View>,
    kept: Mutex<BTreeMap<NodeId, PeerClient>>,
    /// This node's keys.
    pub keys: KeyStore,
    /// Connections to data ports that are kept between transfers.
    pub idle: Idle,
    /// The last attempt to connect to each member.
    pub contacts: Contacts,
    /// The times of Raft's messages to each member.
    pub spacing: Spacing,
    /// Addresses of members that have moved and could not register that yet.
    moved: Mutex<BTreeMap<NodeId, Peer>>,
    /// Set when a member reports that this node was removed from both the cluster and Raft's membership.
    removed: AtomicBool,
    /// The nodes that have reported that, but may be former members themselves.
    doubted: Mutex<BTreeSet<NodeId>>,
}

impl Links {
    /// Creates the set without opening any connection.
    pub fn new(
        env: Env,
        identity: Identity,
        keys: KeyStore,
        spacing: Spacing,
        limits: &Limits,
        supports: Level,
        view: watch::Receiver<View>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env,
            identity,
            handshake: limits.handshake,
            spacing,
            supports,
            view,
            kept: Mutex::default(),
            keys,
            idle: Idle::default(),
            contacts: Contacts::default(),
            moved: Mutex::default(),
            removed: AtomicBool::default(),
            doubted: Mutex::default(),
        })
    }

    /// Sends a request to a member over the cached connection.
    ///
    /// A connection that breaks or gives no reply within `limit` is discarded, because TCP can take 15 minutes to
    /// notice a partition. `limit` also applies to opening a new connection.
    pub async fn ask<T, F>(
        &self,
        to: NodeId,
        limit: Duration,
        ask: impl FnOnce(PeerClient) -> F,
    ) -> Result<T, AskError>
    where
        F: Future<Output = Result<T, RpcError>>,
    {
        let peer = self.env.timeout(limit, self.peer(to)).await.unwrap_or(Err(LinkError::Timeout(to)))?;
        let failed = match self.env.timeout(limit, ask(peer)).await {
            Some(Ok(answer)) => return Ok(answer),
            Some(Err(e)) => AskError::Broken(to, e),
            None if limit < SILENCE_MIN => return Err(AskError::Silent(to)),
            None => AskError::Silent(to),
        };
        self.forget(to);
        Err(failed)
    }

    /// Discards the cached connection, which may lead to a dead machine. The next request opens a new one.
    pub fn forget(&self, to: NodeId) {
        self.lock().remove(&to);
    }

    /// Returns the cached connection for short messages, opening one if necessary.
    async fn peer(&self, to: NodeId) -> Result<PeerClient, LinkError> {
        if let Some(client) = self.lock().get(&to) {
            return Ok(client.clone());
        }
        // Boxed, so that this large and rarely used future does not enlarge every request's future.
        let client = Box::pin(self.open(to, None)).await?;
        let removed = self.view.borrow().state.removed.clone();
        let mut kept = self.lock();
        kept.retain(|node, _| !removed.contains_key(node));
        kept.insert(to, client.clone());
        Ok(client)
    }

    /// Opens a dedicated connection. `known` is the member's entry in Raft's membership, used until the replicated
    /// state lists it.
    pub async fn open(&self, to: NodeId, known: Option<&Peer>) -> Result<PeerClient, LinkError> {
        Ok(self.client_over(self.dial(to, Port::Rpc, known).await?))
    }

    /// Opens a dedicated connection that is encrypted even in an open cluster.
    pub async fn open_encrypted(&self, to: NodeId) -> Result<PeerClient, LinkError> {
        let (address, incarnation) = self.address(to, Port::Rpc, None)?;
        Ok(self.client_over(self.greet_encrypted(&address, Port::Rpc, (to, incarnation)).await?))
    }

    /// Returns a client for a connection. One from before the cluster was closed ends with the close, because it may
    /// lead to an impostor.
    fn client_over(&self, stream: Box<dyn Stream>) -> PeerClient {
        let (is_from_before, mut keys) = (!stream.is_trusted(), self.keys.watch());
        let new = PeerClient::new(tarpc::client::Config::default(), codec::transport(stream));
        let dispatch = new.dispatch;
        self.env.spawn(async move {
            // A caller that waits for a reply notices when the connection closes.
            tokio::select! {
                biased;
                true = async { keys.wait_for(|keys| keys.ring.is_closed).await.is_ok() }, if is_from_before => {}
                _ = dispatch => {}
            }
        });
        new.client
    }

    /// Connects to a member and completes the handshake.
    pub async fn dial(&self, to: NodeId, port: Port, known: Option<&Peer>) -> Result<Box<dyn Stream>, LinkError> {
        let (address, incarnation) = self.address(to, port, known)?;
        let greeted = self.greet(&address, port, (to, incarnation)).await;
        if port == Port::Rpc {
            self.contacts.record(to, &address, greeted.as_ref().err(), self.env.clock.now());
        }
        greeted
    }

    /// Connects to `address` and completes the handshake, which fails unless the member `to` listens there.
    async fn greet(
        &self,
        address: &str,
        port: Port,
        to: (NodeId, Incarnation),
    ) -> Result<Box<dyn Stream>, LinkError> {
        if self.is_closed() {
            return self.greet_encrypted(address, port, to).await;
        }
        let level = self.view.borrow().state.level;
        let raised = self.introduced_level();
        let greeted = match self.greet_at(level, address, to, None).await {
            // The cluster's level was raised while this node was down or unreachable.
            Err(LinkError::Refused(_, refusal)) if level < raised && refusal.code == RefusalCode::Protocol => {
                self.greet_at(raised, address, to, None).await
            }
            greeted => greeted,
        };
        match &greeted {
            // The cluster may have been closed in the meantime.
            Err(LinkError::Refused(_, refusal)) if refusal.code == RefusalCode::Stranger => {
                self.greet_encrypted(address, port, to).await.or(greeted)
            }
            _ => greeted,
        }
    }

    /// Connects with TLS and this node's own key. A member that lags too far behind to know that key asks for the
    /// cluster's instead, and may know only an older one. It may also catch up in between.
    async fn greet_encrypted(
        &self,
        address: &str,
        port: Port,
        to: (NodeId, Incarnation),
    ) -> Result<Box<dyn Stream>, LinkError> {
        let (keys, is_closed) = (self.keys.now(), self.is_closed());
        let member = self.view.borrow().state.access.nodes.get(&to.0).map(|known| Pin::Member(known.member));
        let pin = member.or_else(|| self.cluster_pin()).ok_or(LinkError::Unknown(to.0))?;
        let level = self.introduced_level();
        let mut greeted = self.greet_at(level, address, to, Some((port, &keys.member, pin, is_closed))).await;
        for key in keys.cluster.iter().rev().chain([&keys.member]) {
            if !matches!(&greeted, Err(LinkError::Refused(_, refusal)) if refusal.code == RefusalCode::Other) {
                break;
            }
            greeted = self.greet_at(level, address, to, Some((port, key, pin, is_closed))).await;
        }
        greeted
    }

    /// Returns the level to state in an introduction. It is not the highest level that this program supports, because
    /// a member with an older program refuses a level above its own.
    fn introduced_level(&self) -> Level {
        self.level().max(Level::SECOND).min(self.supports)
    }

    /// Returns the release of this node's program.
    pub fn version(&self) -> &'static str {
        if self.supports < Level::NEWEST { self.supports.release() } else { env!("CARGO_PKG_VERSION") }
    }

    /// Connects with the handshake of a cluster at `level`.
    async fn greet_at(
        &self,
        level: Level,
        address: &str,
        to: (NodeId, Incarnation),
        tls: Option<Tls<'_>>,
    ) -> Result<Box<dyn Stream>, LinkError> {
        let (id, from) = (to.0, (self.identity.node, self.identity.incarnation));
        let greeted = async {
            let mut stream = self.connect(address, tls).await.map_err(|e| LinkError::Io(id, e))?;
            let cluster = self.identity.cluster;
            let first = match level {
                Level::FIRST => First::Greeting(Greeting::Node { cluster, from, to }),
                level => First::Introduction(Introduction::member(cluster, level, from, to)),
            };
            first.send(&mut stream).await.map_err(|e| LinkError::Wire(id, e))?;
            let Welcome(welcome) = wire::receive(&mut stream).await.map_err(|e| LinkError::Wire(id, e))?;
            welcome.map_err(|e| {
                if e.code == RefusalCode::Removed && self.believes_removal(id) {
                    self.removed.store(true, Ordering::Relaxed);
                }
                LinkError::Refused(id, e)
            })?;
            Ok(stream)
        };
        self.env.timeout(self.handshake, greeted).await.unwrap_or(Err(LinkError::Timeout(id)))
    }

    /// Notes that `node` reports this node's removal, and returns whether to believe it. A node that is removed before it
    /// has caught up never learns of its own join, so it believes a majority of the members that it knows, but no single one.
    fn believes_removal(&self, node: NodeId) -> bool {
        if !self.may_be_former_member(node) {
            return true;
        }
        let known = self.view.borrow().state.members.clone();
        let mut doubted = self.doubted.lock().unwrap_or_else(PoisonError::into_inner);
        doubted.insert(node);
        // The replay may have shown that a reporter was removed itself.
        doubted.retain(|reporter| known.contains_key(reporter));
        doubted.len() > (known.len() / 2).max(1)
    }

    /// Whether this node knows the key of `node` only from a state before its own join.
    fn may_be_former_member(&self, node: NodeId) -> bool {
        let (keys, view) = (self.keys.now(), self.view.borrow());
        keys.ring.is_ahead_of(&view.state) && view.state.access.nodes.contains_key(&node)
    }

    async fn connect(&self, address: &str, tls: Option<Tls<'_>>) -> io::Result<Box<dyn Stream>> {
        let stream = self.env.net.dial(address).await?;
        match tls {
            Some((port, own, pin, is_closed)) => encrypted::connect(stream, port, own, pin, is_closed).await,
            None => Ok(stream),
        }
    }

    fn cluster_pin(&self) -> Option<Pin> {
        self.keys.now().ring.pin.or(self.view.borrow().state.access.cluster_key).map(Pin::Cluster)
    }

    /// Whether the cluster is closed. A node that has just joined knows this only from its keyring.
    pub fn is_closed(&self) -> bool {
        self.keys.now().ring.is_closed || self.view.borrow().state.access.is_closed
    }

    /// Returns the lowest level that the cluster is known to have.
    pub fn level(&self) -> Level {
        let applied = self.view.borrow().state.level;
        if self.is_closed() { applied.max(Level::KEYS) } else { applied }
    }

    /// Asks the service at `address` which node it is. Returns `None` if it does not reply in time.
    pub async fn hello(&self, address: &str) -> Option<Hello> {
        let keys = self.keys.now();
        let tls = self.cluster_pin().map(|pin| (Port::Rpc, &keys.operator, pin, self.is_closed()));
        if !self.is_closed() {
            let hello = self.hello_with(address, None).await;
            // Only a refusal suggests that the cluster has been closed in the meantime.
            if !matches!(hello, Some(Err(_))) {
                return hello?.ok();
            }
        }
        self.hello_with(address, Some(tls?)).await?.ok()
    }

    async fn hello_with(&self, address: &str, tls: Option<Tls<'_>>) -> Option<Result<Hello, Refusal>> {
        let asked = async {
            let mut stream = self.connect(address, tls).await.ok()?;
            wire::send(&mut stream, &Greeting::Client).await.ok()?;
            if let Welcome(Err(refusal)) = wire::receive(&mut stream).await.ok()? {
                return Some(Err(refusal));
            }
            let new = CairnClient::new(tarpc::client::Config::default(), codec::transport(stream));
            let dispatch = new.dispatch;
            self.env.spawn(async move {
                // The caller that waits for the reply notices when the connection closes.
                let _ = dispatch.await;
            });
            new.client.hello(codec::context()).await.ok().map(Ok)
        };
        self.env.timeout(self.handshake, asked).await.flatten()
    }

    /// Returns whether a member is reachable at its registered address.
    pub async fn is_registered(&self, node: NodeId) -> bool {
        let Some((address, incarnation)) = self.registered(node, Port::Rpc, None) else { return false };
        self.greet(&address, Port::Rpc, (node, incarnation)).await.is_ok()
    }

    /// Returns whether a member votes, according to the applied entries.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.view.borrow().membership.voter_ids().any(|voter| voter == node.0)
    }

    /// Returns the number of members that do not vote, according to the applied entries.
    pub(super) fn non_voters(&self) -> usize {
        let view = self.view.borrow();
        view.state.members.len().saturating_sub(view.membership.voter_ids().count())
    }

    /// Overrides a member's registered address, or removes the override if `to` is `None`. Returns whether anything
    /// changed.
    pub fn redirect(&self, node: NodeId, to: Option<Peer>) -> bool {
        let mut moved = self.moved();
        let before = match to.clone() {
            Some(peer) => moved.insert(node, peer),
            None => moved.remove(&node),
        };
        before != to
    }

    /// Whether a member has reported that this node was removed from the cluster.
    pub fn was_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Returns the address at which a member was last found, or else its registered one.
    fn address(&self, to: NodeId, port: Port, known: Option<&Peer>) -> Result<(String, Incarnation), LinkError> {
        let moved = self.moved().get(&to).and_then(|peer| address_of(peer, port));
        moved.or_else(|| self.registered(to, port, known)).ok_or(LinkError::Unknown(to))
    }

    /// Returns the address of a member in the replicated state, or else in Raft's membership.
    fn registered(&self, to: NodeId, port: Port, known: Option<&Peer>) -> Option<(String, Incarnation)> {
        if let Some(member) = self.view.borrow().state.members.get(&to) {
            let address = match port {
                Port::Rpc => &member.profile.rpc,
                Port::Data => &member.profile.data,
            };
            return Some((address.clone(), member.incarnation));
        }
        address_of(known?, port)
    }

    fn moved(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerClient>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn address_of(peer: &Peer, port: Port) -> Option<(String, Incarnation)> {
    let address = match port {
        Port::Rpc => &peer.rpc,
        Port::Data => &peer.data,
    };
    Some((address.clone(), peer.incarnation?))
}
