//! The HTTP client of `object_store`, with a time-out that counts only the time without progress.
//!
//! The library's own client limits the duration of a whole request, so a part never arrives over a slow line. It also
//! hides the progress of a body. This client takes the same options, and sends each body in pieces over a [`Line`].

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Certificate, ClientBuilder, NoProxy, Proxy};
use tokio::time::{Instant, sleep_until, timeout};

use super::line::{Line, Sender};
use super::options::Builder;

/// The kernel accepts megabytes before it has sent them. They are assumed to move at this rate, in bytes per second.
/// Meanwhile the kernel itself ends a connection whose bytes are not acknowledged.
const BUFFERED_RATE: f64 = (32 << 10) as f64;
/// The time that the kernel's largest default buffer takes at that rate.
const BUFFERED_MAX: Duration = Duration::from_secs(128);
/// Size of a body from which it counts as progress of the [`Line`], in bytes. The retries of a small request do not.
const TRANSFER_BYTES: usize = 16 << 10;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Creates the clients of one store.
#[derive(Clone, Debug)]
pub(super) struct Connector(pub(super) Arc<Line>);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let service = Service::new(&Settings(options), self.0.clone());
        service.map(HttpClient::new).map_err(|source| object_store::Error::Generic { store: "HTTP client", source })
    }
}

impl Builder {
    pub(super) fn with_connector(self, connector: Connector) -> Self {
        match self {
            Self::Folder(_) => self,
            Self::S3(builder) => Self::S3(builder.with_http_connector(connector)),
            Self::Google(builder) => Self::Google(builder.with_http_connector(connector)),
            Self::Azure(builder) => Self::Azure(builder.with_http_connector(connector)),
        }
    }
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
    line: Arc<Line>,
    /// Longest time without progress.
    stall_max: Duration,
}

impl Service {
    fn new(settings: &Settings<'_>, line: Arc<Line>) -> Result<Self, Failure> {
        let limits = [settings.duration(Key::Timeout)?, settings.duration(Key::ReadTimeout)?];
        let stall_max = limits.into_iter().flatten().min().ok_or("the client needs a time-out")?;
        Ok(Self { client: settings.builder()?.build()?, line, stall_max })
    }

    /// Divides a body into pieces, and advances `moving_until` with each piece that the connection takes.
    fn pieces(
        &self,
        body: HttpRequestBody,
        moving_until: Arc<Mutex<Instant>>,
        sender: Option<Arc<Sender>>,
    ) -> impl Stream<Item = Result<Bytes, HttpError>> + use<> {
        let line = self.line.clone();
        stream::try_unfold((body, Bytes::new()), move |(mut body, mut rest)| {
            let (line, moving_until, sender) = (line.clone(), moving_until.clone(), sender.clone());
            async move {
                while rest.is_empty() {
                    let Some(frame) = body.frame().await else { return Ok(None) };
                    rest = frame?.into_data().unwrap_or_default();
                }
                let piece = rest.split_to(rest.len().min(line.piece_bytes()));
                let start = line.reserve(piece.len());
                let end = {
                    let mut end = moving_until.lock().unwrap_or_else(PoisonError::into_inner);
                    let buffered = end.max(start) + Duration::from_secs_f64(piece.len() as f64 / BUFFERED_RATE);
                    *end = buffered.min(start + BUFFERED_MAX);
                    *end
                };
                if let Some(sender) = sender {
                    sender.sent.fetch_add(piece.len() as u64, Ordering::Relaxed);
                    line.move_until(end);
                }
                if start > Instant::now() {
                    sleep_until(start).await;
                }
                Ok(Some((piece, (body, rest))))
            }
        })
    }

    fn reply_body(&self, body: reqwest::Body) -> HttpResponseBody {
        let (line, stall_max) = (self.line.clone(), self.stall_max);
        let frames = stream::try_unfold((body, line, 0), move |(mut body, line, mut received)| async move {
            let Some(frame) = timeout(stall_max, body.frame()).await.map_err(|_| stalled(stall_max))? else {
                return Ok(None);
            };
            let frame: Frame<Bytes> = frame.map_err(classify)?;
            received += frame.data_ref().map_or(0, Bytes::len);
            if received >= TRANSFER_BYTES {
                line.move_until(Instant::now());
            }
            Ok(Some((frame, (body, line, received))))
        });
        HttpResponseBody::new(StreamBody::new(frames))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let moving_until = Arc::new(Mutex::new(Instant::now()));
        let is_transfer = request.body().content_length() >= TRANSFER_BYTES;
        let sending = is_transfer.then(|| self.line.sending(request.uri().path()));
        let sender = sending.as_ref().map(|sending| sending.sender.clone());
        let request = request.map(|body| match body.as_bytes() {
            Some(bytes) => reqwest::Body::from(bytes.clone()),
            None => reqwest::Body::wrap_stream(self.pieces(body, moving_until.clone(), sender)),
        });
        let mut reply = std::pin::pin!(self.client.execute(request.try_into().map_err(classify)?));
        let deadline = || *moving_until.lock().unwrap_or_else(PoisonError::into_inner) + self.stall_max;
        while Instant::now() < deadline() {
            if let Ok(reply) = tokio::time::timeout_at(deadline(), &mut reply).await {
                return Ok(hyper::Response::from(reply.map_err(classify)?).map(|body| self.reply_body(body)));
            }
        }
        Err(stalled(self.stall_max))
    }
}

fn stalled(time: Duration) -> HttpError {
    let text = format!("the request timed out after {} without progress", humantime::format_duration(time));
    HttpError::new(HttpErrorKind::Timeout, io::Error::other(text))
}

/// Returns the error with the kind by which `object_store` decides on a retry.
fn classify(error: reqwest::Error) -> HttpError {
    // MinIO resets a connection after a reply for which it has not read the body. The next request may have taken it.
    let is_closed = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref::<hyper::Error>() {
        Some(cause) => cause.is_closed() || cause.is_incomplete_message() || cause.is_body_write_aborted(),
        None => cause
            .downcast_ref::<io::Error>()
            .is_some_and(|cause| matches!(cause.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)),
    };
    let kind = match &error {
        error if error.is_builder() || error.is_redirect() => HttpErrorKind::InvalidRequest,
        error if error.is_timeout() => HttpErrorKind::Timeout,
        error if error.is_connect() => HttpErrorKind::Connect,
        error if super::error::chain(error).any(is_closed) => HttpErrorKind::Request,
        _ => HttpErrorKind::Interrupted,
    };
    HttpError::new(kind, error.without_url())
}

/// The options of a client, as text.
struct Settings<'a>(&'a ClientOptions);

impl Settings<'_> {
    fn builder(&self) -> Result<ClientBuilder, Failure> {
        let agent = self.text(Key::UserAgent).unwrap_or_else(|| format!("cairn/{}", env!("CARGO_PKG_VERSION")));
        let mut builder = reqwest::Client::builder()
            .user_agent(agent)
            .https_only(!self.flag(Key::AllowHttp)?)
            .danger_accept_invalid_certs(self.flag(Key::AllowInvalidCertificates)?)
            .http2_keep_alive_interval(self.duration(Key::Http2KeepAliveInterval)?)
            .http2_keep_alive_while_idle(self.flag(Key::Http2KeepAliveWhileIdle)?)
            .http2_max_frame_size(self.parsed(Key::Http2MaxFrameSize, str::parse::<u32>)?);
        builder = with(builder, self.duration(Key::ConnectTimeout)?, ClientBuilder::connect_timeout);
        builder = with(builder, self.duration(Key::PoolIdleTimeout)?, ClientBuilder::pool_idle_timeout);
        builder = with(builder, self.duration(Key::Http2KeepAliveTimeout)?, ClientBuilder::http2_keep_alive_timeout);
        builder =
            with(builder, self.parsed(Key::PoolMaxIdlePerHost, str::parse)?, ClientBuilder::pool_max_idle_per_host);
        if self.flag(Key::Http1Only)? {
            builder = builder.http1_only();
        }
        if self.flag(Key::Http2Only)? {
            builder = builder.http2_prior_knowledge();
        }
        if self.flag(Key::RandomizeAddresses)? {
            builder = builder.dns_resolver(RandomFirst);
        }
        let mut certificates = Vec::new();
        if let Some(url) = self.text(Key::ProxyUrl) {
            let excluded = self.text(Key::ProxyExcludes).and_then(|list| NoProxy::from_string(&list));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
            certificates.extend(self.parsed(Key::ProxyCaCertificate, |pem| Certificate::from_pem(pem.as_bytes()))?);
        }
        Ok(match self.flag(Key::NoSystemCertificates)? {
            true => builder.tls_certs_only(certificates),
            false => builder.tls_certs_merge(certificates),
        })
    }

    fn text(&self, key: Key) -> Option<String> {
        self.0.get_config_value(&key)
    }

    fn parsed<T, E>(&self, key: Key, parse: impl Fn(&str) -> Result<T, E>) -> Result<Option<T>, Failure> {
        let invalid = |_| format!("the option {} has an invalid value", key.as_ref()).into();
        self.text(key).map(|text| parse(&text).map_err(invalid)).transpose()
    }

    fn duration(&self, key: Key) -> Result<Option<Duration>, Failure> {
        self.parsed(key, humantime::parse_duration)
            .map_err(|why| format!("{why}: write a duration such as 30s").into())
    }

    /// Accepts the same spellings as `object_store`.
    fn flag(&self, key: Key) -> Result<bool, Failure> {
        let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
            "1" | "true" | "on" | "yes" | "y" => Ok(true),
            "0" | "false" | "off" | "no" | "n" => Ok(false),
            _ => Err(()),
        };
        Ok(self.parsed(key, parse)?.unwrap_or(false))
    }
}

fn with<T>(builder: ClientBuilder, value: Option<T>, set: fn(ClientBuilder, T) -> ClientBuilder) -> ClientBuilder {
    value.into_iter().fold(builder, set)
}

/// Spreads the connections over the addresses of a store.
struct RandomFirst;

impl Resolve for RandomFirst {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses = Vec::from_iter(tokio::net::lookup_host((name.as_str(), 0)).await?);
            let random = uuid::Uuid::now_v7().into_bytes().last().copied().map_or(0, usize::from);
            let first = random.checked_rem(addresses.len()).unwrap_or(0);
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use object_store::PutPayload;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const STALL_MAX: Duration = Duration::from_secs(1);

    /// Sends a PUT at `rate` to a server that reads up to the body's last byte, and then calls `reply`.
    async fn put(bytes: usize, rate: u64, reply: impl AsyncFnOnce(&mut TcpStream)) -> Result<Bytes, HttpError> {
        cairn_client_protocol::tls::install_for_https();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let line = Arc::<Line>::default();
        line.limit_rate(rate);
        let options = ClientOptions::new().with_allow_http(true).with_timeout(STALL_MAX);
        let client = Connector(line.clone()).connect(&options).unwrap();
        let request = hyper::Request::put(format!("http://{}/key", listener.local_addr().unwrap()))
            .header("content-length", bytes)
            .body(PutPayload::from([vec![0; bytes - 1], vec![0xff]].concat()).into());
        let server = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            while socket.read_u8().await.unwrap() != 0xff {}
            let counted = if bytes >= TRANSFER_BYTES { bytes as u64 } else { 0 };
            assert_eq!([line.in_flight("key"), line.in_flight("other")], [counted, 0]);
            reply(&mut socket).await;
            std::future::pending().await
        };
        tokio::select! {
            done = async { client.execute(request.unwrap()).await?.into_body().bytes().await } => done,
            never = server => never,
        }
    }

    #[tokio::test]
    async fn request_and_reply_that_keep_moving_outlast_the_time_out() {
        let trickle = async |socket: &mut TcpStream| {
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 15\r\n\r\n").await.unwrap();
            for _ in 0..15 {
                tokio::time::sleep(STALL_MAX / 10).await;
                socket.write_all(b"x").await.unwrap();
            }
        };
        assert_eq!(put(16 << 10, 8 << 10, trickle).await.unwrap().len(), 15);
    }

    #[tokio::test]
    async fn reset_before_the_reply_is_of_a_kind_that_is_always_retried() {
        let reset = async |socket: &mut TcpStream| rustix::net::connect_unspec(&*socket).unwrap();
        assert_eq!(put(10, u64::MAX, reset).await.unwrap_err().kind(), HttpErrorKind::Request);
    }

    #[tokio::test]
    async fn silence_before_or_within_the_reply_times_out() {
        for sent in ["", "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nx"] {
            let error = put(10, u64::MAX, async |socket| socket.write_all(sent.as_bytes()).await.unwrap()).await;
            assert_eq!(error.unwrap_err().kind(), HttpErrorKind::Timeout);
        }
    }

    #[test]
    fn invalid_option_is_named() {
        let options = ClientOptions::new().with_config(Key::Timeout, "soon");
        let error = Connector(Arc::default()).connect(&options).unwrap_err();
        assert!(error.to_string().contains("the option timeout has an invalid value"), "{error}");
    }
}
