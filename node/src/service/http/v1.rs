//! The status page, and the JSON for scripts. Each route under `/v1` returns the document of the matching `cairn -o json` command.

use std::net::IpAddr;
use std::time::Duration;

use axum::extract::{Path, RawQuery, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use cairn_client_protocol::api::apps::ListApps;
use cairn_client_protocol::api::short::ShowSegment;
use cairn_client_protocol::api::steer::ShowSteering;
use cairn_client_protocol::api::{Code, Error, PAGE_MAX};
use cairn_client_requests::watch::News;
use cairn_client_views::{self as views, Document, Listing};
use cairn_store::name::Name;
use cairn_store::node::Profile;
use cairn_store::segment::{KEEP_MAX, LABEL_BYTES_MAX, LABELS_MAX};
use serde::Serialize;
use serde_json::{Value, json};
use url::form_urlencoded;

use super::overview::{self, Filter};
use super::shared::HttpState;

/// Time that a request waits for a quorum.
const WAIT: Duration = Duration::from_secs(2);
/// Maximum size of the labels of all versions of a segment, about 16 MiB.
const ALL_LABEL_BYTES: usize = KEEP_MAX as usize * LABELS_MAX * 2 * LABEL_BYTES_MAX;
/// Number of segments and of events in a reply, by default and at most.
const SEGMENTS_DEFAULT: usize = 100;
const EVENTS_DEFAULT: usize = 20;
const ITEMS_MAX: usize = 1000;

/// The JSON keys that reveal content. A digest confirms a guess, and the key of an object contains the digest.
const CONCEALED: [&str; 3] = ["digest", "labels", "key"];

const PAGE: &str = include_str!("page.html");
/// The page loads nothing but its JSON, and cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; connect-src 'self'; frame-ancestors 'none'";

/// An error with the JSON that `cairn` prints for it.
struct Refused(Error);

type Reply = Result<Response, Refused>;

pub(super) fn routes(shared: &HttpState) -> Router<HttpState> {
    Router::new()
        .route("/", get(Html(PAGE)))
        .route("/page.json", get(page_document))
        .route("/v1/apps", get(apps))
        .route("/v1/cluster", get(cluster))
        .route("/v1/nodes", get(nodes))
        .route("/v1/segments", get(segments))
        .route("/v1/segments/{*name}", get(segment))
        .route("/v1/repairs", get(repairs))
        .route("/v1/events", get(events))
        .route_layer(from_fn_with_state(shared.clone(), guard))
}

/// Refuses a foreign `Host`. A web page could otherwise point its own name at this address, and read the replies.
async fn guard(State(shared): State<HttpState>, request: Request, next: Next) -> Response {
    if !is_own_host(request.headers(), &shared.core.cluster.profile) {
        let error = Error::new(Code::Denied, "the Host header does not name this node");
        return Refused(error.hint("use its IP address, localhost, its node.name or its node.advertise"))
            .into_response();
    }
    let mut response = next.run(request).await;
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

pub(super) fn is_own_host(headers: &HeaderMap, own: &Profile) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let host_of =
        |text: &str| Some(text.parse::<Authority>().ok()?.host().trim_matches(['[', ']']).to_ascii_lowercase());
    host_of(host).is_some_and(|host| {
        let names = ["localhost", own.name.as_str(), &own.http, &own.rpc];
        host.parse::<IpAddr>().is_ok() || names.into_iter().filter_map(host_of).any(|name| name == host)
    })
}

async fn page_document(State(shared): State<HttpState>, RawQuery(query): RawQuery) -> Reply {
    let mut filter = Filter::Containing(String::new());
    for (key, value) in form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
        filter = match key.as_ref() {
            "search" => Filter::Containing(value.into()),
            "name" => Filter::Only(value.parse::<Name>().map_err(invalid)?),
            _ => return Err(invalid("the parameters are search and name")),
        };
    }
    let filter = if shared.sees_names() { filter } else { Filter::Nothing };
    reply_concealing(&shared, &overview::document(&shared, filter).await?)
}

async fn apps(State(shared): State<HttpState>, RawQuery(query): RawQuery) -> Reply {
    check_names(&shared)?;
    let mut request =
        ListApps { prefix: String::new(), after: None, limit: PAGE_MAX, wait: WAIT, may_be_stale: false };
    for (key, value) in form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
        match key.as_ref() {
            "prefix" => request.prefix = value.into(),
            "after" => request.after = Some(value.parse::<Name>().map_err(invalid)?),
            "limit" => request.limit = count(&value)?.try_into().unwrap_or(PAGE_MAX),
            _ => return Err(invalid("the parameters are prefix, after and limit")),
        }
    }
    let _alone = shared.browsing.lock().await;
    reply(&views::Apps::new(&shared.service().list_apps(request, |_, _| true).await?))
}

async fn cluster(State(shared): State<HttpState>) -> Reply {
    let _alone = shared.browsing.lock().await;
    reply(&views::Status::new(&shared.service().cluster_status(WAIT).await?))
}

async fn nodes(State(shared): State<HttpState>) -> Reply {
    let nodes = shared.service().list_nodes(WAIT).await?;
    let members = shared.core.now().state.members;
    let draining: Vec<_> = nodes.iter().map(|node| members.get(&node.id).map(|member| member.draining)).collect();
    reply(&views::Nodes::new(&nodes, &draining))
}

async fn segments(State(shared): State<HttpState>, RawQuery(query): RawQuery) -> Reply {
    check_names(&shared)?;
    let (mut prefix, mut listing) = (String::new(), Listing { limit: Some(SEGMENTS_DEFAULT), ..Listing::default() });
    for (key, value) in form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
        match key.as_ref() {
            "prefix" => prefix = value.into(),
            "lacking" => listing.lacking = value.parse().map_err(|_| invalid("lacking must be true or false"))?,
            "order" => listing.order = value.parse().map_err(invalid)?,
            "limit" => listing.limit = Some(count(&value)?),
            _ => return Err(invalid("the parameters are prefix, lacking, order and limit")),
        }
    }
    let _alone = shared.browsing.lock().await;
    reply_concealing(&shared, &views::Segments::new(&shared.service().select_segments(prefix, listing, WAIT).await?))
}

async fn segment(State(shared): State<HttpState>, Path(name): Path<String>) -> Reply {
    check_names(&shared)?;
    let (service, name) = (shared.service(), name.parse::<Name>().map_err(invalid)?);
    let detail = service
        .show_segment(ShowSegment { name: name.clone(), wait: WAIT, may_lag: true, must_be_newest: false })
        .await?;
    let _alone = shared.browsing.lock().await;
    let steered =
        service.steering_within(ShowSteering { name, labels_up_to: None, wait: WAIT }, ALL_LABEL_BYTES).await?;
    reply_concealing(&shared, &views::Detail::new(&detail, &service.list_nodes(WAIT).await?).steered(&steered))
}

async fn repairs(State(shared): State<HttpState>) -> Reply {
    let health = shared.health().await;
    let _alone = shared.browsing.lock().await;
    let mut repairs = shared.service().list_repairs(WAIT).await?;
    repairs.repairs.retain(|_| shared.sees_names());
    reply(&views::Repairs::new(&repairs, &health.reasons))
}

async fn events(State(shared): State<HttpState>, RawQuery(query): RawQuery) -> Reply {
    check_names(&shared)?;
    let mut last = EVENTS_DEFAULT;
    let mut is_summary = false;
    for (key, value) in form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
        match (&*key, &*value) {
            ("last", _) => last = count(&value)?,
            ("summary", "true") => is_summary = true,
            _ => return Err(invalid("the only parameters are last and summary=true")),
        }
    }
    let news: Vec<_> = shared.service().latest_events(last, is_summary).into_iter().map(News::Event).collect();
    reply(&views::Events::new(&news))
}

fn check_names(shared: &HttpState) -> Result<(), Error> {
    let error = || {
        Error::new(Code::Denied, "names are shown only on loopback").hint("set http.names = true to show them here")
    };
    shared.sees_names().then_some(()).ok_or_else(error)
}

fn count(text: &str) -> Result<usize, Refused> {
    text.parse()
        .ok()
        .filter(|count| *count <= ITEMS_MAX)
        .ok_or_else(|| invalid(format!("a count must be 0 to {ITEMS_MAX}")))
}

fn invalid(why: impl ToString) -> Refused {
    Refused(Error::new(Code::Invalid, why.to_string()))
}

#[expect(clippy::unnecessary_wraps, reason = "it ends every handler")]
fn reply(view: &impl Serialize) -> Reply {
    Ok(Json(Document::new(view)).into_response())
}

/// Like [`reply`]. In a closed cluster, it leaves out the keys that reveal content.
fn reply_concealing(shared: &HttpState, view: &impl Serialize) -> Reply {
    let mut document = json!(Document::new(view));
    if shared.core.cluster.links.is_closed() {
        conceal(&mut document);
    }
    Ok(Json(document).into_response())
}

fn conceal(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(conceal),
        Value::Object(fields) => {
            for (key, field) in fields {
                if CONCEALED.contains(&key.as_str()) { *field = Value::Null } else { conceal(field) }
            }
        }
        _ => {}
    }
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let Error { code, message, hint, retryable, outcome } = self.0;
        let status = match code {
            Code::Invalid => StatusCode::BAD_REQUEST,
            Code::Denied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let error = json!({"code": code.to_string(), "message": message, "hint": hint, "retryable": retryable, "outcome": outcome});
        (status, Json(json!({ "error": error }))).into_response()
    }
}
