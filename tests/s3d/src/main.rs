//! `s3d`: an S3 server for tests, backed by a directory. Buckets are subdirectories and objects are files.
//!
//! - `faults`: fault injection, configured by a file that is read for every request;
//! - `paced`: rate-limited or truncated bodies;
//! - `strict`: a wrapper that adds the S3 guarantees that `s3s-fs` lacks;
//! - `checked`: the checks that `strict` applies to request bodies;
//! - `aliases`: short aliases under which `strict` stores long keys.
//!
//! `handle` looks up a request's fault and paces its body. `s3s` then checks the signature, `strict` executes the
//! request, and the reply body is paced too. Only one `s3d` may serve a directory.

mod aliases;
mod checked;
mod faults;
mod paced;
mod strict;

use std::io::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{ETAG, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, S3Error, S3ErrorCode, StdError};
use s3s_fs::FileSystem;
use tokio::net::TcpListener;

use faults::Faults;
use paced::{Cut, Paced};
use strict::Strict;

/// Delay after a failed `accept`, during which file descriptors may become available.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(20);

/// An S3 server for tests.
#[derive(Debug, Parser)]
struct Args {
    /// Root directory, with one subdirectory per bucket
    #[arg(long)]
    dir: PathBuf,
    /// Port to listen on at 127.0.0.1; 0 picks a free port
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Access key to accept
    #[arg(long)]
    key: String,
    /// Secret for the access key
    #[arg(long)]
    secret: String,
    /// Fault file, read for every request; no faults are injected while it is missing
    #[arg(long)]
    faults: Option<PathBuf>,
    /// Serve plain `s3s-fs`, without the fixes for its deviations from S3
    #[arg(long)]
    raw: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    match serve(Args::parse()).await {
        Ok(never) => never,
        Err(error) => {
            // There is nowhere to report a failed write to stderr.
            let _ = writeln!(std::io::stderr(), "s3d: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Serves requests until the process is killed.
async fn serve(args: Args) -> Result<!, StdError> {
    let files = FileSystem::new(&args.dir).map_err(|error| format!("{}: {error:?}", args.dir.display()))?;
    let mut builder = if args.raw {
        S3ServiceBuilder::new(files)
    } else {
        S3ServiceBuilder::new(Strict::new(files, args.dir.canonicalize()?)?)
    };
    builder.set_auth(SimpleAuth::from_single(args.key, args.secret));
    let store = builder.build();
    let faults = Arc::new(Faults::new(args.faults));

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await?;
    let mut stdout = std::io::stdout();
    writeln!(stdout, "listening {}", listener.local_addr()?)?;
    stdout.flush()?;

    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let _ = socket.set_nodelay(true);
        let (store, faults) = (store.clone(), Arc::clone(&faults));
        let service = service_fn(move |request| handle(store.clone(), Arc::clone(&faults), request));
        tokio::spawn(async move {
            // Clients may disconnect, and faults drop connections on purpose.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(socket), service).await;
        });
    }
}

/// Handles one request. Returning an error drops the connection.
async fn handle(
    store: S3Service,
    faults: Arc<Faults>,
    request: Request<Incoming>,
) -> Result<Response<Body>, StdError> {
    let fault = match faults.of(request.method(), request.uri()).await {
        Ok(fault) => fault,
        Err(error) => return refusal(StatusCode::INTERNAL_SERVER_ERROR, None, Some(error)),
    };
    tokio::time::sleep(Duration::from_millis(fault.delay_ms)).await;
    let is_head = *request.method() == Method::HEAD;
    let cut = Cut::default();
    let mut request = request.map(|body| Paced::new(body, &fault, &cut));
    // `strict` injects the faults that take effect after the signature check.
    request.extensions_mut().insert(fault.clone());
    if let Some(status) = fault.status {
        drain(request.into_body()).await?;
        return refusal(StatusCode::from_u16(status)?, fault.code, None);
    }
    if let Some((status, reason)) = fault.refusal_of(request.headers()).filter(|_| request.method() == Method::PUT) {
        drain(request.into_body()).await?;
        let (code, why) = reason.unzip();
        return refusal(StatusCode::from_u16(status)?, code, why);
    }
    let mut response = store.call(request.map(Body::http_body_unsync)).await.map_err(StdError::from)?;
    if cut.happened() || fault.lost {
        return Err("connection dropped by an injected fault".into());
    }
    if fault.opaque_etag {
        response.headers_mut().insert(ETAG, HeaderValue::try_from(format!("\"{}\"", uuid::Uuid::now_v7().simple()))?);
    }
    if fault.versioned {
        response.headers_mut().insert("x-amz-version-id", HeaderValue::from_static("1"));
    }
    Ok(if is_head { response } else { response.map(|body| Body::http_body_unsync(Paced::new(body, &fault, &cut))) })
}

/// Reads the body to its end. A client that is rejected while it is still sending may see a broken pipe instead of
/// the reply.
async fn drain(mut body: Paced) -> Result<(), StdError> {
    while let Some(frame) = body.frame().await {
        frame?;
    }
    Ok(())
}

/// Builds the S3 error reply for `status`.
fn refusal(status: StatusCode, code: Option<String>, why: Option<String>) -> Result<Response<Body>, StdError> {
    let usual = match status {
        StatusCode::SERVICE_UNAVAILABLE => S3ErrorCode::SlowDown,
        StatusCode::INTERNAL_SERVER_ERROR => S3ErrorCode::InternalError,
        StatusCode::FORBIDDEN => S3ErrorCode::AccessDenied,
        StatusCode::NOT_FOUND => S3ErrorCode::NoSuchKey,
        StatusCode::PRECONDITION_FAILED => S3ErrorCode::PreconditionFailed,
        other => S3ErrorCode::Custom(other.canonical_reason().unwrap_or("Fault").replace(' ', "").into()),
    };
    let code = code.map_or(usual, |code| S3ErrorCode::Custom(code.into()));
    let mut error = S3Error::with_message(code, why.unwrap_or_else(|| "injected fault".to_owned()));
    error.set_status_code(status);
    Ok(error.to_http_response()?)
}
