//! Fault injection, configured by a JSON file. The file is read for every request, so replace it by a rename.

use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use hyper::{HeaderMap, Method, Uri};
use serde::Deserialize;

/// The fault file and its request counter.
pub(crate) struct Faults {
    path: Option<PathBuf>,
    seen: Mutex<Seen>,
}

/// Number of requests that matched the current contents of the file. The count restarts when the contents change.
#[derive(Default)]
struct Seen {
    text: String,
    requests: u64,
}

/// Contents of the fault file. An omitted field injects no fault.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Fault {
    /// Delay before a request is handled, in milliseconds.
    pub(crate) delay_ms: u64,
    /// Rate limit for each request and reply body, in bytes per second.
    pub(crate) rate: Option<NonZeroU64>,
    /// HTTP status to reply with. The request is read but not executed.
    pub(crate) status: Option<u16>,
    /// S3 error code of that reply, instead of the usual one for the status.
    pub(crate) code: Option<String>,
    /// Number of body bytes after which the connection is dropped. Bodies up to this size are not affected.
    pub(crate) cut: Option<u64>,
    /// Execute the request, then drop the connection instead of replying.
    pub(crate) lost: bool,
    /// Alter one byte of an upload after its checksums were verified, like a store that ignores them.
    pub(crate) flip: bool,
    /// Reply to an upload with an ETag that is not its MD5 digest, like a bucket with SSE-KMS.
    pub(crate) opaque_etag: bool,
    /// Treat an uploaded part as replaced by a late request with another ETag. Its upload cannot be completed.
    pub(crate) late_part: bool,
    /// Reply with a version id, like a versioned bucket.
    pub(crate) versioned: bool,
    /// Ignore the `If-Match` of an upload.
    pub(crate) unconditional: bool,
    /// HTTP status to reply with to an upload that has a condition.
    condition_status: Option<u16>,
    /// Refuse an `If-Match` whose ETag is in quotes, like Ceph.
    bare_etags: bool,
    /// Refuse an upload without a checksum, like Amazon under Object Lock.
    needs_checksum: bool,
    /// Inject faults only into this number of matching requests.
    first: Option<u64>,
    /// Apply `status`, `cut` and `lost` only to every nth matching request: 3 means the third, the sixth, and so on.
    every: Option<NonZeroU64>,
    /// Match only requests with this HTTP method.
    only: Option<String>,
    /// Match only requests whose raw path and query contain this text. For example, `partNumber=2` matches one part.
    key_contains: Option<String>,
}

impl Faults {
    /// Reads faults from `path`. With `None`, no faults are injected.
    pub(crate) fn new(path: Option<PathBuf>) -> Self {
        Self { path, seen: Mutex::default() }
    }

    /// Returns the fault to inject into a request. Fails if the file is unreadable or invalid.
    pub(crate) async fn of(&self, method: &Method, uri: &Uri) -> Result<Fault, String> {
        let Some(path) = &self.path else { return Ok(Fault::default()) };
        let text = match tokio::fs::read_to_string(path).await {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => String::from("{}"),
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        let fault: Fault = serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        if !fault.matches(method, uri) {
            return Ok(Fault::default());
        }
        let nth = self.count(text);
        if fault.first.is_some_and(|first| nth > first) {
            return Ok(Fault::default());
        }
        match fault.every {
            Some(every) if !nth.is_multiple_of(every.get()) => Ok(fault.without_failure()),
            _ => Ok(fault),
        }
    }

    /// Counts a request that matched the file contents `text`, and returns its number, starting at 1.
    fn count(&self, text: String) -> u64 {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.text != text {
            *seen = Seen { text, requests: 0 };
        }
        seen.requests += 1;
        seen.requests
    }
}

impl Fault {
    /// Returns the status with which the headers of an upload are refused, and a code and a message other than the usual.
    pub(crate) fn refusal_of(&self, headers: &HeaderMap) -> Option<(u16, Option<(String, String)>)> {
        let e_tag = headers.get(IF_MATCH);
        if self.needs_checksum && !headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum-")) {
            let message =
                "Content-MD5 OR x-amz-checksum- HTTP header is required for requests with Object Lock parameters";
            Some((400, Some(("InvalidRequest".into(), message.into()))))
        } else if self.bare_etags && e_tag.is_some_and(|tag| tag.as_bytes().starts_with(b"\"")) {
            Some((412, None))
        } else {
            let has_condition = e_tag.is_some() || headers.contains_key(IF_NONE_MATCH);
            self.condition_status.filter(|_| has_condition).map(|status| (status, None))
        }
    }

    fn matches(&self, method: &Method, uri: &Uri) -> bool {
        let sent = uri.path_and_query().map_or(uri.path(), |both| both.as_str());
        self.only.as_ref().is_none_or(|only| only == method.as_str())
            && self.key_contains.as_ref().is_none_or(|part| sent.contains(part.as_str()))
    }

    /// Keeps the delay and the rate limit, but lets the request succeed.
    fn without_failure(self) -> Self {
        Self { status: None, cut: None, lost: false, ..self }
    }
}
