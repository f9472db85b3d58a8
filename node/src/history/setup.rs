//! The settings of a node that has histories.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_node_history::format::head::Hold;
use cairn_node_history::format::secrets::Secrets;
use cairn_store::steering::{Retention, RetentionChange};

use crate::env::Objects;

/// The retention of a new history.
const RETENTION_DEFAULT: Retention =
    Retention { within: Some(Duration::from_hours(24)), hourly: 0, daily: 7, every: 0 };

/// The store, the keys and the rules of a node's histories.
#[derive(Clone)]
pub struct HistorySetup {
    /// The store.
    pub objects: Arc<dyn Objects>,
    /// `global.key`.
    pub secrets: Secrets,
    /// The node's purpose.
    pub role: HistoryRole,
    /// A number that differs between the data directories on one kernel, also between copies. 0 for a member.
    pub directory_id: u128,
    /// Shortest time between two background uploads of a name.
    pub every: Duration,
    /// Age up to which each version is kept. `None` leaves a history's rule as it is.
    pub retain_within: Option<Duration>,
    /// Number of days of which the last version is kept. `None` leaves a history's rule as it is.
    pub retain_daily: Option<u32>,
}

/// The purpose of a node that has histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryRole {
    /// A member of a cluster, whose heads do not expire.
    Member,
    /// The node of a command with `--to`.
    Embedded {
        /// The lease on each head.
        lease: Duration,
        /// Whether each claim and renewal replaces the head, so that the agent's lease ends with the head's (R5).
        is_fenced: bool,
    },
    /// The node of Python's `local`, whose store has the same names as itself. A save waits for its upload, and a removal
    /// deletes the history.
    Mirrored {
        /// The lease on each head.
        lease: Duration,
    },
    /// The node of a command with `--from`, which never writes to the store.
    Reader,
}

impl HistorySetup {
    pub(crate) fn lease(&self) -> Option<Duration> {
        match self.role {
            HistoryRole::Embedded { lease, .. } | HistoryRole::Mirrored { lease } => Some(lease),
            HistoryRole::Member | HistoryRole::Reader => None,
        }
    }

    pub(crate) fn is_fenced(&self) -> bool {
        matches!(self.role, HistoryRole::Embedded { is_fenced: true, .. })
    }

    pub(crate) fn serves_one_agent(&self) -> bool {
        matches!(self.role, HistoryRole::Embedded { .. })
    }

    pub(crate) fn is_mirrored(&self) -> bool {
        matches!(self.role, HistoryRole::Mirrored { .. })
    }

    /// Returns the hint for a download that does not fit the node's disk.
    pub(super) fn room_advice(&self) -> &'static str {
        match self.role {
            HistoryRole::Member => "free some space on that node, or send the request to another one",
            HistoryRole::Reader => "free some space, or choose another disk with --out, or for a pipe with TMPDIR",
            HistoryRole::Embedded { .. } => {
                "free some space, delete the node's directory, or choose another disk with --node-dir, or for a \
                 rollback with TMPDIR"
            }
            HistoryRole::Mirrored { .. } => "free some space, or choose another disk with --node-dir",
        }
    }

    pub(super) fn hold(&self) -> Hold {
        self.lease().map_or(Hold::Permanent, |lease| Hold::LeaseMs(lease.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    pub(super) fn retention(&self, former: Option<Retention>) -> Retention {
        let change = RetentionChange { within: self.retain_within, daily: self.retain_daily };
        change.apply_to(former.unwrap_or(RETENTION_DEFAULT))
    }
}

impl fmt::Debug for HistorySetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HistorySetup").field("role", &self.role).finish_non_exhaustive()
    }
}
