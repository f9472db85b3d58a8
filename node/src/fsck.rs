//! Read-only check of a stopped node's data directory. Each finding states what the node will do about it at its next
//! start.
//!
//! - `finding`: the reported findings;
//! - `state`: identity, Raft log and snapshot, and the copies that they expect on this node;
//! - `copies`: every block of every copy, quarantined copies, and missing copies;
//! - `global`: the cluster's objects in global storage;
//! - `temp_copy`: a temporary copy of the log, which cannot be opened without writing.
//!
//! The catalogue is not checked, because a start never reads the previous one.
//!
//! The check holds the replicated state, the description of every copy, and one block. With global storage it also holds
//! one backup. The findings describe the behaviour of `node::tidy`, `background::local::collect` and
//! `storage::verify`, so update their texts when that changes.

#![allow(clippy::disallowed_methods, reason = "checks real files and never runs in the simulation")]

mod commit_logs;
mod copies;
mod finding;
mod global;
mod state;
mod temp_copy;

use std::io;
use std::path::Path;

use cairn_store::disk::Disk;
use cairn_store::meta::State;
use serde::Serialize;

pub use finding::{Finding, What};
pub use global::{GlobalSummary, check as check_tier};

/// Callback that receives each finding.
pub type OnFinding<'a> = dyn FnMut(Finding) + 'a;

/// Summary of a checked data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Path of the data directory.
    pub dir: String,
    /// Name of the node. `None` if its state does not contain it.
    pub node: Option<String>,
    /// Id of the node's cluster. `None` if the identity is unreadable.
    pub cluster: Option<String>,
    /// Number of copies that belong to the cluster, including damaged ones.
    pub copies: u64,
    /// Total size of those copies, in bytes.
    pub bytes: u64,
}

/// Returns the newest state of a stopped node and the term of its last entry, without changing anything.
///
/// The state is the snapshot plus every log entry, so the last entries may never have been committed. Of two nodes,
/// the one with the higher term is more up to date. The revision decides only between equal terms.
///
/// # Errors
/// See [`fsck`]. Damage is reported as findings.
pub fn newest_state(dir: &Path, report: &mut OnFinding<'_>) -> io::Result<Option<(State, u64)>> {
    Ok(state::read(&Disk::unchecked(dir), report)?.into_newest())
}

/// Checks everything under `dir`, which the caller must have locked. `moved` receives the number of newly read
/// bytes of copies.
///
/// # Errors
/// The check itself failed: permission was denied, or there is no space for a copy of the log. A read error of the
/// disk is a finding, not an error.
pub fn fsck(dir: &Path, report: &mut OnFinding<'_>, moved: &mut dyn FnMut(u64)) -> io::Result<Summary> {
    let disk = Disk::unchecked(dir);
    let known = state::read(&disk, report)?;
    // A removed node never starts again, so it takes none of the usual actions.
    let report: &mut OnFinding<'_> = &mut |finding| {
        report(if known.removed { Finding { node_will: state::REMOVED.into(), ..finding } } else { finding });
    };
    let (copies, bytes) = copies::check(&disk, &known, report, moved)?;
    known.check_log(&disk, copies, report)?;
    commit_logs::check(&disk, report);
    Ok(Summary {
        dir: dir.display().to_string(),
        node: known.name(),
        cluster: known.identity.as_ref().map(|identity| identity.cluster.to_string()),
        copies,
        bytes,
    })
}
