//! turmoil's network: for nodes as `env::Net`, for clients as `dial::Connect`.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use cairn_client_protocol::key::Key;
use cairn_client_requests::connection::dial::{self, Connect};
use cairn_node::env::{Env, Listener, Net, PayloadLimits, Progress, ReadAt, Sink, Stream};
use cairn_node::transfer::stream;
use cairn_store::id::RequestId;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::timeout;
use turmoil::net::{TcpListener, TcpStream};

use crate::rng::SplitMix;

/// Most connections recorded per machine.
const RECORDS_MAX: usize = 64;
/// Most bytes recorded per connection.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// Time-out for resending a connection's bytes, and for reading the reply. The recipient may be down.
const ECHO_MAX: Duration = Duration::from_secs(2);

/// The simulated network. Addresses are `MACHINE:PORT`.
#[derive(Clone, Debug, Default)]
pub struct SimNet {
    recorder: Option<Recorder>,
}

impl SimNet {
    /// Creates a network that records outgoing traffic.
    pub fn recording(recorder: Recorder) -> Self {
        Self { recorder: Some(recorder) }
    }
}

/// The first bytes that a machine sent on its most recent connections, kept so that they can be replayed later.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<VecDeque<Record>>>);

/// The destination and first bytes of one connection.
#[derive(Clone, Debug)]
struct Record {
    to: String,
    bytes: Arc<Mutex<Vec<u8>>>,
}

impl Recorder {
    fn begin(&self, to: &str) -> Arc<Mutex<Vec<u8>>> {
        let record = Record { to: to.to_owned(), bytes: Arc::default() };
        let bytes = record.bytes.clone();
        let mut records = lock(&self.0);
        if records.len() >= RECORDS_MAX {
            records.pop_front();
        }
        records.push_back(record);
        bytes
    }

    /// Returns the number of recorded connections.
    pub fn len(&self) -> usize {
        lock(&self.0).len()
    }

    /// Whether no connection is recorded.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Resends the bytes of a recorded connection over a new one. A network may duplicate traffic, so the recipient
    /// must recognise it.
    ///
    /// # Errors
    /// The bytes could not be delivered.
    pub async fn echo(&self, index: usize) -> io::Result<()> {
        let record = lock(&self.0).get(index).cloned().ok_or(io::ErrorKind::NotFound)?;
        let bytes = lock(&record.bytes).clone();
        tracing::info!(to = %record.to, bytes = bytes.len(), "replaying a connection");
        let sent = async {
            let mut stream = TcpStream::connect(record.to).await?;
            stream.write_all(&bytes).await?;
            io::Result::Ok(stream)
        };
        let mut stream = timeout(ECHO_MAX, sent).await??;
        // The reply is irrelevant.
        let _ = timeout(ECHO_MAX, stream.read_to_end(&mut Vec::new())).await;
        Ok(())
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

#[async_trait]
impl Net for SimNet {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let (_, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        // turmoil cannot listen on a single address of a machine.
        let listener = TcpListener::bind(format!("0.0.0.0:{port}")).await?;
        tracing::trace!(target: "cairn_sim::net", %address, "listen");
        Ok(Box::new(SimListener { listener, address: address.to_owned() }))
    }

    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(self.connect(address).await?))
    }
}

impl Connect for SimNet {
    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn dial::Stream>>> {
        Box::pin(async move {
            let stream: Box<dyn dial::Stream> = Box::new(SimNet::connect(self, endpoint).await?);
            Ok(stream)
        })
    }
}

/// The simulated network for a client that may have a key. With a key, its connections use the real TLS.
#[derive(Debug)]
pub struct Keyed {
    key: Option<Key>,
    /// The source of the request ids that the client library chooses.
    ids: SplitMix,
}

impl Keyed {
    /// Creates the network of one client. No two clients may have the same seed.
    pub fn new(key: Option<Key>, seed: u64) -> Self {
        Self { key, ids: SplitMix::of(seed, "request ids", 0) }
    }
}

impl Connect for Keyed {
    fn new_request(&self) -> RequestId {
        self.ids.request()
    }

    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn dial::Stream>>> {
        Box::pin(async move {
            let stream = SimNet::default().connect(endpoint).await?;
            match &self.key {
                Some(key) => dial::encrypt(stream, key, None).await,
                None => Ok(Box::new(stream) as Box<dyn dial::Stream>),
            }
        })
    }
}

impl SimNet {
    async fn connect(&self, address: &str) -> io::Result<SimStream> {
        tracing::trace!(target: "cairn_sim::net", %address, "dial");
        let stream = TcpStream::connect(address).await?;
        tracing::trace!(target: "cairn_sim::net", %address, "connected");
        let sent = self.recorder.as_ref().map(|recorder| recorder.begin(address));
        Ok(SimStream { stream, sent })
    }
}

struct SimListener {
    listener: TcpListener,
    address: String,
}

#[async_trait]
impl Listener for SimListener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        let (stream, from) = self.listener.accept().await?;
        tracing::trace!(target: "cairn_sim::net", address = %self.address, %from, "accepted");
        Ok((Box::new(SimStream { stream, sent: None }), from.to_string()))
    }

    fn address(&self) -> String {
        self.address.clone()
    }
}

/// One connection. Payloads are copied through it like any other data.
struct SimStream {
    stream: TcpStream,
    /// The sent bytes, if the connection is recorded.
    sent: Option<Arc<Mutex<Vec<u8>>>>,
}

#[async_trait]
impl Stream for SimStream {
    async fn send_payload(
        mut self: Box<Self>,
        env: &Env,
        file: Arc<dyn ReadAt>,
        offset: u64,
        limits: PayloadLimits,
        progress: Progress,
    ) -> io::Result<Box<dyn Stream>> {
        stream::send(&mut *self, env, file, offset, limits, &progress).await?;
        Ok(self)
    }

    async fn receive_payload(
        mut self: Box<Self>,
        env: &Env,
        length: u64,
        sink: Box<dyn Sink>,
        limits: PayloadLimits,
    ) -> io::Result<Box<dyn Stream>> {
        stream::receive(&mut *self, env, length, sink, limits).await?;
        Ok(self)
    }
}

impl AsyncRead for SimStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if let (Poll::Ready(Ok(count)), Some(sent)) = (&written, &self.sent) {
            let mut sent = lock(sent);
            let room = RECORD_BYTES_MAX - sent.len();
            sent.extend(bytes.iter().take((*count).min(room)));
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
