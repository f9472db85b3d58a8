//! A cluster is closed by default: it admits only callers with a key, limits each to its rights, and encrypts its
//! links (R19).
//!
//! - `refusals`: callers without a valid key; `rights`: valid keys that lack a right;
//! - `key_files`: handing out, renewing and rotating keys;
//! - `links`: a proxy between client and node, and between nodes;
//! - `setup`: invitations, a shared secret, and other users of a machine;
//! - `closing`: a cluster of 0.1.0 is closed under load; `recovery`: keys survive the loss of a cluster;
//! - `audit`: the audit log; `shares`: fair shares of connections;
//! - `upload`: a machine that has a key but no node.
//!
//! The fixtures are `user`, `machine` and `proxy`.

mod audit;
mod closing;
mod key_files;
mod links;
mod machine;
mod proxy;
mod recovery;
mod refusals;
mod rights;
mod setup;
mod shares;
mod upload;
mod user;

use std::path::Path;
use std::sync::LazyLock;

use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, prepared};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

/// The exit code for a caller that is refused.
const DENIED: i32 = 8;
/// The reason for refusing a caller without a key.
const NO_KEY: &str = "this cluster is closed";
/// The reason for refusing a key that was removed, renewed or never issued.
const UNKNOWN_KEY: &str = "the cluster does not know this key";
/// The client's reason for refusing a node that does not hold the pinned key.
const OTHER_CLUSTER: &str = "does not belong to the cluster";

/// Three nodes that log JSON. Only n1 and n3 keep an audit log.
static CLUSTER: Shared = Shared::by(|| {
    let json = ["n1", "n2", "n3"].map(|node| (node, "log.format", "json"));
    let audit = ["n1", "n3"].map(|node| (node, "log.audit", "true"));
    prepared::start(3, 0, &[json.as_slice(), &audit].concat())
});

/// Runs the proxies, and the tests' own connections.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());

/// Runs a command line at n1, with the node's local operator key.
#[track_caller]
fn operate(cluster: &Cluster, line: &str) -> Run {
    cluster.cairn("n1", line.split(' '))
}

/// Asserts that a program exited with code 8, named the reason, and suggested a next step.
#[track_caller]
fn assert_denied(run: &Run, reason: &str) {
    assert_eq!(run.code, DENIED, "expected {reason:?}: {} {}", run.text(), run.stderr);
    let error = run.error();
    assert!(error["message"].as_str().unwrap().contains(reason), "expected {reason:?}: {error}");
    assert!(error["hint"].as_str().is_some_and(|hint| !hint.is_empty()), "{error}");
}

/// Returns the state of each key with this name, as `cairn key ls` shows it.
#[track_caller]
fn key_states(operate: impl Fn(&str) -> Run, name: &str) -> Vec<String> {
    let listed = operate("key ls").expect(0).json();
    let named = listed["keys"].as_array().unwrap().iter().filter(|key| key["name"] == name);
    named.map(|key| key["state"].as_str().unwrap().to_owned()).collect()
}

/// Commits entries, which advance log time, until `cairn key ls` shows the keys with this name in these states.
#[track_caller]
fn until_key_states(operate: impl Fn(&str) -> Run, name: &str, states: &[&str]) {
    until("the key's lifetime is over", || {
        // The rejection is an entry too. A new key would also remove expired invitations.
        operate("key rm never-issued").expect(3);
        (key_states(&operate, name) == states).then_some(())
    });
}

/// Returns the fields of the lines with this message in a JSON log.
fn logged(log: &Path, message: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(log).unwrap();
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.map(|line| line["fields"].clone()).filter(|fields| fields["message"] == message).collect()
}
