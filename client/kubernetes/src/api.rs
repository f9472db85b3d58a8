//! A small client of the Kubernetes API server. A change makes one attempt, and a read is repeated only
//! if the server throttles it.
//!
//! Every change names the uid or the version of the object that it was decided on, so a caller with a stale view
//! changes nothing. `cache` keeps a collection in memory.

pub(super) mod cache;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_client_terminal::report::Report;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Certificate, Method, RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::objects::{ObjectRef, Pod, Resource};

/// Directory in which the kubelet provides the pod's token and the server's authority.
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Short, so that a retry soon reaches another API server if one has failed with its host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle time after which TCP checks that the server still exists.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Range of the wait after a throttled request, whatever `Retry-After` says.
const THROTTLED_WAIT_MIN: Duration = Duration::from_secs(1);
const THROTTLED_WAIT_MAX: Duration = Duration::from_secs(60);
/// Number of times that a throttled read is repeated.
const THROTTLED_RETRIES_MAX: u32 = 3;
/// Largest reply, and largest line of a watch, in bytes.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// Number of objects in one page of a list.
const PAGE_OBJECTS: usize = 250;
/// Maximum number of objects in a list or a cache.
const OBJECTS_MAX: usize = 100_000;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the Kubernetes API server replied {status}: {message}")]
    Refused { status: StatusCode, message: String },
    #[error("a request to the Kubernetes API server failed: {0:#}")]
    Failed(anyhow::Error),
}

impl Error {
    fn failed(cause: impl Into<anyhow::Error>) -> Self {
        Self::Failed(cause.into())
    }

    fn exceeds(limit: usize, unit: &str) -> Self {
        Self::Failed(anyhow::anyhow!("the reply has more than {limit} {unit}"))
    }

    fn is(&self, expected: StatusCode) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == expected)
    }

    /// Returns whether the object is missing or, for a list, whether its kind is not installed.
    pub(super) fn is_not_found(&self) -> bool {
        self.is(StatusCode::NOT_FOUND)
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.is(StatusCode::TOO_MANY_REQUESTS)
    }

    /// Returns whether the same request would be refused again.
    pub(super) fn is_final(&self) -> bool {
        [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN, StatusCode::UNPROCESSABLE_ENTITY]
            .into_iter()
            .any(|status| self.is(status))
    }
}

impl From<Error> for Report {
    fn from(error: Error) -> Self {
        Self { hint: None, ..Self::internal(error.to_string()) }
    }
}

/// How an object is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deletion {
    Graceful,
    /// Without waiting for the kubelet to stop the pod.
    Forced,
}

#[derive(Deserialize)]
struct Page<T> {
    metadata: PageMetadata,
    items: Option<Vec<T>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PageMetadata {
    resource_version: String,
    r#continue: String,
}

#[derive(Clone)]
pub(super) struct Api {
    http: reqwest::Client,
    server: Url,
    token_file: PathBuf,
    throttled_until: watch::Sender<Option<Instant>>,
}

impl Api {
    /// Returns a client that acts as the pod's service account.
    pub(super) fn in_cluster() -> Result<Self, Report> {
        let variable = |name| {
            let hint = "install the Helm chart, which runs this command in a pod";
            std::env::var(name).map_err(|_| Report::invalid(format!("{name} is not set"), hint))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let server = format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?);
        let account = Path::new(ACCOUNT_DIR);
        let authority =
            std::fs::read(account.join("ca.crt")).map_err(Report::io(format!("cannot read {ACCOUNT_DIR}/ca.crt")))?;
        Ok(Self::new(&server, &authority, account.join("token"))?)
    }

    fn new(server: &str, authority: &[u8], token_file: PathBuf) -> Result<Self, Error> {
        cairn_client_protocol::tls::install_for_https();
        let http = reqwest::Client::builder()
            .tls_certs_only(Certificate::from_pem_bundle(authority).map_err(Error::failed)?)
            .user_agent(concat!("cairn/", env!("CARGO_PKG_VERSION")))
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            // With HTTP/2, all requests would wait on one dead connection.
            .http1_only()
            .tcp_keepalive(KEEPALIVE)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build()
            .map_err(Error::failed)?;
        Ok(Self {
            http,
            server: server.parse::<Url>().map_err(Error::failed)?,
            token_file,
            throttled_until: watch::Sender::new(None),
        })
    }

    /// Returns the end of the last wait for a server that was up, but busy.
    pub(super) fn throttled_until(&self) -> Option<Instant> {
        *self.throttled_until.borrow()
    }

    /// Returns the current state of an object, or `None` if it does not exist.
    pub(super) async fn get<T: Resource>(&self, namespace: &str, name: &str) -> Result<Option<T>, Error> {
        if name.is_empty() {
            return Ok(None);
        }
        match self.fetch::<T>(namespace, name, &[]).await {
            Err(error) if error.is_not_found() => Ok(None),
            response => decode(response?).await.map(Some),
        }
    }

    /// Returns the objects that match `query` and `keep`, and the version of the collection.
    pub(super) async fn list<T: Resource>(
        &self,
        namespace: &str,
        query: &[(&str, &str)],
        keep: impl Fn(&T) -> bool,
    ) -> Result<(Vec<T>, String), Error> {
        let limit = PAGE_OBJECTS.to_string();
        let mut objects = Vec::new();
        let mut next = String::new();
        for _ in 0..OBJECTS_MAX / PAGE_OBJECTS {
            let query = [query, &[("limit", &limit), ("continue", &next)]].concat();
            let response = self.fetch::<T>(namespace, "", &query).await?;
            let page: Page<T> = decode(response).await?;
            objects.extend(page.items.into_iter().flatten().filter(&keep));
            if page.metadata.r#continue.is_empty() {
                return Ok((objects, page.metadata.resource_version));
            }
            next = page.metadata.r#continue;
        }
        Err(Error::exceeds(OBJECTS_MAX, T::PLURAL))
    }

    /// Returns a host's pods that have claims, from the server's cache, which has an index by host.
    pub(super) async fn pods_on(&self, host: &str) -> Result<Vec<Pod>, Error> {
        let selector = format!("spec.nodeName={host}");
        let query = [("fieldSelector", selector.as_str()), ("resourceVersion", "0")];
        Ok(self.list("", &query, |pod: &Pod| pod.claims().next().is_some()).await?.0)
    }

    /// Creates an object. Returns `false` if it exists, or its namespace does not.
    pub(super) async fn create<T: Resource>(&self, namespace: &str, object: &Value) -> Result<bool, Error> {
        self.change(self.request::<T>(Method::POST, namespace, &[], &[]), "application/json", object).await
    }

    /// Fails if the server would refuse to create an object without a namespace.
    pub(super) async fn check_creation<T: Resource>(&self, object: &Value) -> Result<(), Error> {
        let request = self.request::<T>(Method::POST, "", &[], &[("dryRun", "All")]);
        self.change(request, "application/json", object).await.map(drop)
    }

    /// Applies a JSON merge patch. Returns `false` if the object has changed since it was read.
    pub(super) async fn patch<T: Resource>(&self, object: &T, patch: Value) -> Result<bool, Error> {
        self.patch_part(object, "", patch).await
    }

    /// Works like [`Api::patch`], for the fields of the status.
    pub(super) async fn patch_status<T: Resource>(&self, object: &T, status: Value) -> Result<bool, Error> {
        self.patch_part(object, "status", json!({ "status": status })).await
    }

    async fn patch_part<T: Resource>(&self, object: &T, part: &str, mut patch: Value) -> Result<bool, Error> {
        let metadata = object.metadata();
        if let Some(fields) = patch.as_object_mut()
            && let Value::Object(fields) = fields.entry("metadata").or_insert_with(|| json!({}))
        {
            fields.insert("resourceVersion".into(), json!(metadata.resource_version));
        }
        let request = self.request::<T>(Method::PATCH, &metadata.namespace, &[&metadata.name, part], &[]);
        self.change(request, "application/merge-patch+json", &patch).await
    }

    /// Works like [`Api::patch`], for annotations. The value `null` removes one.
    pub(super) async fn annotate<T: Resource>(&self, object: &T, annotations: Value) -> Result<bool, Error> {
        self.patch(object, json!({ "metadata": { "annotations": annotations } })).await
    }

    /// Works like [`Api::patch`], and removes one finalizer.
    pub(super) async fn finalize<T: Resource>(&self, object: &T, finalizer: &str) -> Result<bool, Error> {
        let others: Vec<_> = object.metadata().finalizers.iter().filter(|other| *other != finalizer).collect();
        self.patch(object, json!({ "metadata": { "finalizers": others } })).await
    }

    /// Returns whether an object is unchanged since it was read. Work outside Kubernetes has no other precondition.
    pub(super) async fn is_current<T: Resource>(&self, object: &T) -> Result<bool, Error> {
        let metadata = object.metadata();
        let current = self.get::<T>(&metadata.namespace, &metadata.name).await?;
        Ok(current.is_some_and(|current| current.metadata().resource_version == metadata.resource_version))
    }

    /// Deletes an object. Returns `false` if no object with that name and uid exists.
    pub(super) async fn delete<T: Resource>(&self, object: &ObjectRef, deletion: Deletion) -> Result<bool, Error> {
        let grace = (deletion == Deletion::Forced).then_some(0);
        let options = json!({ "preconditions": { "uid": object.uid }, "gracePeriodSeconds": grace });
        let request = self.request::<T>(Method::DELETE, &object.namespace, &[&object.name], &[]);
        self.change(request, "application/json", &options).await
    }

    async fn fetch<T: Resource>(
        &self,
        namespace: &str,
        name: &str,
        query: &[(&str, &str)],
    ) -> Result<Response, Error> {
        let mut retries = 0..THROTTLED_RETRIES_MAX;
        loop {
            match self.send(self.request::<T>(Method::GET, namespace, &[name], query)).await {
                Err(error) if error.is_throttled() && retries.next().is_some() => {}
                response => return response,
            }
        }
    }

    async fn change(&self, request: RequestBuilder, content_type: &str, body: &Value) -> Result<bool, Error> {
        match self.send(request.header(CONTENT_TYPE, content_type).body(body.to_string())).await {
            Err(error) if error.is(StatusCode::CONFLICT) || error.is_not_found() => Ok(false),
            response => read(response?).await.map(|_| true),
        }
    }

    /// Starts a request. An empty `namespace` means the whole cluster, and an empty `object` the collection.
    fn request<T: Resource>(
        &self,
        method: Method,
        namespace: &str,
        object: &[&str],
        query: &[(&str, &str)],
    ) -> RequestBuilder {
        let mut url = self.server.clone();
        url.set_path(T::GROUP);
        if let Ok(mut path) = url.path_segments_mut() {
            if !namespace.is_empty() {
                path.extend(["namespaces", namespace]);
            }
            path.push(T::PLURAL).extend(object.iter().filter(|part| !part.is_empty()));
        }
        for (key, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
            url.query_pairs_mut().append_pair(key, value);
        }
        self.http.request(method, url)
    }

    /// Sends a request. Returns a refusal only after its `Retry-After`, so that no caller can retry earlier.
    async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        // The kubelet replaces the token before it expires.
        let token = tokio::fs::read_to_string(&self.token_file)
            .await
            .map_err(|error| Error::Failed(anyhow::anyhow!("cannot read {}: {error}", self.token_file.display())))?;
        let response = request.bearer_auth(token.trim()).send().await.map_err(Error::failed)?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let wait = retry_after(status, response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()));
        let error = refusal(status, &decode(response).await.unwrap_or_default());
        tokio::time::sleep(wait).await;
        if error.is_throttled() {
            self.throttled_until.send_replace(Some(Instant::now()));
        }
        Err(error)
    }
}

/// Returns the wait after a refusal. The API server gives it in seconds, and never as a date.
fn retry_after(status: StatusCode, header: Option<&str>) -> Duration {
    if header.is_none() && status != StatusCode::TOO_MANY_REQUESTS {
        return Duration::ZERO;
    }
    let seconds = header.and_then(|text| text.parse().ok()).unwrap_or_default();
    Duration::from_secs(seconds).clamp(THROTTLED_WAIT_MIN, THROTTLED_WAIT_MAX)
}

/// Converts a Status object.
fn refusal(status: StatusCode, body: &Value) -> Error {
    Error::Refused { status, message: body.get("message").and_then(Value::as_str).unwrap_or("no reason").into() }
}

async fn decode<T: DeserializeOwned>(response: Response) -> Result<T, Error> {
    serde_json::from_slice(&read(response).await?).map_err(Error::failed)
}

async fn read(mut response: Response) -> Result<Vec<u8>, Error> {
    let mut body = Vec::new();
    while read_more(&mut response, &mut body).await? {}
    Ok(body)
}

/// Appends the next bytes of a reply to `buffer`. Returns `false` at its end.
async fn read_more(response: &mut Response, buffer: &mut Vec<u8>) -> Result<bool, Error> {
    let Some(chunk) = response.chunk().await.map_err(Error::failed)? else { return Ok(false) };
    if buffer.len() + chunk.len() > REPLY_BYTES_MAX {
        return Err(Error::exceeds(REPLY_BYTES_MAX, "bytes"));
    }
    buffer.extend_from_slice(&chunk);
    Ok(true)
}

#[cfg(test)]
mod tests;
