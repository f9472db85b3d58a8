//! Leases: time-limited ownership that no other node can take over before it expires (R5).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::LogTime;

/// The shortest lease. The holder needs part of it to stop its application.
pub const LEASE_MIN: Duration = Duration::from_secs(1);
/// The longest lease. It limits how long a lost node can block the takeover of a name.
pub const LEASE_MAX: Duration = Duration::from_secs(3600);

/// The owner's lease on a segment. The holder measures it on its own clock from before its request, so the lease ends
/// earlier for the holder than for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Log time from which other nodes may take over.
    pub until: LogTime,
    /// Duration, counted from the grant or the last renewal.
    pub span: Duration,
}

impl Lease {
    /// Returns a lease that is granted at `at`.
    pub fn given(at: LogTime, span: Duration) -> Self {
        Self { until: at.after(span), span }
    }

    /// Returns whether the lease is still valid at `at`.
    pub fn is_live(&self, at: LogTime) -> bool {
        at < self.until
    }

    /// Returns the time from `at` until the lease expires, unless it is renewed.
    pub fn remaining(&self, at: LogTime) -> Duration {
        Duration::from_millis(self.until.0.saturating_sub(at.0))
    }
}
