//! Opening a connection: the socket, the choice of a key, and the TLS handshake.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fmt, io};

use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::introduction::First;
use cairn_client_protocol::key::{self, Key, KeyError, local};
use cairn_client_protocol::request_id;
use cairn_client_protocol::tls::{self, KeyPair, Pin};
use cairn_client_protocol::wire::{self, Greeting, Refusal, RefusalCode, Welcome};
use cairn_store::id::RequestId;
use futures::future::{BoxFuture, select_ok};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::spawn_blocking;

/// Size of the read buffer below TLS, in bytes. The TLS library reads only 4 KiB at a time.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A way to open connections, over real sockets or a simulated network.
pub trait Connect: Send + Sync {
    /// Connects to `HOST:PORT` or `unix:PATH`.
    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;

    /// Returns a new request id. A simulation draws it from its seed.
    fn new_request(&self) -> RequestId {
        request_id::new_id()
    }

    /// Returns the file from which each connection takes its key. A client reconnects when that file changes.
    fn key_file(&self) -> Option<PathBuf> {
        None
    }
}

/// Connects over TCP and Unix sockets, with the key in the file that `CAIRN_KEY` names, or else with a
/// [local](KeyConnect::Local) one.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketConnect;

impl Connect for SocketConnect {
    fn key_file(&self) -> Option<PathBuf> {
        key::named_file()
    }

    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move { key::named_file().map_or(KeyConnect::Local, KeyConnect::File).connect(endpoint).await })
    }
}

/// Connects over TCP and Unix sockets, with a key from this source. A Unix socket needs no key.
#[derive(Clone)]
pub enum KeyConnect {
    /// The key that a node on this machine has left for the address. Without one, the connection is plain.
    Local,
    /// Like [`KeyConnect::Local`], but the connection fails without a key.
    OnlyLocal,
    /// The key in this file. The file is read for each connection, so it can be replaced while a program runs.
    File(PathBuf),
    /// This key.
    Given(Key),
}

impl fmt::Debug for KeyConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A path may be the text of a key.
        f.write_str("KeyConnect")
    }
}

impl Connect for KeyConnect {
    fn key_file(&self) -> Option<PathBuf> {
        if let Self::File(path) = self { Some(path.clone()) } else { None }
    }

    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            if let Some(path) = endpoint.strip_prefix("unix:") {
                return Ok(Box::new(UnixStream::connect(path).await?) as Box<dyn Stream>);
            }
            match self {
                Self::Given(key) => encrypt(connect_tcp(&resolve(endpoint).await?).await?, key, None).await,
                Self::File(path) => {
                    let key = Key::read(path)?;
                    encrypt(connect_tcp(&resolve(endpoint).await?).await?, &key, Some(path.clone())).await
                }
                Self::Local | Self::OnlyLocal => {
                    let resolved = resolve(endpoint).await?;
                    let stream = connect_tcp(&resolved).await?;
                    let aliases = local::aliases(endpoint, &resolved, stream.local_addr()?, stream.peer_addr()?);
                    match local::find(&aliases)? {
                        Some((link, key)) => encrypt(stream, &key, Some(link)).await,
                        None if matches!(self, Self::Local) => try_foreign_keys(stream, aliases).await,
                        None => {
                            Err(KeyError::new("this machine has no key for it", "use a token or CAIRN_KEY").into())
                        }
                    }
                }
            }
        })
    }
}

/// Encrypts the connection if another user's node has left a key that the peer accepts. Otherwise it stays plain.
async fn try_foreign_keys(mut stream: TcpStream, aliases: Vec<String>) -> io::Result<Box<dyn Stream>> {
    let peer = [stream.peer_addr()?];
    let mut transient = None;
    for candidate in spawn_blocking(move || local::foreign::candidates(&aliases)).await.map_err(io::Error::other)? {
        let link = Some(candidate.link.clone());
        let is_accepted = match encrypt(stream, &candidate.key, link.clone()).await {
            Ok(encrypted) => !is_denied(encrypted).await,
            // The key belongs to another cluster, which may have used this address before.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => false,
            Err(error) => {
                transient = Some(error);
                false
            }
        };
        stream = connect_tcp(&peer).await?;
        if is_accepted {
            let encrypted = encrypt(stream, &candidate.key, link).await?;
            candidate.confirm();
            return Ok(encrypted);
        }
    }
    // A closed node that has just joined completes the handshake a moment later. An open one may have no TLS.
    if let Some(error) = transient
        && is_denied(Box::new(connect_tcp(&peer).await?)).await
    {
        return Err(error);
    }
    Ok(Box::new(stream))
}

/// Greets a node. Returns whether it refuses the connection's key, or its lack of one.
async fn is_denied(mut stream: Box<dyn Stream>) -> bool {
    First::Greeting(Greeting::Client).send(&mut stream).await.is_ok()
        && matches!(
            wire::receive::<Welcome>(&mut stream).await,
            Ok(Welcome(Err(Refusal { code: RefusalCode::Stranger | RefusalCode::Removed, .. })))
        )
}

async fn resolve(endpoint: &str) -> io::Result<Vec<SocketAddr>> {
    if endpoint.contains("://") {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "an endpoint cannot be a URL"));
    }
    Ok(tokio::net::lookup_host(endpoint).await?.collect())
}

async fn connect_tcp(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = connect_any(addresses.iter().copied()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Performs the TLS handshake with `key`. `file` is the key's origin, for error messages.
///
/// # Errors
/// The connection broke, or the node does not belong to the key's cluster.
pub async fn encrypt(stream: impl Stream + 'static, key: &Key, file: Option<PathBuf>) -> io::Result<Box<dyn Stream>> {
    let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
    let error = match tls::connect(stream, &KeyPair::of(&key.secret), Pin::Cluster(key.cluster)).await {
        Ok(stream) => return Ok(Box::new(stream)),
        Err(error) => error,
    };
    let origin = match file {
        Some(file) if key::text_in(&file).is_some() => "the key's text".into(),
        Some(file) => file.display().to_string(),
        None => "the token or secret".into(),
    };
    if tls::is_other_key(&error) {
        let message = format!("it does not belong to the cluster for which {origin} was made");
        let hint = "check the address, or use a key of that node's cluster; nothing was sent to it";
        return Err(KeyError::new(message, hint).into());
    }
    let cause = Cause(&error);
    let reason = if tls::has_no_key(&error) { "the node lacks its cluster's key" } else { "cairnd 0.1.0 has no TLS" };
    let message = format!("the TLS handshake with the key in {origin} failed: {cause} ({reason})");
    Err(io::Error::new(io::ErrorKind::ConnectionAborted, message))
}

/// Connects to all addresses of a host concurrently and returns the first connection. An unreachable address could
/// otherwise block for minutes.
///
/// # Errors
/// `AddrNotAvailable` if there are no addresses, and otherwise the error of the last attempt to fail.
pub async fn connect_any(addresses: impl IntoIterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let tries: Vec<_> = addresses.into_iter().map(|address| Box::pin(TcpStream::connect(address))).collect();
    if tries.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    select_ok(tries).await.map(|(stream, _)| stream)
}
