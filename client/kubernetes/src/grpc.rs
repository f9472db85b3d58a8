//! A gRPC server for unary calls on a Unix socket.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::unfold;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use prost::bytes::Bytes;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;

use crate::agent::directory::unless_missing;
use crate::authority;

/// Maximum number of connections. The kubelet opens one for each call.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum number of concurrent calls on one connection.
const CALLS_MAX: u32 = 64;
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Size of the buffer between the socket and the HTTP/2 server.
const BUFFER_BYTES: usize = 16 << 10;
/// Delay after a connection could not be accepted.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// The status codes that the plugin uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    InvalidArgument = 3,
    NotFound = 5,
    FailedPrecondition = 9,
    /// The work may continue, so the kubelet undoes the call if the pod is deleted.
    Aborted = 10,
    Unimplemented = 12,
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) code: Code,
    pub(super) message: String,
}

impl Code {
    pub(super) fn because(self, message: impl ToString) -> Status {
        Status { code: self, message: message.to_string() }
    }
}

/// The methods of a server.
pub(super) trait Service {
    /// Returns the encoded reply. `method` has the form `/package.Service/Method`.
    async fn call(&self, method: &str, request: &[u8]) -> Result<Vec<u8>, Status>;
}

/// A listening socket. Dropping it removes its file.
pub(super) struct Server {
    listener: UnixListener,
    path: PathBuf,
}

impl Server {
    /// Listens at `path`, in place of an earlier server. Only this user can connect.
    pub(super) fn bind(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        unless_missing(fs::remove_file(path))?;
        let server = Self { listener: UnixListener::bind(path)?, path: path.into() };
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(server)
    }

    pub(super) async fn serve(&self, service: &impl Service) -> ! {
        let sockets = unfold((), |()| async { Some((self.accept().await, ())) });
        sockets.for_each_concurrent(CONNECTIONS_MAX, |socket| serve_connection(socket, service)).await;
        std::future::pending().await
    }

    async fn accept(&self) -> UnixStream {
        loop {
            match self.listener.accept().await {
                Ok((socket, _)) => return socket,
                Err(error) => tracing::warn!(%error, "cannot accept a connection of the kubelet"),
            }
            sleep(ACCEPT_DELAY).await;
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // If this fails, the next server removes it.
        let _ = fs::remove_file(&self.path);
    }
}

/// Serves calls until the client closes the connection, which cancels them.
async fn serve_connection(socket: UnixStream, service: &impl Service) {
    let (received, sent) = socket.into_split();
    let (repaired, buffer) = tokio::io::duplex(BUFFER_BYTES);
    let serving = async {
        let mut builder = h2::server::Builder::new();
        let mut connection =
            builder.max_concurrent_streams(CALLS_MAX).handshake(tokio::io::join(repaired, sent)).await.ok()?;
        let calls = futures::stream::poll_fn(|context| connection.poll_accept(context).map(|call| call?.ok()));
        let answering = calls.for_each_concurrent(None, |(request, reply)| async move {
            if let Err(error) = send(reply, answer(request, service).await) {
                tracing::debug!(%error, "cannot reply to the kubelet");
            }
        });
        answering.await;
        Some(())
    };
    tokio::select! {
        _ = authority::copy_replacing(received, buffer) => {}
        _ = serving => {}
    }
}

async fn answer(request: Request<RecvStream>, service: &impl Service) -> Result<Vec<u8>, Status> {
    let (head, mut body) = request.into_parts();
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(|error| Code::Aborted.because(error))?;
        body.flow_control().release_capacity(chunk.len()).map_err(|error| Code::Aborted.because(error))?;
        bytes.extend_from_slice(&chunk);
        if bytes.len() > REQUEST_BYTES_MAX {
            return Err(Code::InvalidArgument.because(format!("the request exceeds {REQUEST_BYTES_MAX} bytes")));
        }
    }
    match bytes.split_first_chunk() {
        Some((found, message)) if *found == prefix(message) => service.call(head.uri.path(), message).await,
        _ => Err(Code::InvalidArgument.because("the request is not one uncompressed message")),
    }
}

/// Returns the bytes before a message: a flag for compression, and the length.
fn prefix(message: &[u8]) -> [u8; 5] {
    let [a, b, c, d] = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [0, a, b, c, d]
}

fn send(mut reply: SendResponse<Bytes>, result: Result<Vec<u8>, Status>) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    head.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    let mut stream = reply.send_response(head, false)?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", result.as_ref().map_or_else(|status| status.code as u16, |_| 0).into());
    match result {
        Ok(message) => stream.send_data([prefix(&message).as_slice(), &message].concat().into(), false)?,
        Err(status) => {
            if let Ok(text) = percent_encoded(&status.message).parse() {
                trailers.insert("grpc-message", text);
            }
        }
    }
    stream.send_trailers(trailers)
}

fn percent_encoded(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b' '..=b'~' if byte != b'%' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Echo;

    impl Service for Echo {
        async fn call(&self, method: &str, request: &[u8]) -> Result<Vec<u8>, Status> {
            if method == "/echo" { Ok(request.into()) } else { Err(Code::Unimplemented.because("100% ü")) }
        }
    }

    #[tokio::test]
    async fn calls_on_one_connection_get_their_reply_or_status() {
        let (own, theirs) = UnixStream::pair().unwrap();
        let calling = async {
            let (mut client, connection) = h2::client::handshake(own).await.unwrap();
            tokio::spawn(connection);
            for (method, body, status, text) in [
                ("echo", "\0\0\0\0\x02hi", "0", None),
                ("other", "\0\0\0\0\0", "12", Some("100%25 %C3%BC")),
                ("echo", "\0\0\0\0\x03hi", "3", Some("the request is not one uncompressed message")),
            ] {
                let request = Request::post(format!("http://localhost/{method}")).body(()).unwrap();
                let (reply, mut stream) = client.send_request(request, false).unwrap();
                stream.send_data(body.into(), true).unwrap();
                let mut reply = reply.await.unwrap().into_body();
                assert_eq!(reply.data().await.map(Result::unwrap), text.is_none().then(|| body.into()));
                let trailers = reply.trailers().await.unwrap().unwrap();
                assert_eq!(trailers["grpc-status"], status);
                assert_eq!(trailers.get("grpc-message").map(|text| text.to_str().unwrap()), text);
            }
        };
        tokio::select! {
            () = calling => {}
            () = serve_connection(theirs, &Echo) => panic!("the server has closed the connection"),
        }
    }
}
