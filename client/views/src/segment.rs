//! Output of the commands that list, show and change segments.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_protocol::api::steer::Steered;
use cairn_client_protocol::api::{self, NodeState};
use cairn_store::branch::BRANCH_LABEL;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{CopyState, Epoch, Kind, Version};
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;
use serde::Serialize;

use super::safety::SafetyPin;
use super::steer::Rules;
use super::text::{View, facts, lines_of, table, wrapped};
use super::{bytes, counted, millis, or_dash, span, time, yes_or};

/// Width of the output of `show` and `history`, in columns. Only a single long word, such as a name, exceeds it.
const LINE_WIDTH: usize = 80;
/// Width of the longest key of `show` with its padding, in columns. It leaves room for a whole digest.
const KEY_WIDTH: usize = 16;
/// Number of hex digits of a digest in the list of versions.
const SHORT_DIGEST_DIGITS: usize = 8;

#[derive(Debug, Serialize)]
struct Summary<'a> {
    name: &'a Name,
    kind: Kind,
    owner: Option<&'a NodeName>,
    epoch: Epoch,
    head: Option<Version>,
    size: Option<u64>,
    digest: Option<String>,
    modified: Option<String>,
    under_replicated: bool,
}

impl<'a> Summary<'a> {
    fn new(summary: &'a api::SegmentSummary) -> Self {
        Self {
            name: &summary.name,
            kind: summary.kind,
            owner: summary.owner.as_ref(),
            epoch: summary.epoch,
            head: summary.head,
            size: summary.size,
            digest: summary.digest.map(|d| d.to_string()),
            modified: time(summary.modified),
            under_replicated: summary.under_replicated,
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Segments<'a> {
    segments: Vec<Summary<'a>>,
}

impl<'a> Segments<'a> {
    pub fn new(segments: &'a [api::SegmentSummary]) -> Self {
        Self { segments: segments.iter().map(Summary::new).collect() }
    }
}

impl View for Segments<'_> {
    fn table(&self) -> String {
        let rows = self.segments.iter().map(|s| {
            [
                s.name.to_string(),
                or_dash(s.owner),
                s.epoch.to_string(),
                or_dash(s.head),
                or_dash(s.size.map(bytes)),
                or_dash(s.modified.as_ref()),
                yes_or(s.under_replicated),
            ]
        });
        table(["NAME", "OWNER", "EPOCH", "HEAD", "SIZE", "MODIFIED", "UNDER-REPLICATED"], rows)
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.segments)
    }
}

#[derive(Debug, Serialize)]
struct Lease<'a> {
    owner: &'a NodeName,
    remaining_ms: u64,
}

/// A copy, and the node that it is on.
#[derive(Debug, Serialize)]
struct Holder<'a> {
    node: &'a NodeName,
    state: CopyState,
    /// `None` if unknown. Not in the JSON, where programs may compare whole holders.
    #[serde(skip)]
    node_state: Option<NodeState>,
}

impl Holder<'_> {
    /// Returns the state of the node, unless it is up or unknown.
    fn node_problem(&self) -> Option<NodeState> {
        self.node_state.filter(|state| *state != NodeState::Up)
    }

    /// Returns whether the copy is durable and its node is up and not draining. `None` if unknown.
    fn is_live(&self) -> Option<bool> {
        self.node_state.map(|state| state == NodeState::Up && self.state == CopyState::Durable)
    }

    fn text(&self) -> String {
        let problem = self.node_problem().map_or_else(String::new, |state| format!(", node {state}"));
        format!("{} ({}{problem})", self.node, self.state)
    }
}

#[derive(Debug, Serialize)]
struct VersionView<'a> {
    version: Version,
    size: u64,
    digest: String,
    created: Option<String>,
    pinned: bool,
    pinned_by_agent: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    safety_pin: Option<SafetyPin>,
    /// The older version from which an agent has continued instead.
    abandoned_for: Option<Version>,
    labels: Labels,
    holders: Vec<Holder<'a>>,
    global: Option<Object<'a>>,
}

#[derive(Debug, Serialize)]
struct Object<'a> {
    key: &'a str,
    state: CopyState,
    published: bool,
}

#[derive(Debug, Serialize)]
pub struct Detail<'a> {
    name: &'a Name,
    segment: SegmentId,
    kind: Kind,
    owner: Option<&'a NodeName>,
    epoch: Epoch,
    lease: Option<Lease<'a>>,
    head: Option<Version>,
    versions: Vec<VersionView<'a>>,
    holders: Vec<Holder<'a>>,
    /// The holders of the head that are down. `None` if the states of the nodes are unknown.
    holders_down: Option<Vec<&'a NodeName>>,
    replicas_wanted: Option<u8>,
    /// The replicas and the owner's copy.
    copies_wanted: Option<u16>,
    /// Number of live copies of the head. `None` if there is no head, or the state of a holder is unknown.
    copies_live: Option<u16>,
    under_replicated: bool,
    waiting_for: Option<&'a str>,
    labels: &'a BTreeMap<String, String>,
    archive: Option<String>,
    #[serde(flatten)]
    rules: Rules,
    revision: u64,
}

impl<'a> Detail<'a> {
    /// Creates the view. A holder that is not in `nodes` has an unknown state.
    pub fn new(detail: &'a api::SegmentDetail, nodes: &[api::NodeInfo]) -> Self {
        let summary = &detail.summary;
        let states: BTreeMap<&NodeName, NodeState> = nodes.iter().map(|node| (&node.name, node.state)).collect();
        let holders = |version: &'a api::VersionDetail| -> Vec<Holder<'a>> {
            let holder = |r: &'a api::Replica| Holder {
                node: &r.node,
                state: r.state,
                node_state: states.get(&r.node).copied(),
            };
            version.holders.iter().map(holder).collect()
        };
        let head = detail.versions.iter().find(|v| Some(v.version) == summary.head);
        let of_head = head.map(holders).unwrap_or_default();
        let down = of_head.iter().filter(|holder| holder.node_state == Some(NodeState::Down));
        let holders_down = (!nodes.is_empty()).then(|| down.map(|holder| holder.node).collect());
        let copies_live = head.and_then(|_| of_head.iter().map(|holder| holder.is_live().map(u16::from)).sum());
        let version = |v: &'a api::VersionDetail| VersionView {
            version: v.version,
            size: v.size,
            digest: v.digest.to_string(),
            created: time(v.created),
            pinned: v.pinned,
            pinned_by_agent: false,
            safety_pin: None,
            abandoned_for: None,
            labels: Labels::new(),
            holders: holders(v),
            global: v.object.as_ref().map(|o| Object { key: &o.key, state: o.state, published: o.published }),
        };
        Self {
            name: &summary.name,
            segment: detail.segment,
            kind: summary.kind,
            owner: summary.owner.as_ref(),
            epoch: summary.epoch,
            lease: summary
                .owner
                .as_ref()
                .zip(detail.lease)
                .map(|(owner, left)| Lease { owner, remaining_ms: millis(left) }),
            head: summary.head,
            versions: detail.versions.iter().map(version).collect(),
            holders: of_head,
            holders_down,
            replicas_wanted: detail.replicas_wanted,
            copies_wanted: detail.replicas_wanted.map(|replicas| u16::from(replicas) + 1),
            copies_live,
            under_replicated: summary.under_replicated,
            waiting_for: detail.waiting_for.as_deref(),
            labels: &detail.labels,
            archive: detail.archive.map(|policy| policy.to_string()),
            rules: Rules::default(),
            revision: detail.revision,
        }
    }

    /// Adds the segment's rules, the labels of its versions, and the decisions of its agents.
    #[must_use]
    pub fn steered(mut self, steered: &Steered) -> Self {
        self.rules = Rules::new(&steered.rules);
        let step = steered.fell_back.filter(|step| step.has_worked(self.head.unwrap_or_default()));
        for version in &mut self.versions {
            version.pinned_by_agent = steered.agent_pins.contains(&version.version);
            version.safety_pin = steered.safety_pins.get(&version.version).map(SafetyPin::new);
            if version.safety_pin.is_some() && !version.pinned {
                (version.pinned, version.pinned_by_agent) = (true, true);
            }
            version.abandoned_for = step.filter(|step| step.from == version.version).map(|step| step.to);
            version.labels = steered.labels.get(&version.version).cloned().unwrap_or_default();
        }
        self
    }

    /// Renders the versions, newest first. The list of copies wraps to fit [`LINE_WIDTH`].
    fn versions_table(&self) -> String {
        let render = |copies: &dyn Fn(&VersionView<'_>) -> String| {
            let rows = self.versions.iter().rev().map(|v| {
                let version = format!("{}{}", v.version, if v.pinned { "*" } else { "" });
                let created = v.created.as_ref().and_then(|time| time.split('.').next());
                let digest = v.digest.chars().take(SHORT_DIGEST_DIGITS).collect();
                [version, bytes(v.size), or_dash(created.map(|time| format!("{time}Z"))), digest, copies(v)]
            });
            table(["VERSION", "SIZE", "CREATED", "DIGEST", "COPIES"], rows)
        };
        let used = render(&|_| String::new()).find("COPIES").unwrap_or_default();
        let rows = render(&|version| {
            let labels =
                shown_labels(&version.labels).next().map(|_| format!("labels {}", labels_text(&version.labels)));
            let pin = version.pinned_by_agent.then(|| "pinned by an agent".to_owned());
            let pin = version.safety_pin.as_ref().map(SafetyPin::text).or(pin);
            let step = version.abandoned_for.map(|older| format!("abandoned for version {older}"));
            let lines = [version.copies_text()].into_iter().chain(labels).chain(pin).chain(step);
            lines.map(|line| wrapped(&line, LINE_WIDTH.saturating_sub(used))).collect::<Vec<_>>().join("\n")
        });
        if self.versions.iter().any(|v| v.pinned) { format!("{rows}\n\n* pinned") } else { rows }
    }

    fn replication_text(&self) -> String {
        let is_short = self.copies_live.zip(self.copies_wanted).is_some_and(|(live, wanted)| live < wanted);
        match (self.head, self.under_replicated, self.waiting_for) {
            (None, ..) => "-".into(),
            // A node of 0.1.0 does not report the copy of an owner that is down.
            (_, false, _) if is_short => {
                let why = |holder: &Holder<'_>| Some(format!("{} is {}", holder.node, holder.node_problem()?));
                format!("too few live copies: {}", listed(self.holders.iter().filter_map(why)))
            }
            (_, false, _) => "complete".into(),
            (_, true, None) => "under-replicated".into(),
            (_, true, Some(lacking)) => format!("under-replicated, needs {lacking}"),
        }
    }
}

impl VersionView<'_> {
    /// Lists the nodes with a copy, and global storage. Only a problem of the copy or its node is named.
    fn copies_text(&self) -> String {
        let described = |place: &str, state| match state {
            CopyState::Durable => place.to_owned(),
            state => format!("{place} ({state})"),
        };
        let global = self.global.iter().map(|object| match (object.state, object.published) {
            (CopyState::Durable, false) => "global (unpublished)".into(),
            (state, _) => described("global", state),
        });
        let holders = self.holders.iter().map(|holder| match (holder.state, holder.node_problem()) {
            (CopyState::Durable, Some(problem)) => format!("{} ({problem})", holder.node),
            (state, _) => described(holder.node.as_str(), state),
        });
        listed(holders.chain(global))
    }
}

fn labels_text(labels: &Labels) -> String {
    listed(shown_labels(labels).map(|(key, value)| super::escaped(&format!("{key}={value}"))))
}

/// Leaves out the label that every version of an agent has, and that only agents read.
fn shown_labels(labels: &Labels) -> impl Iterator<Item = (&String, &String)> {
    labels.iter().filter(|(key, _)| *key != BRANCH_LABEL)
}

/// Joins `items` with commas. Returns a dash if there are none.
fn listed(items: impl Iterator<Item = String>) -> String {
    let items: Vec<String> = items.collect();
    if items.is_empty() { "-".into() } else { items.join(", ") }
}

impl View for Detail<'_> {
    fn table(&self) -> String {
        let head = self.versions.iter().find(|v| Some(v.version) == self.head);
        let wanted = self.copies_wanted.zip(self.replicas_wanted).map(|(copies, replicas)| {
            format!("{copies}: the owner's copy and {}", counted(replicas.into(), "replica", "replicas"))
        });
        let rows = [
            ("name", self.name.to_string()),
            ("segment", self.segment.to_string()),
            ("kind", self.kind.to_string()),
            ("owner", or_dash(self.owner)),
            ("epoch", self.epoch.to_string()),
            ("lease", or_dash(self.lease.as_ref().map(|lease| format!("for {}", span(lease.remaining_ms))))),
            ("head", or_dash(self.head)),
            ("digest", or_dash(head.map(|head| &head.digest))),
            ("holders", listed(self.holders.iter().map(Holder::text))),
            ("copies wanted", or_dash(wanted)),
            ("copies live", or_dash(self.copies_live)),
            ("replication", self.replication_text()),
            ("archive", or_dash(self.archive.as_ref())),
            ("labels", labels_text(self.labels)),
            ("revision", self.revision.to_string()),
        ];
        let rows = rows.into_iter().chain(self.rules.rows().into_iter().filter(|(_, value)| value != "-"));
        let above = facts(rows.map(|(key, value)| (key, wrapped(&value, LINE_WIDTH - KEY_WIDTH))));
        format!("{above}\n\n{}", self.versions_table())
    }
}

/// The same JSON as [`Detail`]. The table and `jsonl` show only the versions.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct History<'a>(Detail<'a>);

impl<'a> History<'a> {
    /// Creates the view of the versions that were created at or after `since`.
    pub fn new(mut detail: Detail<'a>, since: Option<WallTime>) -> Self {
        let since = since.and_then(time);
        detail.versions.retain(|version| version.created >= since);
        Self(detail)
    }
}

impl View for History<'_> {
    fn table(&self) -> String {
        self.0.versions_table()
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.0.versions)
    }
}

#[derive(Debug, Serialize)]
pub struct Removed<'a> {
    pub name: &'a Name,
    pub version: Option<Version>,
    pub removed: bool,
}

impl View for Removed<'_> {
    fn table(&self) -> String {
        let what = self.version.map_or_else(|| self.name.to_string(), |v| format!("version {v} of {}", self.name));
        if self.removed { format!("removed {what}") } else { format!("would remove {what}") }
    }
}

#[derive(Debug, Serialize)]
pub struct Pinned<'a> {
    pub name: &'a Name,
    /// The affected version, or `None` for all versions.
    pub version: Option<Version>,
    pub pinned: bool,
}

impl View for Pinned<'_> {
    fn table(&self) -> String {
        let what = self.version.map_or_else(|| "every version".to_owned(), |v| format!("version {v}"));
        let name = self.name;
        if self.pinned { format!("{what} of {name} is pinned") } else { format!("unpinned {what} of {name}") }
    }
}

#[derive(Debug, Serialize)]
pub struct Claimed<'a> {
    name: &'a Name,
    owner: &'a NodeName,
    epoch: Epoch,
    head: Option<Version>,
    lease_ms: Option<u64>,
}

impl<'a> Claimed<'a> {
    pub fn new(claimed: &'a api::Claimed) -> Self {
        let api::Claimed { name, owner, epoch, head, lease } = claimed;
        Self { name, owner, epoch: *epoch, head: *head, lease_ms: lease.map(millis) }
    }
}

#[derive(Debug, Serialize)]
pub struct Renewed<'a> {
    name: &'a Name,
    epoch: Epoch,
    lease_ms: u64,
}

impl<'a> Renewed<'a> {
    pub fn new(name: &'a Name, epoch: Epoch, span: Duration) -> Self {
        Self { name, epoch, lease_ms: millis(span) }
    }
}

impl View for Renewed<'_> {
    fn table(&self) -> String {
        let span = span(self.lease_ms);
        format!("renewed the lease on {} in epoch {} for {span}, counted from the request", self.name, self.epoch)
    }
}

impl View for Claimed<'_> {
    fn table(&self) -> String {
        format!(
            "{} owns {} in epoch {}; the newest version is {}",
            self.owner,
            self.name,
            self.epoch,
            or_dash(self.head)
        )
    }
}

#[derive(Debug, Serialize)]
pub struct Released<'a> {
    pub name: &'a Name,
    pub owner: Option<&'a NodeName>,
    pub epoch: Epoch,
}

impl View for Released<'_> {
    fn table(&self) -> String {
        format!("released {} in epoch {}: it has no owner now", self.name, self.epoch)
    }
}
