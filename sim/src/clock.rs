//! Virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use cairn_node::env::Clock;
use cairn_store::time::WallTime;
use futures::future::BoxFuture;
use tokio::time::Instant;

/// The wall time at which every run starts: 2026-01-01, in milliseconds since the Unix epoch.
const BEGINNING_MS: u64 = 1_767_225_600_000;

/// The errors of one machine's clocks. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Skew(Arc<Skewed>);

#[derive(Debug, Default)]
struct Skewed {
    wall_ms: AtomicI64,
    jump_ms: AtomicU64,
}

impl Skew {
    /// Sets the offset of the wall clock, in milliseconds.
    pub fn set_wall(&self, ms: i64) {
        self.0.wall_ms.store(ms, Ordering::Relaxed);
    }

    /// Returns the sum of all jumps of the monotonic clock.
    pub fn jumped(&self) -> Duration {
        Duration::from_millis(self.0.jump_ms.load(Ordering::Relaxed))
    }

    /// Makes the monotonic clock jump forward by `span`, as if the machine had slept without noticing.
    pub fn jump(&self, span: Duration) {
        self.0.jump_ms.fetch_add(u64::try_from(span.as_millis()).unwrap_or(0), Ordering::Relaxed);
    }
}

/// The clock of one machine, counted from its boot. Must be created on that machine's host.
#[derive(Debug)]
pub struct SimClock {
    started: Instant,
    /// Simulated time at the boot.
    before: Duration,
    skew: Skew,
}

impl SimClock {
    /// Creates a clock that starts now.
    pub fn new(skew: Skew) -> Self {
        Self { started: Instant::now(), before: turmoil::sim_elapsed().unwrap_or_default(), skew }
    }
}

impl Clock for SimClock {
    fn now(&self) -> Duration {
        self.started.elapsed() + Duration::from_millis(self.skew.0.jump_ms.load(Ordering::Relaxed))
    }

    fn wall(&self) -> WallTime {
        let since = u64::try_from((self.before + self.started.elapsed()).as_millis()).unwrap_or(u64::MAX);
        let off = self.skew.0.wall_ms.load(Ordering::Relaxed);
        WallTime(BEGINNING_MS.saturating_add(since).saturating_add_signed(off))
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(span))
    }
}
