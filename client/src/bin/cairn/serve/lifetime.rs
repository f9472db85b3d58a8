//! The lifetime of a helper. It is that of the caller, unless the caller is PID 1 or a subreaper.
//!
//! Such a caller *adopts* the helper as its child, and may wait until it has no child left. The helper then serves one
//! burst of calls, lets them finish, and ends. The caller starts another for its next call.

use std::time::{Duration, Instant};

use rustix::process::{Pid, getppid};

/// Time for which an adopted helper keeps its channels open.
const ADOPTED_LIFETIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(super) struct Lifetime {
    caller: Pid,
    start: Instant,
}

impl Lifetime {
    pub(super) fn start(caller: Pid) -> Self {
        Self { caller, start: Instant::now() }
    }

    /// Returns the remaining time. `None` if it is not limited.
    pub(super) fn left(self) -> Option<Duration> {
        (getppid() == Some(self.caller)).then(|| ADOPTED_LIFETIME.saturating_sub(self.start.elapsed()))
    }
}
