//! Output of `cairn key`, `cairn access` and `cairn node invite`.

use std::time::Duration;

use cairn_client_protocol::api::access as api;
use cairn_client_protocol::key::COMMENT_END;
use cairn_store::access::{KeyKind, KeyName, Right};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use serde::Serialize;

use super::text::{View, lines_of, table};
use super::{counted, millis, or_dash};

/// A key without its secret.
#[derive(Debug, Serialize)]
struct Key {
    name: KeyName,
    fingerprint: String,
    may: Vec<Right>,
    on: Vec<Name>,
    expires_in_ms: Option<u64>,
}

impl Key {
    fn new(key: &api::KeyInfo) -> Self {
        Self {
            name: key.grant.name.clone(),
            fingerprint: key.public.fingerprint(),
            may: key.grant.rights.may.iter().copied().collect(),
            on: key.grant.rights.on.iter().cloned().collect(),
            expires_in_ms: key.remaining.map(millis),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct NewKey {
    #[serde(flatten)]
    about: Key,
    /// The contents of the key file.
    key: String,
}

impl NewKey {
    pub fn new(line: String, key: &api::KeyInfo) -> Self {
        Self { about: Key::new(key), key: line }
    }
}

impl View for NewKey {
    /// Renders the key file.
    fn table(&self) -> String {
        let Key { name, may, on, .. } = &self.about;
        let on = if on.is_empty() { String::new() } else { format!(" on {}", listed(on)) };
        format!("# The key {name}, which may {}{on}. {COMMENT_END}\n{}", listed(may), self.key)
    }
}

#[derive(Debug, Serialize)]
pub struct Invitation {
    name: KeyName,
    token: String,
    expires_in_ms: Option<u64>,
    #[serde(skip)]
    command: &'static str,
}

impl Invitation {
    /// A terminal gets `cairnd up`. A script may execute the output, so it gets a command that returns.
    pub fn new(token: String, key: &api::KeyInfo, is_terminal: bool) -> Self {
        let command = if is_terminal { "cairnd up" } else { "cairnd join --config cairnd.toml" };
        Self { command, name: key.grant.name.clone(), token, expires_in_ms: key.remaining.map(millis) }
    }
}

impl View for Invitation {
    fn table(&self) -> String {
        // A shell would take the brackets of an IPv6 address for a pattern.
        let quote = if self.token.contains('[') { "'" } else { "" };
        format!("{} --token {quote}{}{quote}", self.command, self.token)
    }
}

#[derive(Debug, Serialize)]
pub struct RemovedKey {
    pub name: KeyName,
    pub removed: bool,
}

impl View for RemovedKey {
    fn table(&self) -> String {
        format!("removed the key {}", self.name)
    }
}

#[derive(Debug, Serialize)]
pub struct Keys {
    keys: Vec<ListedKey>,
}

#[derive(Debug, Serialize)]
struct ListedKey {
    #[serde(flatten)]
    about: Key,
    state: &'static str,
}

impl Keys {
    pub fn new(access: &api::Access) -> Self {
        let row = |key| ListedKey { about: Key::new(key), state: state_of(key, access) };
        Self { keys: access.keys.iter().map(row).collect() }
    }
}

fn state_of(key: &api::KeyInfo, access: &api::Access) -> &'static str {
    match key.grant.kind {
        _ if key.remaining == Some(Duration::ZERO) => "expired",
        KeyKind::Regular if Some(key.grant.pin) != access.cluster_key => "outdated",
        KeyKind::Regular => "valid",
        KeyKind::Replaced => "replaced",
        KeyKind::Invitation => "unused",
        KeyKind::Used(_) => "used",
    }
}

impl View for Keys {
    fn table(&self) -> String {
        let rows = self.keys.iter().map(|ListedKey { about, state }| {
            let names = if about.may.iter().any(|right| right.is_about_names()) { "all names" } else { "-" };
            let on = if about.on.is_empty() { names.into() } else { listed(&about.on) };
            let expires = or_dash(about.expires_in_ms.filter(|left| *left > 0).map(roughly));
            [about.name.to_string(), listed(&about.may), on, expires, (*state).into()]
        });
        table(["NAME", "MAY", "ON", "EXPIRES IN", "STATE"], rows)
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.keys)
    }
}

#[derive(Debug, Serialize)]
pub struct Access {
    closed: bool,
    cluster_key: Option<String>,
    nodes: Vec<Node>,
    keyless: Vec<Keyless>,
    /// Number of keys that trust an older key of the cluster.
    outdated_keys: u64,
}

#[derive(Debug, Serialize)]
struct Node {
    node: NodeName,
    fingerprint: Option<String>,
    /// `None` if the node did not reply.
    has_cluster_key: Option<bool>,
}

#[derive(Debug, Serialize)]
struct Keyless {
    host: String,
    node: NodeName,
    last_seen_ms: u64,
}

impl Access {
    pub fn new(access: &api::Access) -> Self {
        let (mut nodes, mut keyless) = (Vec::new(), Vec::new());
        for api::NodeAccess { node, key, report } in &access.nodes {
            let has_newest =
                |report: &api::AccessReport| report.cluster_key.is_some_and(|key| Some(key) == access.cluster_key);
            let (fingerprint, has_cluster_key) = (key.map(|key| key.fingerprint()), report.as_ref().map(has_newest));
            nodes.push(Node { node: node.clone(), fingerprint, has_cluster_key });
            for (host, age) in report.iter().flat_map(|report| &report.keyless).filter(|_| !access.is_closed) {
                keyless.push(Keyless { host: host.clone(), node: node.clone(), last_seen_ms: millis(*age) });
            }
        }
        let outdated_keys = access.keys.iter().filter(|key| state_of(key, access) == "outdated").count() as u64;
        let cluster_key = access.cluster_key.map(|key| key.fingerprint());
        Self { closed: access.is_closed, cluster_key, nodes, keyless, outdated_keys }
    }

    /// Describes whom closing the cluster may lock out. `None` if nobody is known.
    pub fn risk_of_closing(&self) -> Option<String> {
        let Keyless { host, last_seen_ms, .. } = self.keyless.iter().min_by_key(|host| host.last_seen_ms)?;
        Some(format!("{host} made a request without a key {} ago", roughly(*last_seen_ms)))
    }
}

impl View for Access {
    fn table(&self) -> String {
        let mut parts = vec![match self.closed {
            true => "The cluster is closed: it refuses callers without a key.".to_owned(),
            false => "The cluster is open: anyone who reaches it can read and change everything.".to_owned(),
        }];
        let held = |node: &Node| match node.has_cluster_key {
            Some(true) => or_dash(self.cluster_key.as_ref()),
            Some(false) => "missing".into(),
            None => "no reply".into(),
        };
        let rows =
            self.nodes.iter().map(|node| [node.node.to_string(), or_dash(node.fingerprint.as_ref()), held(node)]);
        parts.push(table(["NODE", "OWN KEY", "CLUSTER KEY"], rows));
        if !self.keyless.is_empty() {
            let row = |host: &Keyless| {
                [host.host.clone(), host.node.to_string(), format!("{} ago", roughly(host.last_seen_ms))]
            };
            parts.push(table(["WITHOUT A KEY", "AT NODE", "LAST REQUEST"], self.keyless.iter().map(row)));
        } else if !self.closed {
            parts.push(
                "No request without a key was seen in the last hour. Close it with `cairn access close`.".into(),
            );
        }
        if self.outdated_keys > 0 {
            let keys = counted(self.outdated_keys, "key trusts", "keys trust");
            parts.push(format!("{keys} an older key of the cluster. See `cairn key ls` and `cairn key renew`."));
        }
        parts.join("\n\n")
    }
}

fn listed(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Formats milliseconds in the largest unit that fits twice, such as `89d`.
fn roughly(millis: u64) -> String {
    let seconds = millis / 1000;
    let (unit, letter) =
        [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, 's'));
    format!("{}{letter}", seconds / unit)
}
