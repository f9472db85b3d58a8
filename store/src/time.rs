//! The two kinds of time: log time, on which all rules depend, and wall time, which is only displayed.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The clock that the Raft log carries, in milliseconds. It is equal on all nodes that have applied the same entries,
/// never goes back, and stands still while the cluster has no leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogTime(pub u64);

impl LogTime {
    /// Returns this time plus `span`, saturating.
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

/// Milliseconds since 1970 (UTC) on the clock of the proposing node. It is for display, and no rule depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WallTime(pub u64);
