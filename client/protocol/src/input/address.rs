//! The addresses of nodes. A malformed address is passed on, so that the code which uses it can explain the mistake.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::path;
use super::text::bare;

/// The default port of a node's service.
pub const RPC_PORT: u16 = 7420;
/// The endpoint that a client uses if none is configured.
pub const ENDPOINT_DEFAULT: &str = "127.0.0.1:7420";
/// The variable that lists a client's endpoints.
const ENDPOINTS_VARIABLE: &str = "CAIRN_ENDPOINTS";

/// Adds `port` to a host name or an IP address that has none.
pub fn with_port(text: &str, port: u16) -> String {
    let text = bare(text);
    let is_v6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
    // `::1:7420` is an IPv6 address too, but has always meant port 7420 of `::1`.
    let has_port = text.rsplit_once(':').is_some_and(|(host, port)| is_v6(host) && port.parse::<u16>().is_ok());
    let unbracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    // A resolver would take a lone port number for an IPv4 address.
    let is_name = text.contains(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    if is_v6(unbracketed) && !has_port {
        format!("[{unbracketed}]:{port}")
    } else if is_name || text.parse::<Ipv4Addr>().is_ok() {
        format!("{text}:{port}")
    } else {
        text.to_owned()
    }
}

/// Completes `HOST`, `HOST:PORT` or `unix:PATH`.
pub fn complete(text: &str) -> String {
    match bare(text).strip_prefix("unix:").map(|socket| path::expand(socket.into())) {
        Some(socket) => format!("unix:{}", socket.display()),
        None => with_port(text, RPC_PORT),
    }
}

/// Works like [`complete`], for the value of a flag.
///
/// # Errors
/// The text is blank.
pub fn endpoint(text: &str) -> Result<String, String> {
    Some(complete(text))
        .filter(|endpoint| !endpoint.is_empty())
        .ok_or_else(|| "expected HOST:PORT or unix:PATH".into())
}

/// Parses endpoints that are separated by commas, and skips blank ones.
pub fn list(text: &str) -> Vec<String> {
    // Quotes may enclose the list, or each of its items.
    let items = Some(bare(text)).filter(|inner| !inner.contains(['"', '\''])).unwrap_or(text);
    items.split(',').filter_map(|item| endpoint(item).ok()).collect()
}

/// Returns the endpoints in `CAIRN_ENDPOINTS`, if it lists any.
pub fn from_env() -> Option<Vec<String>> {
    Some(list(&std::env::var(ENDPOINTS_VARIABLE).ok()?)).filter(|listed| !listed.is_empty())
}
