//! The findings that a check reports.

use std::fmt;
use std::path::Path;

use serde::Serialize;

/// The subject of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum What {
    /// The node's identity.
    Identity,
    /// The data directory itself.
    Folder,
    /// The Raft log and the vote.
    Log,
    /// The metadata snapshot.
    Snapshot,
    /// The bytes of a copy.
    Copy,
    /// The `.toc` of a copy.
    Table,
    /// A file that nothing refers to.
    Orphan,
    /// A quarantined copy.
    Quarantine,
    /// An object in global storage.
    Object,
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The same name as in JSON.
        self.serialize(f)
    }
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Subject of the finding.
    pub what: What,
    /// Path of the affected file or object.
    pub path: String,
    /// Description of the problem.
    pub problem: String,
    /// Whether data is damaged or missing. If not, the finding is informational.
    pub bad: bool,
    /// The action that the node will take when it runs again.
    pub node_will: String,
}

impl Finding {
    /// Returns a finding about damaged or missing data.
    pub(super) fn bad(what: What, path: &Path, problem: impl fmt::Display, node_will: impl Into<String>) -> Self {
        let (path, problem) = (path.display().to_string(), problem.to_string());
        Self { what, path, problem, bad: true, node_will: node_will.into() }
    }

    /// Returns an informational finding.
    pub(super) fn note(what: What, path: &Path, problem: impl fmt::Display, node_will: impl Into<String>) -> Self {
        Self { bad: false, ..Self::bad(what, path, problem, node_will) }
    }
}
