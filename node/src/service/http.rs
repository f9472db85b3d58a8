//! Read-only HTTP endpoints for probes and monitoring.
//!
//! - [`probe`]: `/livez` (does this node need a restart?) and `/readyz` (can it serve now?);
//! - `/health/cluster`: this node's view of `cairn cluster health`;
//! - `/primary/NAME`: does this node's application hold the name?
//! - `v1`: the status page, and the JSON for scripts; `shared`: the state of all handlers;
//! - `overview`: the document that the page shows; `changes`: its sentences;
//! - [`scrape`]: `/metrics`, from the counters ([`crate::support::metrics`]), the node's status, the replicated state and
//!   the applications (`app_metrics`);
//! - [`exposition`]: the two text formats of `/metrics`.
//!
//! Each connection carries one request and one reply, under a single time-out.

mod app_metrics;
mod changes;
pub mod exposition;
mod overview;
pub mod probe;
pub mod scrape;
mod shared;
mod v1;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Json, Router};
use cairn_client_views::{Document, Health};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;

use self::shared::HttpState;
use crate::access::gate::caller::host_of;
use crate::access::quota::Lobby;
use crate::core::Core;
use crate::env::Listener;

/// Maximum number of concurrent connections. A further one closes the oldest. One host may use half of them.
const CONNECTIONS_MAX: usize = 256;
/// Time-out of a whole connection, from the request until the client has read the reply. The slowest reply waits 2 s
/// for a quorum and 5 s for a permit to scan the segments.
const CONVERSATION_MAX: Duration = Duration::from_secs(10);
/// Maximum size of the request line and headers, in bytes. Request bodies are never read.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Serves until the process exits, so that a failed node can still report its fault.
pub async fn serve(core: Arc<Core>, listener: Box<dyn Listener>) {
    let lobby = Lobby::new(CONNECTIONS_MAX, CONNECTIONS_MAX / 2);
    let [local, remote] = HttpState::pair(&core).map(routes);
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                // Most likely out of descriptors. Wait for other connections to close.
                tracing::warn!(error = %e, "cannot accept an HTTP connection");
                core.env.clock.sleep(core.limits.work).await;
                continue;
            }
        };
        let host = host_of(&from);
        let routes = if host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) { &local } else { &remote };
        let displaced = lobby.enter(host);
        let (env, service) = (core.env.clone(), TowerToHyperService::new(routes.clone()));
        core.env.spawn(async move {
            let mut http = http1::Builder::new();
            // Some health checkers, such as `nc -N`, close their sending side after the request.
            http.keep_alive(false).half_close(true).max_buf_size(HEAD_BYTES_MAX);
            let conversation = http.serve_connection(TokioIo::new(stream), service);
            let ended = tokio::select! {
                biased;
                _ = displaced => None,
                ended = env.timeout(CONVERSATION_MAX, conversation) => ended,
            };
            match ended {
                Some(Ok(())) => {}
                Some(Err(error)) => tracing::debug!(%from, %error, "an HTTP connection failed"),
                None => tracing::debug!(%from, "an HTTP connection timed out or was displaced"),
            }
        });
    }
}

fn routes(shared: HttpState) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/health/cluster", get(health))
        .route("/metrics", get(metrics))
        .route("/primary/{*name}", any(primary))
        .merge(v1::routes(&shared))
        .with_state(shared)
}

async fn livez(State(shared): State<HttpState>) -> Response {
    match probe::live(&shared.core) {
        Ok(()) => "ok\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn readyz(State(shared): State<HttpState>, RawQuery(query): RawQuery) -> Response {
    let checks = probe::ready(&shared.core).await;
    let ready = checks.iter().all(|check| check.failed.is_none());
    let verbose = query.unwrap_or_default().split('&').any(|key| key.split('=').next() == Some("verbose"));
    let shown = checks.iter().filter(|check| verbose || check.failed.is_some());
    let text: String = shown.map(|check| format!("{check}\n")).collect();
    match ready {
        true if !verbose => "ok\n".into_response(),
        true => text.into_response(),
        false => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
    }
}

/// Takes any method, because HAProxy checks with OPTIONS by default. The reply is the same for an unknown name.
async fn primary(State(shared): State<HttpState>, Path(name): Path<String>) -> Response {
    match probe::is_primary(&shared.core, &name).await {
        true => "primary\n".into_response(),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not primary\n").into_response(),
    }
}

async fn health(State(shared): State<HttpState>, headers: HeaderMap) -> Response {
    // A web page can point its own name at loopback, but it cannot omit `Host`, as some probes do.
    let is_foreign = headers.contains_key(header::HOST) && !v1::is_own_host(&headers, &shared.core.cluster.profile);
    let shared = if is_foreign { shared.into_remote() } else { shared };
    let health = Health::new(shared.health().await);
    let status = if health.healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(Document::new(&health))).into_response()
}

async fn metrics(State(shared): State<HttpState>, headers: HeaderMap) -> Response {
    let open = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).is_some_and(exposition::is_open);
    // Prometheus may use any `Host`, but so may a web page that points its own name at this address.
    let is_trusted_host = shared.core.limits.http_names || v1::is_own_host(&headers, &shared.core.cluster.profile);
    match scrape::scrape(&shared.core, shared.sees_names() && is_trusted_host).await {
        Ok(text) if open => ([(header::CONTENT_TYPE, exposition::OPEN)], text).into_response(),
        Ok(text) => ([(header::CONTENT_TYPE, exposition::PLAIN)], exposition::plain(&text)).into_response(),
        Err(why) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{why}\n")).into_response(),
    }
}
