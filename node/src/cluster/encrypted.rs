//! A connection inside TLS.
//!
//! - `records`: transfers a payload as TLS records, like the messages around it;
//! - `blocks`: encrypts a large payload between two members, which travels on the socket between two records.

mod blocks;
mod records;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use async_trait::async_trait;
use cairn_client_protocol::tls::{self, Acceptor, KeyPair, TlsStream};
use cairn_store::access::PublicKey;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, Empty, ReadBuf};
use tokio_util::either::Either;

use crate::env::{Env, PayloadLimits, Progress, ReadAt, Sink, Stream};
use blocks::{Cipher, Decrypting, Encrypting, KEY_BYTES, WIRE_BLOCK_BYTES};

/// Smallest payload that travels in blocks, in bytes. Blocks cost one more round trip. Part of the protocol.
const BLOCKS_FROM_BYTES: u64 = 1 << 20;
/// The byte with which a receiver states that it has stopped reading records. TLS reads ahead, and would otherwise
/// consume the start of the first block.
const READY: u8 = 1;
/// The label under which the keys of payloads are exported from the TLS session.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-cairn-payload";

/// The socket under TLS. It is absent while it carries blocks.
type Socket = Either<Box<dyn Stream>, Empty>;

/// One of a member's ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The service port.
    Rpc,
    /// The data plane's port.
    Data,
}

impl Port {
    /// Adds a read buffer, because the TLS library reads only 4 KiB at a time. A busy node has hundreds of them.
    fn buffered(self, stream: Box<dyn Stream>) -> BufReader<Socket> {
        BufReader::with_capacity(if self == Self::Data { 32 << 10 } else { 8 << 10 }, Either::Left(stream))
    }
}

/// Performs the handshake of the connecting side. `is_trusted` says whether `pin` comes from a closed cluster.
///
/// # Errors
/// The connection broke, or the peer does not hold the pinned key.
pub async fn connect(
    stream: Box<dyn Stream>,
    port: Port,
    own: &KeyPair,
    pin: tls::Pin,
    is_trusted: bool,
) -> io::Result<Box<dyn Stream>> {
    match tls::connect(port.buffered(stream), own, pin).await {
        Ok(stream) => Ok(Box::new(Encrypted { is_trusted, ..Encrypted::new(stream) })),
        Err(error) if tls::is_other_key(&error) => {
            Err(io::Error::new(io::ErrorKind::PermissionDenied, "another node listens at its address"))
        }
        Err(error) => Err(error),
    }
}

/// Performs the handshake of the accepting side, after the first byte has been read. Also returns the peer's key.
///
/// # Errors
/// The connection broke, or the handshake failed.
pub async fn accept(
    stream: Box<dyn Stream>,
    port: Port,
    acceptor: &Acceptor,
) -> io::Result<(Box<dyn Stream>, Option<PublicKey>)> {
    let (stream, key) = acceptor.accept(port.buffered(stream)).await?;
    Ok((Box::new(Encrypted::new(stream)), key))
}

struct Encrypted {
    tls: TlsStream<BufReader<Socket>>,
    /// Number of payloads that have travelled in blocks, in either direction.
    payloads: u64,
    is_trusted: bool,
}

impl Encrypted {
    fn new(tls: TlsStream<BufReader<Socket>>) -> Self {
        Self { tls, payloads: 0, is_trusted: false }
    }

    /// Whether a payload of `length` bytes travels in blocks. Both ends come to the same result.
    fn uses_blocks(&self, length: u64) -> bool {
        length >= BLOCKS_FROM_BYTES && tls::is_between_members(&self.tls)
    }

    /// Derives the cipher of the next payload from the TLS session (RFC 8446, section 7.5).
    fn next_cipher(&mut self, is_sender: bool, length: u64) -> io::Result<Cipher> {
        self.payloads += 1;
        let is_from_client = matches!(self.tls, TlsStream::Client(_)) == is_sender;
        let context = [&[u8::from(is_from_client)], self.payloads.to_be_bytes().as_slice()].concat();
        let (key, context) = ([0; KEY_BYTES], Some(context.as_slice()));
        let key = match &self.tls {
            TlsStream::Client(tls) => tls.get_ref().1.export_keying_material(key, EXPORTER_LABEL, context),
            TlsStream::Server(tls) => tls.get_ref().1.export_keying_material(key, EXPORTER_LABEL, context),
        };
        Cipher::new(&key.map_err(io::Error::other)?, length)
    }

    /// Takes the socket from under TLS, until [`Encrypted::with_socket`] puts it back.
    fn take_socket(&mut self) -> io::Result<Box<dyn Stream>> {
        match std::mem::replace(self.tls.get_mut().0.get_mut(), Either::Right(tokio::io::empty())) {
            Either::Left(socket) => Ok(socket),
            Either::Right(_) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn with_socket(mut self: Box<Self>, socket: Box<dyn Stream>) -> Box<dyn Stream> {
        *self.tls.get_mut().0.get_mut() = Either::Left(socket);
        self
    }
}

#[async_trait]
impl Stream for Encrypted {
    fn is_trusted(&self) -> bool {
        self.is_trusted
    }

    fn move_here(&mut self) {
        if let Either::Left(socket) = self.tls.get_mut().0.get_mut() {
            socket.move_here();
        }
    }

    async fn send_payload(
        mut self: Box<Self>,
        env: &Env,
        file: Arc<dyn ReadAt>,
        offset: u64,
        limits: PayloadLimits,
        progress: Progress,
    ) -> io::Result<Box<dyn Stream>> {
        let length = file.size().saturating_sub(offset);
        if !self.uses_blocks(length) {
            return records::send(self, env, file, offset, limits, progress).await;
        }
        let ready = async {
            self.flush().await?;
            self.read_u8().await
        };
        if env.timeout(limits.idle, ready).await.ok_or(io::ErrorKind::TimedOut)?? != READY {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the receiver does not expect a payload"));
        }
        let blocks = Arc::new(Encrypting::new(self.next_cipher(true, length)?, file, offset));
        let limits = PayloadLimits { block_bytes: WIRE_BLOCK_BYTES, ..limits };
        let socket = self.take_socket()?.send_payload(env, blocks, 0, limits, capped(progress, length)).await?;
        Ok(self.with_socket(socket))
    }

    async fn receive_payload(
        mut self: Box<Self>,
        env: &Env,
        length: u64,
        sink: Box<dyn Sink>,
        limits: PayloadLimits,
    ) -> io::Result<Box<dyn Stream>> {
        if !self.uses_blocks(length) {
            return records::receive(self, env, length, sink, limits).await;
        }
        let ready = async {
            self.write_u8(READY).await?;
            self.flush().await
        };
        env.timeout(limits.idle, ready).await.ok_or(io::ErrorKind::TimedOut)??;
        let cipher = self.next_cipher(false, length)?;
        let (wire_bytes, sink) = (cipher.wire_bytes(), Box::new(Decrypting::new(cipher, sink)));
        let limits = PayloadLimits { block_bytes: WIRE_BLOCK_BYTES, ..limits };
        let socket = self.take_socket()?.receive_payload(env, wire_bytes, sink, limits).await?;
        Ok(self.with_socket(socket))
    }
}

/// Returns a callback that reports at most `length` bytes in total, so that the tags do not count.
fn capped(progress: Progress, length: u64) -> Progress {
    let sent = AtomicU64::new(0);
    Arc::new(move |bytes| progress(bytes.min(length.saturating_sub(sent.fetch_add(bytes, Ordering::Relaxed)))))
}

impl AsyncRead for Encrypted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.tls).poll_read(cx, buf) {
            // Peers close their connections without TLS's farewell. Every message states its length, so a truncated
            // one is still detected.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            other => other,
        }
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}
