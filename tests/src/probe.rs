//! Requests to the HTTP port of a cluster's node.

use std::io;

use crate::wait::until;
use crate::{Cluster, http};

/// Sends one request and returns the status and body of the response.
pub fn request(cluster: &Cluster, node: &str, line: &str) -> io::Result<(u16, String)> {
    request_accepting(cluster, node, line, "*/*")
}

/// Sends one request with `types` as its `Accept` header.
pub fn request_accepting(cluster: &Cluster, node: &str, line: &str, types: &str) -> io::Result<(u16, String)> {
    http::request(&cluster.node(node).http, line, &["Host: cairn", &format!("Accept: {types}")])
}

/// Sends a GET request, which must get a response.
#[track_caller]
pub fn get(cluster: &Cluster, node: &str, path: &str) -> (u16, String) {
    request(cluster, node, &format!("GET {path}")).unwrap()
}

/// Waits until `path` responds with `status`, and returns the body.
#[track_caller]
pub fn until_status(cluster: &Cluster, node: &str, path: &str, status: u16) -> String {
    until(&format!("{path} on {node} returns {status}"), || {
        request(cluster, node, &format!("GET {path}")).ok().and_then(|(is, body)| (is == status).then_some(body))
    })
}

/// Returns the value of one series in `/metrics`. `name` includes the labels.
#[track_caller]
pub fn sample(cluster: &Cluster, node: &str, name: &str) -> f64 {
    let (status, text) = get(cluster, node, "/metrics");
    assert_eq!(status, 200, "{text}");
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name}: {text}")).parse().unwrap()
}
