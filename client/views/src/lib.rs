//! The results of commands, as stable JSON and as tables.
//!
//! Every JSON key is always present, in the order of the fields. Unknown values are `null`. `cairn` and a node's
//! HTTP port share these types.
//!
//! - `text`: [`View`], which every result implements; `printable`: keeps escape codes from the terminal;
//! - `transfer`, `segment`, `listing`, `watch`: saves, loads and names; `steer`, `apps`: applications;
//! - `cluster`, `member`, `upgrade`, `access`: nodes and keys; `global`, `history`, `recovery`: global storage and backups.

#![expect(missing_docs, reason = "each type is the result of a command, which docs/cli.md describes")]

mod access;
mod apps;
mod cluster;
mod global;
mod history;
mod listing;
mod member;
mod printable;
mod recovery;
mod safety;
mod segment;
mod steer;
mod text;
mod transfer;
mod upgrade;
mod watch;

use std::time::{Duration, UNIX_EPOCH};

use cairn_client_protocol::api;
use cairn_store::node::NodeName;
use cairn_store::segment::CopyState;
use cairn_store::time::WallTime;
use indicatif::HumanBytes;
use serde::Serialize;

pub use access::{Access, Invitation, Keys, NewKey, RemovedKey};
pub use apps::Apps;
pub use cluster::{Health, Nodes, OneNode, Peers, Repairs, Status};
pub use global::GlobalStatus;
pub use history::{Adopted, StoredHistory, StoredVersion, VerifiedHistories, VerifiedHistory};
pub use listing::{Listing, Order};
pub use member::{Check, Drain, ONE_VOTER, Removal, left_on};
pub use printable::{Printable, printable};
pub use recovery::{Backup, Recovery, Restored};
pub use segment::{Claimed, Detail, History, Pinned, Released, Removed, Renewed, Segments};
pub use steer::{Moved, RolledBack, SegmentRules};
pub use text::{Document, SCHEMA_VERSION, View, escaped, escaped_lines, table};
pub use transfer::{Loaded, Saved};
pub use upgrade::Upgrade;
pub use watch::{Events, Followed, News};

/// A copy on a node.
#[derive(Debug, Serialize)]
pub struct Replica<'a> {
    node: &'a NodeName,
    state: CopyState,
}

fn replicas(list: &[api::Replica]) -> Vec<Replica<'_>> {
    list.iter().map(|r| Replica { node: &r.node, state: r.state }).collect()
}

fn replicas_text(list: &[Replica<'_>]) -> String {
    let each: Vec<String> = list.iter().map(|r| format!("{} ({})", r.node, r.state)).collect();
    if each.is_empty() { "-".into() } else { each.join(", ") }
}

/// Formats `at` as RFC 3339 in UTC, always with milliseconds, so that times sort as text. Returns `None` if it is out
/// of range.
pub fn time(at: WallTime) -> Option<String> {
    const YEAR_10000: WallTime = WallTime(253_402_300_800_000);
    (at < YEAR_10000).then(|| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at.0)).to_string())
}

/// Returns the current wall-clock time.
pub fn wall_now() -> WallTime {
    WallTime(UNIX_EPOCH.elapsed().map_or(0, millis))
}

/// Returns the current time as documents print it.
pub fn now() -> String {
    time(wall_now()).unwrap_or_default()
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds as a duration, such as `1s 500ms`.
fn span(millis: u64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_millis(millis))
}

/// Formats a size with its unit, such as `1.50 MiB`.
pub fn bytes(count: u64) -> String {
    HumanBytes(count).to_string()
}

/// Formats a count with its noun: `1 copy`, `2 copies`.
pub fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".into(), |v| v.to_string())
}

fn yes_or(value: bool) -> String {
    if value { "yes" } else { "-" }.into()
}

#[cfg(test)]
mod tests;
