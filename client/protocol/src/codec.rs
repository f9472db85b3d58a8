//! The codec of tarpc connections: bincode in length-delimited frames, both limited to [`FRAME_BYTES_MAX`].
//!
//! [`transport`] works for either side of a service. Servers should use [`answering`]: while decoding, tarpc adds the
//! caller's time-out to its own clock, and panics if the sum overflows.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bincode::Options;
use bincode::config::{Bounded, WithOtherLimit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tarpc::context::{self, Context};
use tarpc::serde_transport::{self, Transport};
use tarpc::tokio_serde::formats::Bincode;
use tarpc::tokio_serde::{Deserializer, Serializer};
use tarpc::{ClientMessage, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::bytes::{Bytes, BytesMut};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::api::FRAME_BYTES_MAX;

/// Maximum time-out that a caller may send. tarpc's timers panic beyond about two years.
pub const PATIENCE_MAX: Duration = Duration::from_hours(365 * 24);
/// tarpc's deadline for a call. It only has to exceed our own time-outs, which use tokio's timers.
const CALL_MAX: Duration = Duration::from_secs(3600);
/// Amount by which each call's deadline exceeds that of the previous call.
const DEADLINE_STEP: Duration = Duration::from_secs(1);
/// Number of calls after which the deadline offset wraps around.
const DEADLINE_STEPS_MAX: u32 = 100_000;

/// Returns the context for a new call.
///
/// tarpc measures deadlines with the real clock, and wakes a task when a new deadline is earlier than the pending
/// ones. In the simulation, task order would then depend on the machine's load. Each deadline is therefore later than
/// the previous one.
pub fn context() -> Context {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let mut context = context::current();
    context.deadline += CALL_MAX + DEADLINE_STEP * (CALLS.fetch_add(1, Ordering::Relaxed) % DEADLINE_STEPS_MAX);
    context
}

/// Bincode with variable-length integers and a size limit.
pub type Codec<Item, SinkItem> = Bincode<Item, SinkItem, WithOtherLimit<bincode::DefaultOptions, Bounded>>;

/// Creates a tarpc transport over a stream that has completed the greeting. Works for either side of any service.
pub fn transport<S, Item, SinkItem>(stream: S) -> Transport<S, Item, SinkItem, Codec<Item, SinkItem>>
where
    S: AsyncRead + AsyncWrite,
    Item: for<'de> Deserialize<'de>,
    SinkItem: Serialize,
{
    serde_transport::new(framed(stream), Bincode::from(options()))
}

/// Creates the server side of a [`transport`]. A message that would make tarpc panic yields an error instead.
pub fn answering<S, Req, Resp>(stream: S) -> Transport<S, ClientMessage<Req>, Response<Resp>, Answering>
where
    S: AsyncRead + AsyncWrite,
    Req: DeserializeOwned,
    Resp: Serialize,
{
    serde_transport::new(framed(stream), Answering)
}

/// Creates a transport for either side of a service with JSON messages.
pub fn json<S, Item, SinkItem>(stream: S) -> Transport<S, Item, SinkItem, Json>
where
    S: AsyncRead + AsyncWrite,
    Item: DeserializeOwned,
    SinkItem: Serialize,
{
    serde_transport::new(framed(stream), Json)
}

fn framed<S: AsyncRead + AsyncWrite>(stream: S) -> Framed<S, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_framed(stream)
}

fn options() -> WithOtherLimit<bincode::DefaultOptions, Bounded> {
    bincode::DefaultOptions::new().with_limit(FRAME_BYTES_MAX as u64)
}

/// A [`Codec`] that also validates the caller's time-out.
#[derive(Clone, Copy, Debug)]
pub struct Answering;

/// The leading fields of a [`ClientMessage`].
#[derive(Deserialize)]
enum Begin {
    Request(Duration),
    Cancel,
}

impl<T: DeserializeOwned> Deserializer<ClientMessage<T>> for Answering {
    type Error = io::Error;

    fn deserialize(self: Pin<&mut Self>, message: &BytesMut) -> io::Result<ClientMessage<T>> {
        match options().allow_trailing_bytes().deserialize(message).map_err(invalid)? {
            Begin::Request(timeout) if timeout > PATIENCE_MAX => {
                Err(invalid(format!("the caller's time-out of {} seconds is too long", timeout.as_secs())))
            }
            Begin::Request(_) | Begin::Cancel => options().deserialize(message).map_err(invalid),
        }
    }
}

impl<T: Serialize> Serializer<T> for Answering {
    type Error = io::Error;

    fn serialize(self: Pin<&mut Self>, message: &T) -> io::Result<Bytes> {
        options().serialize(message).map(Bytes::from).map_err(invalid)
    }
}

/// The JSON codec. Like [`Answering`], it rejects a time-out that would make tarpc panic.
#[derive(Clone, Copy, Debug)]
pub struct Json;

impl<T: DeserializeOwned> Deserializer<T> for Json {
    type Error = io::Error;

    fn deserialize(self: Pin<&mut Self>, message: &BytesMut) -> io::Result<T> {
        // A reply has no time-out, and needs no second pass. As a request, it fails at this key.
        if message.starts_with(br#"{"request_id":"#) {
            return serde_json::from_slice(message).map_err(invalid);
        }
        let message: Value = serde_json::from_slice(message).map_err(invalid)?;
        let timeout = message.pointer("/Request/context/deadline/secs").and_then(Value::as_u64);
        // Serde would also accept the fields as an array.
        if message.get("Request").is_some() && timeout.is_none_or(|secs| secs >= PATIENCE_MAX.as_secs()) {
            return Err(invalid("the caller's time-out is missing or too long"));
        }
        serde_json::from_value(message).map_err(invalid)
    }
}

impl<T: Serialize> Serializer<T> for Json {
    type Error = io::Error;

    fn serialize(self: Pin<&mut Self>, message: &T) -> io::Result<Bytes> {
        serde_json::to_vec(message).map(Bytes::from).map_err(invalid)
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tarpc::{Request, context};

    use super::*;

    async fn received(message: &[u8]) -> Option<io::Result<ClientMessage<String>>> {
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let stream = [&length[..], message].concat();
        let stream = tokio::io::join(&stream[..], tokio::io::sink());
        answering::<_, String, String>(stream).next().await
    }

    /// Encodes a [`Request`] with this time-out in its wire format.
    fn asked(timeout: Duration) -> Vec<u8> {
        let trace = context::current().trace_context;
        options().serialize(&(0_u32, (timeout, trace), 7_u64, "question")).unwrap()
    }

    #[tokio::test]
    async fn valid_request_is_accepted() {
        let request = Request { context: context::current(), id: 7, message: "question".to_owned() };
        let sent = options().serialize(&ClientMessage::Request(request)).unwrap();
        for bytes in [sent, asked(PATIENCE_MAX)] {
            let Some(Ok(ClientMessage::Request(request))) = received(&bytes).await else { panic!("{bytes:?}") };
            assert_eq!((request.id, request.message.as_str()), (7, "question"));
        }
    }

    #[tokio::test]
    async fn json_request_with_excessive_timeout_is_rejected() {
        let request = ClientMessage::Request(Request { context: context::current(), id: 7, message: "question" });
        let good = serde_json::to_value(&request).unwrap();
        let mut late = good.clone();
        late["Request"]["context"]["deadline"]["secs"] = u64::MAX.into();
        let mut listed = good.clone();
        listed["Request"]["context"]["deadline"] = serde_json::json!([u64::MAX, 0]);
        for (message, is_good) in [(good, true), (late, false), (listed, false), (Value::Null, false)] {
            let message = serde_json::to_vec(&message).unwrap();
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            let stream = [&length[..], &message].concat();
            let stream = tokio::io::join(&stream[..], tokio::io::sink());
            let received = json::<_, ClientMessage<String>, Response<String>>(stream).next().await.unwrap();
            assert_eq!(received.is_ok(), is_good, "{received:?}");
        }
    }

    #[tokio::test]
    async fn excessive_timeout_is_rejected() {
        for timeout in [PATIENCE_MAX + Duration::from_nanos(1), Duration::MAX] {
            let refused = received(&asked(timeout)).await.unwrap().unwrap_err();
            assert!(refused.to_string().contains("seconds is too long"), "{refused}");
        }
    }

    #[tokio::test]
    async fn oversized_frame_is_rejected() {
        let length = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_be_bytes();
        let stream = tokio::io::join(&length[..], tokio::io::sink());
        assert!(answering::<_, String, String>(stream).next().await.unwrap().is_err());
    }
}
