//! The requests and replies on a client's connection, within its key's share of memory.
//!
//! The frames are those of [`codec`](cairn_client_protocol::codec). A request takes its share before its bytes are
//! read, and holds it until its handler ends. The handler's task encodes the reply, which holds a share until it is
//! written. No buffer outlives its message.

use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use cairn_client_protocol::api::FRAME_BYTES_MAX;
use futures::stream::BoxStream;
use futures::{Sink, Stream, StreamExt, future, stream};
use serde::Deserialize;
use tarpc::server::{BaseChannel, Channel, Config, Serve};
use tarpc::{ClientMessage, RequestName, Response, ServerError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, BufReader, BufWriter, WriteHalf};
use tokio_serde::{Deserializer, Serializer};
use tokio_util::bytes::{Buf, Bytes, BytesMut};

use crate::access::gate::caller::{Caller, Share};
use crate::core::Core;
use crate::env;

/// Replies that a connection buffers. Further ones wait within the caller's share.
const CHANNEL: Config = Config { pending_response_buffer: 4 };
/// Maximum size of a request that takes no share of memory, in bytes. A lease's renewal thus waits for no other request.
const SMALL_REQUEST_BYTES_MAX: usize = 1 << 10;
/// Maximum size of a reply that takes no share of memory, in bytes. Unread listings thus cannot delay a lease's renewal.
const SMALL_REPLY_BYTES_MAX: usize = 8 << 10;

/// A client's connection after its handshake.
pub(super) struct ClientChannel {
    pub(super) stream: Box<dyn env::Stream>,
    pub(super) core: Arc<Core>,
    pub(super) caller: Arc<Caller>,
    /// Size beyond which a request ends the connection, in bytes.
    pub(super) request_bytes_max: usize,
}

impl ClientChannel {
    /// Returns a future for each request, which executes it and queues its reply.
    pub(super) fn execute<S, C>(self, codec: C, server: S) -> impl Stream<Item = impl Future<Output = ()>>
    where
        S: Serve<Req: Send + 'static> + Clone,
        C: Deserializer<ClientMessage<Received<S::Req>>, Error = io::Error>,
        C: Serializer<Response<S::Resp>, Error = io::Error> + Copy + Unpin + Send + 'static,
    {
        let Self { stream, core, caller, request_bytes_max } = self;
        let requests_max = core.limits.requests;
        let (reader, writer) = tokio::io::split(stream);
        let incoming = stream::try_unfold(
            (BufReader::new(reader), core, caller.clone()),
            move |(mut reader, core, caller)| async move {
                let message = receive::<S::Req, C>(&mut reader, codec, &core, &caller, request_bytes_max).await?;
                Ok(message.map(|message| (message, (reader, core, caller))))
            },
        );
        let transport: Transport<S::Req, S::Resp, C> = Transport {
            incoming: incoming.boxed(),
            writer: BufWriter::new(writer),
            unsent: None,
            codec,
            replies: PhantomData,
        };
        let requests = BaseChannel::new(CHANNEL, transport).max_concurrent_requests(requests_max).requests();
        requests.scan((), |(), request| future::ready(request.ok())).map(move |request| {
            let request_id = request.get().id;
            request.execute(Handler { server: server.clone(), codec, caller: caller.clone(), request_id })
        })
    }
}

/// A request, with the share of memory that it holds.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct Received<R> {
    request: R,
    #[serde(skip)]
    share: Share,
}

impl<R: RequestName> RequestName for Received<R> {
    fn name(&self) -> &str {
        self.request.name()
    }
}

/// Reads the next message. Returns `None` if the client has closed the connection.
async fn receive<R, C: Deserializer<ClientMessage<Received<R>>, Error = io::Error> + Unpin>(
    reader: &mut (impl AsyncRead + Unpin),
    mut codec: C,
    core: &Core,
    caller: &Caller,
    bytes_max: usize,
) -> io::Result<Option<ClientMessage<Received<R>>>> {
    let length = match reader.read_u32().await {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        length => length? as usize,
    };
    check_length(length, bytes_max)?;
    let share = if length > SMALL_REQUEST_BYTES_MAX { caller.request_memory(length).await } else { None };
    let mut bytes = BytesMut::zeroed(length);
    let read = reader.read_exact(&mut bytes);
    if share.is_some() {
        // A client that has died in the middle of a request must not keep the share.
        let limit = core.limits.idle + Duration::from_secs(length as u64 / core.limits.rate_min.max(1));
        core.env.timeout(limit, read).await.ok_or(ErrorKind::TimedOut)??;
    } else {
        read.await?;
    }
    let mut message = Pin::new(&mut codec).deserialize(&bytes)?;
    if let ClientMessage::Request(request) = &mut message {
        request.message.share = share;
    }
    Ok(Some(message))
}

fn check_length(length: usize, bytes_max: usize) -> io::Result<u32> {
    let checked = u32::try_from(length).ok().filter(|_| length <= bytes_max);
    checked.ok_or_else(|| io::Error::other(format!("a message has {length} bytes, more than {bytes_max}")))
}

/// The frame of a reply, with the share of memory that it holds.
struct Encoded {
    frame: Bytes,
    _share: Share,
}

fn encode<T>(mut codec: impl Serializer<T, Error = io::Error> + Unpin, response: &T) -> io::Result<Bytes> {
    let body = Pin::new(&mut codec).serialize(response)?;
    Ok([&check_length(body.len(), FRAME_BYTES_MAX)?.to_be_bytes()[..], &body].concat().into())
}

/// The execution of one request.
struct Handler<S, C> {
    server: S,
    codec: C,
    caller: Arc<Caller>,
    request_id: u64,
}

impl<S: Serve, C: Serializer<Response<S::Resp>, Error = io::Error> + Unpin> Serve for Handler<S, C> {
    type Req = Received<S::Req>;
    type Resp = Encoded;

    async fn serve(self, context: tarpc::context::Context, received: Self::Req) -> Result<Encoded, ServerError> {
        let Received { request, share: _share } = received;
        let message = self.server.serve(context, request).await;
        // Clients of every release retry after this error.
        let busy = |why: String| ServerError::new(ErrorKind::WouldBlock, why);
        let response = Response { request_id: self.request_id, message };
        let frame = encode(self.codec, &response).map_err(|error| busy(error.to_string()))?;
        let share =
            if frame.len() > SMALL_REPLY_BYTES_MAX { self.caller.reply_memory(frame.len()) } else { Ok(None) };
        Ok(Encoded { frame, _share: share.map_err(|error| busy(error.message))? })
    }
}

/// A transport for tarpc that takes encoded replies.
struct Transport<Req, Resp, C> {
    incoming: BoxStream<'static, io::Result<ClientMessage<Received<Req>>>>,
    writer: BufWriter<WriteHalf<Box<dyn env::Stream>>>,
    unsent: Option<Encoded>,
    codec: C,
    replies: PhantomData<fn(Resp)>,
}

impl<Req, Resp, C: Unpin> Stream for Transport<Req, Resp, C> {
    type Item = io::Result<ClientMessage<Received<Req>>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.incoming.poll_next_unpin(context)
    }
}

impl<Req, Resp, C> Sink<Response<Encoded>> for Transport<Req, Resp, C>
where
    C: Serializer<Response<Resp>, Error = io::Error> + Copy + Unpin,
{
    type Error = io::Error;

    fn poll_ready(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { writer, unsent, .. } = self.get_mut();
        while let Some(Encoded { frame, .. }) = unsent.as_mut().filter(|reply| !reply.frame.is_empty()) {
            match ready!(Pin::new(&mut *writer).poll_write(context, frame))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => frame.advance(written),
            }
        }
        *unsent = None;
        Poll::Ready(Ok(()))
    }

    fn start_send(mut self: Pin<&mut Self>, Response { request_id, message }: Response<Encoded>) -> io::Result<()> {
        self.unsent = Some(match message {
            Ok(encoded) => encoded,
            Err(error) => {
                let response = Response::<Resp> { request_id, message: Err(error) };
                Encoded { frame: encode(self.codec, &response)?, _share: None }
            }
        });
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_ready(context))?;
        Pin::new(&mut self.writer).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_ready(context))?;
        Pin::new(&mut self.writer).poll_shutdown(context)
    }
}
