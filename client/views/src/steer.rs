//! Output of `cairn place`, `maintenance`, `retain`, `move` and `rollback`.

use std::collections::BTreeSet;

use cairn_client_requests::orders::Executed;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering;
use cairn_store::steering::GIVEN_FILES;
use serde::Serialize;

use super::text::{View, facts};
use super::{millis, or_dash, span, yes_or};

/// A segment's rules, as part of another document.
#[derive(Debug, Default, Serialize)]
pub(super) struct Rules {
    prefer: Option<NodeName>,
    never: BTreeSet<NodeName>,
    maintenance: bool,
    retain: Retention,
}

#[derive(Debug, Default, Serialize)]
struct Retention {
    within_ms: Option<u64>,
    hourly: u32,
    daily: u32,
    every: Option<u64>,
}

impl Rules {
    pub(super) fn new(rules: &steering::Rules) -> Self {
        let steering::Placement { prefer, never } = rules.placement.clone();
        let steering::Retention { within, hourly, daily, every } = rules.retention;
        let retain = Retention { within_ms: within.map(millis), hourly, daily, every: (every > 0).then_some(every) };
        Self { prefer, never, maintenance: rules.maintenance, retain }
    }

    /// Returns one row for each rule. Its value is a dash if the rule is not set.
    pub(super) fn rows(&self) -> [(&'static str, String); 4] {
        let joined = |parts: Vec<String>| or_dash(Some(parts.join(", ")).filter(|text| !text.is_empty()));
        let Retention { within_ms, hourly, daily, every } = self.retain;
        let kept = [
            within_ms.map(|within| format!("all within {}", span(within))),
            (hourly > 0).then(|| format!("{hourly} hourly")),
            (daily > 0).then(|| format!("{daily} daily")),
            every.map(|every| format!("multiples of {every}")),
        ];
        [
            ("prefer", or_dash(self.prefer.as_ref())),
            ("never", joined(self.never.iter().map(ToString::to_string).collect())),
            ("maintenance", yes_or(self.maintenance)),
            ("retain", joined(kept.into_iter().flatten().collect())),
        ]
    }
}

#[derive(Debug, Serialize)]
pub struct SegmentRules<'a> {
    name: &'a Name,
    #[serde(flatten)]
    rules: Rules,
}

impl<'a> SegmentRules<'a> {
    pub fn new(name: &'a Name, rules: &steering::Rules) -> Self {
        Self { name, rules: Rules::new(rules) }
    }
}

impl View for SegmentRules<'_> {
    fn table(&self) -> String {
        facts([("name", self.name.to_string())].into_iter().chain(self.rules.rows()))
    }
}

#[derive(Debug, Serialize)]
pub struct Moved<'a> {
    name: &'a Name,
    owner: &'a NodeName,
    epoch: Epoch,
    head: Option<Version>,
    by_agent: bool,
}

impl<'a> Moved<'a> {
    pub fn new(name: &'a Name, owner: &'a NodeName, Executed { epoch, head, by_agent }: Executed) -> Self {
        Self { name, owner, epoch, head, by_agent }
    }
}

impl View for Moved<'_> {
    fn table(&self) -> String {
        let Self { name, owner, epoch, head, by_agent } = self;
        let then = if *by_agent { "its agent starts the command from version" } else { "the newest version is" };
        format!("{owner} owns {name} in epoch {epoch}; {then} {}", or_dash(*head))
    }
}

#[derive(Debug, Serialize)]
pub struct RolledBack<'a> {
    name: &'a Name,
    /// The new version.
    version: Option<Version>,
    /// The version whose bytes it has, or 0 for given files.
    from: Version,
    epoch: Epoch,
    by_agent: bool,
}

impl<'a> RolledBack<'a> {
    pub fn new(name: &'a Name, from: Version, Executed { epoch, head, by_agent }: Executed) -> Self {
        Self { name, version: head, from, epoch, by_agent }
    }
}

impl View for RolledBack<'_> {
    fn table(&self) -> String {
        let Self { name, version, from, epoch, by_agent } = self;
        let then = if *by_agent {
            "its agent starts the command from it".into()
        } else {
            format!("the epoch is now {epoch}")
        };
        let from =
            if *from == GIVEN_FILES { "the given files".into() } else { format!("the bytes of version {from}") };
        format!("version {} of {name} has {from}; {then}", or_dash(*version))
    }

    fn standalone_table(&self) -> String {
        let Self { name, version, from, .. } = self;
        format!(
            "version {} of {name} has the bytes of version {from}; the next run starts from it",
            or_dash(*version)
        )
    }
}
