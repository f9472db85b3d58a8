//! Output of `cairn node drain`, `undrain`, `remove` and `check`.

use cairn_client_protocol::api;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;
use serde::Serialize;

use super::text::{View, table};
use super::{bytes, counted, or_dash};

/// Describes the copies and names that remain on a node.
pub fn left_on(drain: &api::Drain) -> String {
    let (copies, names) = (counted(drain.copies, "copy", "copies"), counted(drain.owned, "name", "names"));
    format!("{copies} ({}) and {names}", bytes(drain.bytes))
}

#[derive(Debug, Serialize)]
struct Block<'a> {
    name: &'a Name,
    version: Option<Version>,
    size: u64,
    stuck: bool,
    reason: &'a str,
}

#[derive(Debug, Serialize)]
pub struct Drain<'a> {
    node: &'a NodeName,
    draining: bool,
    drained: bool,
    copies: u64,
    bytes: u64,
    owned: u64,
    blocking: Vec<Block<'a>>,
    #[serde(skip)]
    foretold: bool,
    #[serde(skip)]
    left: String,
}

impl<'a> Drain<'a> {
    /// Creates the view. `foretold` is set for a dry run.
    pub fn new(reply: &'a api::Drain, foretold: bool) -> Self {
        let block = |b: &'a api::Block| Block {
            name: &b.name,
            version: b.version,
            size: b.size,
            stuck: b.stuck,
            reason: &b.reason,
        };
        Self {
            node: &reply.node,
            draining: reply.draining,
            drained: reply.is_done(),
            copies: reply.copies,
            bytes: reply.bytes,
            owned: reply.owned,
            blocking: reply.blocks.iter().map(block).collect(),
            foretold,
            left: left_on(reply),
        }
    }
}

impl View for Drain<'_> {
    fn table(&self) -> String {
        let (node, left) = (self.node, &self.left);
        if self.drained {
            return format!("{node} is drained: remove it with `cairn node remove {node}`");
        }
        let first = match (self.foretold, self.draining) {
            (true, _) => format!("draining {node} would move {left} off it"),
            (false, true) => format!("{node} is draining: {left} are left"),
            (false, false) => format!("{node} is not draining and accepts copies"),
        };
        if self.blocking.is_empty() {
            return first;
        }
        let rows = self.blocking.iter().map(|b| {
            [
                b.name.to_string(),
                or_dash(b.version),
                bytes(b.size),
                if b.stuck { "stuck" } else { "-" }.into(),
                b.reason.to_owned(),
            ]
        });
        format!("{first}\n\n{}", table(["NAME", "VERSION", "SIZE", "STUCK", "WHY"], rows))
    }
}

#[derive(Debug, Serialize)]
struct Loss<'a> {
    name: &'a Name,
    version: Version,
    size: u64,
}

/// Warning for a removal that leaves a single voter.
pub const ONE_VOTER: &str = "only one voter remains: while it is down, the cluster cannot commit any change";

#[derive(Debug, Serialize)]
pub struct Removal<'a> {
    node: &'a NodeName,
    removed: bool,
    copies: u64,
    bytes: u64,
    owned: u64,
    under_replicated: u64,
    lost: u64,
    losses: Vec<Loss<'a>>,
    voters: u64,
    refused: Option<&'a str>,
}

impl<'a> Removal<'a> {
    pub fn new(reply: &'a api::Removal, removed: bool) -> Self {
        let loss = |l: &'a api::Loss| Loss { name: &l.name, version: l.version, size: l.size };
        Self {
            node: &reply.node,
            removed,
            copies: reply.copies,
            bytes: reply.bytes,
            owned: reply.owned,
            under_replicated: reply.thin,
            lost: reply.lost,
            losses: reply.losses.iter().map(loss).collect(),
            voters: reply.voters,
            refused: reply.refusal.as_ref().map(|error| error.message.as_str()),
        }
    }
}

impl View for Removal<'_> {
    fn table(&self) -> String {
        let node = self.node;
        let done = if self.removed { "was removed" } else { "would be removed" };
        let verb = |count: u64, one, many, would| match (self.removed, count) {
            (false, _) => would,
            (true, 1) => one,
            (true, _) => many,
        };
        let versions = |count| counted(count, "version", "versions");
        let copies = counted(self.copies, "copy", "copies");
        let mut lines = vec![format!("{node} {done}, with {copies} ({})", bytes(self.bytes))];
        if self.owned > 0 {
            let have = verb(self.owned, "has", "have", "would have");
            lines.push(format!("{} {have} no owner", counted(self.owned, "name", "names")));
        }
        if self.under_replicated > 0 {
            let thin = versions(self.under_replicated);
            let have = verb(self.under_replicated, "has", "have", "would have");
            lines.push(format!("{thin} {have} too few copies until repaired"));
        }
        if self.lost > 0 {
            let (lost, are) = (versions(self.lost), verb(self.lost, "is", "are", "would be"));
            lines.push(format!("{lost} {are} lost: no remaining node that is up holds a good copy"));
            let rows = self.losses.iter().map(|l| [l.name.to_string(), l.version.to_string(), bytes(l.size)]);
            lines.push(table(["NAME", "VERSION", "SIZE"], rows));
        }
        if self.voters == 1 {
            lines.push(ONE_VOTER.into());
        }
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
pub struct Check<'a> {
    node: &'a NodeName,
    pub ok: bool,
    reasons: &'a [String],
}

impl<'a> Check<'a> {
    pub fn new(node: &'a NodeName, reasons: &'a [String]) -> Self {
        Self { node, ok: reasons.is_empty(), reasons }
    }
}

impl View for Check<'_> {
    fn table(&self) -> String {
        if self.ok { format!("{} can be stopped now", self.node) } else { self.reasons.join("\n") }
    }
}
