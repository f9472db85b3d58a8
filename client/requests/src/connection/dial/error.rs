//! The reasons why a node cannot be reached, and the advice for each of them.

use std::io;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::input::address::{self, ENDPOINT_DEFAULT};
use cairn_client_protocol::input::path;
use cairn_client_protocol::key::KeyError;
use cairn_client_protocol::wire::{Refusal, RefusalCode, WireError};

/// Hint for an endpoint at which nothing replies.
const CHECK_NODE: &str = "check that cairnd is running there, and check --endpoint and CAIRN_ENDPOINTS";

/// Hint for a node that refuses the client's key, or its lack of one.
const ASK_FOR_KEY: &str = "set CAIRN_KEY to a file from `cairn key new NAME`; on a node's machine, the group of its spool needs no key \
    if it can enter every directory above";

/// The reason why a node could not be reached.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The connection could not be established.
    #[error("{}", Cause(.0))]
    Connect(io::Error),
    /// Connecting and greeting timed out.
    #[error("no reply within {}", format_millis(*.0))]
    Timeout(Duration),
    /// The greeting failed.
    #[error("{0}")]
    Greeting(#[from] WireError),
    /// The node refused the connection.
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    /// The endpoint is not a valid address.
    #[error("invalid address: expected HOST:PORT or unix:PATH")]
    Address,
}

impl DialError {
    /// Returns whether the error is transient, so that a retry may succeed.
    pub fn passing(&self) -> bool {
        match self {
            Self::Connect(error) => !is_malformed(error) && key_error(error).is_none(),
            Self::Timeout(_) | Self::Greeting(WireError::Io(_)) => true,
            Self::Refused(refusal) => refusal.code == RefusalCode::Busy,
            Self::Greeting(_) | Self::Address => false,
        }
    }

    /// Returns whether the key has expired, was revoked, or belongs to a node that was removed.
    pub(crate) fn has_key_ended(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code == RefusalCode::Removed)
    }

    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Address => Code::Invalid,
            Self::Refused(refusal) if matches!(refusal.code, RefusalCode::Stranger | RefusalCode::Removed) => {
                Code::Denied
            }
            Self::Connect(error) if error.kind() == io::ErrorKind::PermissionDenied => Code::Denied,
            // This includes a URL with a port, for which 0.1.0 established exit code 5.
            Self::Connect(_) => Code::Unavailable,
            error if error.passing() => Code::Unavailable,
            _ => Code::Internal,
        }
    }

    /// Returns the suggested next step after this error at `endpoint`.
    fn hint(&self, endpoint: &str) -> String {
        if let Some(start) = endpoint.strip_prefix("unix:").and_then(|socket| path::unexpanded(socket.as_ref()))
            && !start.exists()
        {
            return path::advice(start);
        }
        match self {
            Self::Address => correction(endpoint),
            Self::Connect(error) if is_malformed(error) => correction(endpoint),
            Self::Greeting(WireError::Magic) => {
                "use the node's listen.rpc port (7420 by default), not its HTTP port (7422) or another program's"
                    .into()
            }
            Self::Greeting(WireError::Protocol(_)) => "use a client from the same release as the node".into(),
            Self::Refused(_) if self.code() == Code::Denied => ASK_FOR_KEY.into(),
            Self::Connect(error) if self.code() == Code::Denied => key_error(error).map_or_else(
                || "check that this user belongs to the group of the node's socket".into(),
                |error| error.hint.clone(),
            ),
            _ if endpoint == ENDPOINT_DEFAULT => format!("{CHECK_NODE}; to try Cairn, run `cairnd dev`"),
            _ => CHECK_NODE.into(),
        }
    }
}

/// Returns the error for a round in which no endpoint could be reached. It is retryable if any cause is transient.
pub(crate) fn unreached(causes: &[(&str, DialError)]) -> Error {
    // All nodes refuse a key that is no longer valid, so the client need not wait for those that are down.
    let causes = causes.iter().find(|(_, error)| error.has_key_ended()).map_or(causes, std::slice::from_ref);
    let (message, first) = match causes {
        [] => {
            return Error::new(Code::Invalid, "no endpoint is configured").hint("set --endpoint or CAIRN_ENDPOINTS");
        }
        [(endpoint, error)] if error.code() == Code::Denied => (format!("no access to {endpoint}: {error}"), error),
        [(endpoint, error)] => (format!("cannot reach a node at {endpoint}: {error}"), error),
        [(_, first), ..] => {
            let each: Vec<String> = causes.iter().map(|(endpoint, error)| format!("{endpoint}: {error}")).collect();
            (format!("cannot reach any node: {}", each.join("; ")), first)
        }
    };
    let errors = || causes.iter().map(|(_, error)| error);
    // Retry even if access was denied: a socket gets its permissions shortly after it is created.
    let retryable = errors().any(DialError::passing);
    let code = if errors().all(|error| error.code() == Code::Denied) {
        Code::Denied
    } else if retryable || errors().any(|error| error.code() == Code::Unavailable) {
        Code::Unavailable
    } else {
        first.code()
    };
    let mut hints = Vec::new();
    for hint in causes.iter().map(|(endpoint, error)| error.hint(endpoint)) {
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }
    Error { retryable, ..Error::new(code, message) }.hint(hints.join("; "))
}

/// Returns whether an address was rejected before any attempt to connect. The kernel's `EINVAL` does not count: it
/// can come from a route, which may change.
fn is_malformed(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput && error.raw_os_error().is_none()
}

fn key_error(error: &io::Error) -> Option<&KeyError> {
    error.get_ref()?.downcast_ref()
}

/// Returns how to correct an invalid endpoint.
fn correction(endpoint: &str) -> String {
    if endpoint.starts_with("unix:") {
        "use a socket path of at most 107 bytes".into()
    } else if endpoint.contains("://") {
        "use HOST:PORT without a scheme or a path; the node's listen.rpc port is 7420 by default".into()
    } else if endpoint.contains('/') {
        format!("use unix:{endpoint} for a socket")
    } else if address::complete(endpoint) == format!("{endpoint}:7420") {
        format!("add the node's listen.rpc port, for example {endpoint}:7420")
    } else {
        "use HOST:PORT with a port number up to 65535; the node's listen.rpc port is 7420 by default".into()
    }
}

/// Formats a duration, truncated to milliseconds.
pub(crate) fn format_millis(span: Duration) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(kind: io::ErrorKind) -> DialError {
        DialError::Connect(kind.into())
    }

    #[test]
    fn invalid_endpoint_does_not_end_the_retries_of_another() {
        let refused = || failed(io::ErrorKind::ConnectionRefused);
        let error = unreached(&[("h1", DialError::Address), ("h2:1", refused()), ("h3:1", refused())]);
        assert_eq!((error.code, error.retryable), (Code::Unavailable, true));
        assert_eq!(error.hint, Some(format!("add the node's listen.rpc port, for example h1:7420; {CHECK_NODE}")));
    }

    #[test]
    fn revoked_key_is_final_even_if_another_node_is_down() {
        let refusal = |code| DialError::Refused(Refusal { code, message: "no".into() });
        let with = |code| unreached(&[("h1:1", failed(io::ErrorKind::ConnectionRefused)), ("h2:1", refusal(code))]);
        let (revoked, keyless) = (with(RefusalCode::Removed), with(RefusalCode::Stranger));
        assert_eq!((revoked.code, revoked.retryable), (Code::Denied, false));
        assert!(keyless.retryable, "the local node publishes a key when it starts");
    }

    #[test]
    fn denied_socket_is_retried_and_keeps_its_code() {
        let error = unreached(&[("unix:/socket", failed(io::ErrorKind::PermissionDenied))]);
        assert_eq!((error.code, error.retryable), (Code::Denied, true));
        assert!(error.hint.unwrap().contains("group"));
    }

    #[test]
    fn invalid_argument_from_the_kernel_is_retried() {
        assert!(DialError::Connect(rustix::io::Errno::INVAL.into()).passing());
        assert!(!failed(io::ErrorKind::InvalidInput).passing());
    }
}
