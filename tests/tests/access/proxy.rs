//! A TCP proxy on loopback in front of one port of a test's node. It records, damages or delays the bytes, or answers
//! the TLS handshake itself.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use cairn_client_protocol::key::Secret;
use cairn_client_protocol::tls::{self, Acceptor, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::RUNTIME;

/// The secret with which the proxy answers handshakes.
pub(super) const PROXY_SECRET: Secret = Secret([66; 32]);
/// Size of the header of a TLS record, in bytes.
const RECORD_HEADER_BYTES: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    ToNode,
    FromNode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// Flips one bit.
    Flip,
    /// Closes the connection.
    Cut,
}

/// The bytes of one connection, indexed by [`Direction`].
pub(super) type Session = [Vec<u8>; 2];

#[derive(Default)]
struct State {
    sessions: Vec<Session>,
    /// The pending damage, and the number of bytes that pass before it.
    armed: Option<(Direction, Damage, usize)>,
    /// Whether each handshake that the proxy answered has succeeded. `None` while the proxy forwards.
    handshakes: Option<Vec<bool>>,
}

/// A running proxy. Dropping it closes its port and its connections.
pub(super) struct Proxy {
    pub(super) address: String,
    state: Arc<Mutex<State>>,
    is_held: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Proxy {
    /// Forwards connections from `address` to `node`.
    pub(super) fn start(address: String, node: &str) -> Self {
        let listener = RUNTIME.block_on(TcpListener::bind(&address)).unwrap();
        let (state, is_held) = (Arc::default(), watch::Sender::new(false));
        let link = Link { node: node.to_owned(), state: Arc::clone(&state), is_held: is_held.subscribe() };
        let task = RUNTIME.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(link.clone().serve(stream));
            }
        });
        Self { address, state, is_held, task }
    }

    /// Returns the bytes of all connections so far, oldest first.
    pub(super) fn sessions(&self) -> Vec<Session> {
        self.state().sessions.clone()
    }

    /// Whether `text` has passed in either direction.
    pub(super) fn has_seen(&self, text: &str) -> bool {
        self.sessions().iter().flatten().any(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
    }

    /// Damages the traffic once, after `bytes` more bytes have passed in this direction.
    pub(super) fn arm(&self, direction: Direction, damage: Damage, bytes: usize) {
        self.state().armed = Some((direction, damage, bytes));
    }

    /// Whether the damage is still pending.
    pub(super) fn is_armed(&self) -> bool {
        self.state().armed.is_some()
    }

    /// Delays new connections until it is called with `false`.
    pub(super) fn hold(&self, is_held: bool) {
        self.is_held.send_replace(is_held);
    }

    /// Answers new connections with the key of [`PROXY_SECRET`], instead of forwarding them.
    pub(super) fn terminate_tls(&self) {
        self.state().handshakes = Some(Vec::new());
    }

    /// Returns whether each handshake since [`Proxy::terminate_tls`] has succeeded.
    pub(super) fn handshakes(&self) -> Vec<bool> {
        self.state().handshakes.clone().unwrap()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The proxy as one connection sees it.
#[derive(Clone)]
struct Link {
    node: String,
    state: Arc<Mutex<State>>,
    is_held: watch::Receiver<bool>,
}

impl Link {
    async fn serve(mut self, mut caller: TcpStream) -> io::Result<()> {
        if self.state.lock().unwrap().handshakes.is_some() {
            return self.answer_handshake(caller).await;
        }
        let session = {
            let sessions = &mut self.state.lock().unwrap().sessions;
            sessions.push(Session::default());
            sessions.len() - 1
        };
        self.is_held.wait_for(|is_held| !is_held).await.map(drop).map_err(io::Error::other)?;
        let mut node = TcpStream::connect(&self.node).await?;
        caller.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (from_caller, to_caller) = caller.split();
        let (from_node, to_node) = node.split();
        tokio::try_join!(
            self.forward(session, Direction::ToNode, from_caller, to_node),
            self.forward(session, Direction::FromNode, from_node, to_caller),
        )
        .map(drop)
    }

    async fn answer_handshake(&self, mut caller: TcpStream) -> io::Result<()> {
        let own = KeyPair::of(&PROXY_SECRET);
        caller.read_u8().await?;
        let is_accepted = Acceptor::new(own.clone(), vec![own])?.accept(caller).await.is_ok();
        self.state.lock().unwrap().handshakes.as_mut().unwrap().push(is_accepted);
        Ok(())
    }

    async fn forward(
        &self,
        session: usize,
        direction: Direction,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let count = from.read(&mut buffer).await?;
            if count == 0 {
                return to.shutdown().await;
            }
            let passing = self.state.lock().unwrap().pass(session, direction, &mut buffer[..count]);
            to.write_all(&buffer[..passing]).await?;
            if passing < count {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
    }
}

impl State {
    /// Records a chunk and applies the pending damage to it. Returns the number of its bytes to forward.
    fn pass(&mut self, session: usize, direction: Direction, chunk: &mut [u8]) -> usize {
        let recorded = &mut self.sessions[session][direction as usize];
        let start = recorded.len();
        recorded.extend_from_slice(chunk);
        let Some((_, damage, left)) = self.armed.filter(|(armed, ..)| *armed == direction) else {
            return chunk.len();
        };
        // A changed length would only make the receiver wait for its time-out.
        let Some(at) = (left..chunk.len()).find(|at| !is_in_record_header(recorded, start + at)) else {
            self.armed = Some((direction, damage, left.saturating_sub(chunk.len())));
            return chunk.len();
        };
        self.armed = None;
        chunk[at] ^= 1;
        if damage == Damage::Cut { at } else { chunk.len() }
    }
}

/// Whether `stream` is a TLS stream, and the byte at offset `at` belongs to the header of one of its records.
fn is_in_record_header(stream: &[u8], at: usize) -> bool {
    let mut record = 0;
    while stream[0] == tls::FIRST_BYTE && record <= at {
        if at < record + RECORD_HEADER_BYTES {
            return true;
        }
        record += RECORD_HEADER_BYTES + usize::from(u16::from_be_bytes([stream[record + 3], stream[record + 4]]));
    }
    false
}
