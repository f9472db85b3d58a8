//! TCP and Unix sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use cairn_client_requests::connection::dial;
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixSocket, UnixStream};

use super::payload;
use super::resolver::Names;
use crate::env::{Env, Listener, Net, Pace, PayloadLimits, Progress, ReadAt, Sink, Stream};

/// Maximum number of connections waiting to be accepted.
const BACKLOG: u32 = 1024;
/// The same for a Unix socket, whose clients fail instead of waiting. The kernel lowers it to `net.core.somaxconn`.
const UNIX_BACKLOG: u32 = 1 << 16;

/// Idle time before the first keep-alive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(20);
/// Interval between keep-alive probes.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// Number of unanswered probes after which the connection is closed.
const KEEPALIVE_TRIES: u32 = 4;

/// The kernel's sockets.
#[derive(Default)]
pub struct SocketNet {
    names: Names,
    protect: Option<Box<dyn Fn() + Send + Sync>>,
}

impl SocketNet {
    /// Returns sockets that call `protect` when the file of a Unix socket exists, but no client can connect yet.
    pub fn protecting(protect: impl Fn() + Send + Sync + 'static) -> Self {
        Self { names: Names::default(), protect: Some(Box::new(protect)) }
    }
}

#[async_trait]
impl Net for SocketNet {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        if let Some(path) = address.strip_prefix("unix:") {
            // An existing socket is either stale or in use by another node.
            match std::fs::symlink_metadata(path) {
                Ok(found) if found.file_type().is_socket() => {
                    if UnixStream::connect(path).await.is_ok() {
                        return Err(io::ErrorKind::AddrInUse.into());
                    }
                    std::fs::remove_file(path)?;
                }
                Ok(_) => {
                    return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path exists and is not a socket"));
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
            let socket = UnixSocket::new_stream()?;
            socket.bind(path)?;
            if let Some(protect) = &self.protect {
                protect();
            }
            return Ok(Box::new(Unix(socket.listen(UNIX_BACKLOG)?, address.to_owned())));
        }
        let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "the host name resolves to no address");
        for resolved in tokio::net::lookup_host(address).await? {
            match bind(resolved).or_else(|error| without_ipv6(resolved, error).and_then(bind)) {
                Ok(listener) => return Ok(Box::new(Tcp(listener))),
                Err(e) => last = e,
            }
        }
        Err(last)
    }

    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        if let Some(path) = address.strip_prefix("unix:") {
            return Ok(Box::new(Socket::Unix(UnixStream::connect(path).await?)));
        }
        let addresses = self.names.look_up(address).await?;
        let stream = dial::connect_any(addresses.iter().copied()).await?;
        prepare(&stream)?;
        Ok(Box::new(Socket::Tcp(stream)))
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Returns `0.0.0.0` in place of `[::]` if `error` means that the kernel has no IPv6, and otherwise the error.
fn without_ipv6(address: SocketAddr, error: io::Error) -> io::Result<SocketAddr> {
    if address.ip() == Ipv6Addr::UNSPECIFIED && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) {
        return Ok((Ipv4Addr::UNSPECIFIED, address.port()).into());
    }
    Err(error)
}

/// Sets `TCP_NODELAY` and keep-alive, so that an idle connection to a machine that lost power closes within a minute.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_EVERY)?;
    Ok(sockopt::set_tcp_keepcnt(stream, KEEPALIVE_TRIES)?)
}

struct Tcp(TcpListener);
struct Unix(UnixListener, String);

#[async_trait]
impl Listener for Tcp {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        let (stream, from) = self.0.accept().await?;
        prepare(&stream)?;
        // A listener on `[::]` reports an IPv4 peer as `::ffff:a.b.c.d`.
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        Ok((Box::new(Socket::Tcp(stream)), from.to_string()))
    }

    fn address(&self) -> String {
        self.0.local_addr().map_or_else(|e| e.to_string(), |a| a.to_string())
    }
}

#[async_trait]
impl Listener for Unix {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        let (stream, _) = self.0.accept().await?;
        let from = stream.peer_cred().map_or_else(|_| "a local process".into(), |peer| format!("uid {}", peer.uid()));
        Ok((Box::new(Socket::Unix(stream)), from))
    }

    fn address(&self) -> String {
        self.1.clone()
    }
}

/// A connection. Messages go through tokio, and payloads through blocking threads.
pub(super) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

#[async_trait]
impl Stream for Socket {
    fn move_here(&mut self) {
        // After a failure, the shared threads continue to wait for the socket.
        if let Ok(socket) = self.duplicate() {
            *self = socket;
        }
    }

    async fn send_payload(
        self: Box<Self>,
        env: &Env,
        file: Arc<dyn ReadAt>,
        offset: u64,
        limits: PayloadLimits,
        progress: Progress,
    ) -> io::Result<Box<dyn Stream>> {
        let socket = self.into_blocking(limits)?;
        let clock = env.clock.clone();
        let (socket, sent) = env
            .blocking(move || {
                let mut pace = Pace::new(limits, clock.now());
                let mut moved = |bytes| pace.moved(bytes, clock.now()).and_then(|()| progress(bytes));
                let sent = payload::send(&socket, file.as_ref(), offset, limits, &mut moved);
                (socket, sent)
            })
            .await?;
        sent?;
        Self::from_blocking(socket)
    }

    async fn receive_payload(
        self: Box<Self>,
        env: &Env,
        length: u64,
        mut sink: Box<dyn Sink>,
        limits: PayloadLimits,
    ) -> io::Result<Box<dyn Stream>> {
        let socket = self.into_blocking(limits)?;
        let clock = env.clock.clone();
        let (socket, received) = env
            .blocking(move || {
                let mut pace = Pace::new(limits, clock.now());
                let mut moved = |bytes| {
                    pace.moved(bytes, clock.now())?;
                    let early = pace.early(clock.now());
                    if !early.is_zero() {
                        // Sleeping is fine: the transfer has its own thread, and the full socket buffer slows the
                        // sender down.
                        std::thread::sleep(early);
                    }
                    Ok(())
                };
                let received = payload::receive(&socket, length, sink.as_mut(), limits, &mut moved);
                (socket, received)
            })
            .await?;
        received?;
        Self::from_blocking(socket)
    }
}

impl Socket {
    /// Returns another handle of the connection, which belongs to the current runtime.
    fn duplicate(&self) -> io::Result<Self> {
        Ok(match self {
            Self::Tcp(stream) => Self::Tcp(TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?),
            Self::Unix(stream) => Self::Unix(UnixStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?),
        })
    }

    /// Converts the socket to a blocking one with kernel time-outs.
    fn into_blocking(self, limits: PayloadLimits) -> io::Result<payload::Blocking> {
        Ok(match self {
            Self::Tcp(stream) => {
                let stream = stream.into_std()?;
                stream.set_nonblocking(false)?;
                stream.set_read_timeout(Some(limits.idle))?;
                stream.set_write_timeout(Some(limits.idle))?;
                payload::Blocking::Tcp(stream)
            }
            Self::Unix(stream) => {
                let stream = stream.into_std()?;
                stream.set_nonblocking(false)?;
                stream.set_read_timeout(Some(limits.idle))?;
                stream.set_write_timeout(Some(limits.idle))?;
                payload::Blocking::Unix(stream)
            }
        })
    }

    fn from_blocking(socket: payload::Blocking) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(match socket {
            payload::Blocking::Tcp(stream) => {
                stream.set_nonblocking(true)?;
                Self::Tcp(TcpStream::from_std(stream)?)
            }
            payload::Blocking::Unix(stream) => {
                stream.set_nonblocking(true)?;
                Self::Unix(UnixStream::from_std(stream)?)
            }
        }))
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Unix(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ipv6_wildcard_falls_back_to_ipv4() {
        let after = |address: &str, error: Errno| without_ipv6(address.parse().unwrap(), error.into()).ok();
        assert_eq!(after("[::]:7420", Errno::AFNOSUPPORT), "0.0.0.0:7420".parse().ok());
        assert_eq!(after("[::1]:7420", Errno::AFNOSUPPORT), None);
        assert_eq!(after("[::]:7420", Errno::ADDRINUSE), None);
    }

    #[tokio::test]
    async fn unix_socket_refuses_connections_until_it_is_protected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let address = format!("unix:{}", path.display());
        let (sender, attempts) = std::sync::mpsc::channel();
        let net = SocketNet::protecting(move || sender.send(std::os::unix::net::UnixStream::connect(&path)).unwrap());
        let _listener = net.listen(&address).await.unwrap();
        assert_eq!(attempts.try_recv().unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert!(net.dial(&address).await.is_ok());
    }

    #[tokio::test]
    async fn unix_socket_is_replaced_only_if_it_is_stale() {
        let dir = tempfile::tempdir().unwrap();
        let address = format!("unix:{}", dir.path().join("socket").display());
        let first = SocketNet::default().listen(&address).await.unwrap();
        let second = SocketNet::default().listen(&address).await.map(drop);
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(first);
        SocketNet::default().listen(&address).await.unwrap();
    }
}
