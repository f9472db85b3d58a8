//! Closed-loop clients: each starts its next operation as soon as the previous one completes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_client_terminal::report::Report;
use tokio::task::JoinSet;

use super::stats::{millis, percentile};

/// A client that repeats one operation.
pub(super) trait Repeat: Send + 'static {
    /// Performs the operation once.
    fn once(&mut self) -> impl Future<Output = Result<(), Report>> + Send;
}

/// Throughput and latency of one run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tally {
    pub(super) operations: usize,
    pub(super) per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
}

impl Tally {
    /// Summarises the latencies of all operations that completed within `span`.
    pub(super) fn of(mut took: Vec<Duration>, span: Duration) -> Result<Self, Report> {
        took.sort();
        let at = |share| percentile(&took, share).map(millis);
        let (Some(p50_ms), Some(p99_ms)) = (at(0.5), at(0.99)) else {
            return Err(Report::internal("no operation completed within a run: increase --seconds"));
        };
        Ok(Self { operations: took.len(), per_second: took.len() as f64 / span.as_secs_f64(), p50_ms, p99_ms })
    }
}

/// Results with one client and with many.
#[derive(Default)]
pub(super) struct Tallies {
    pub(super) one: Vec<Tally>,
    pub(super) many: Vec<Tally>,
}

/// Runs all `clients` concurrently for `span`, and puts them back for reuse.
pub(super) async fn repeat<C: Repeat>(clients: &mut Vec<C>, span: Duration) -> Result<Tally, Report> {
    repeat_at_most(clients, span, u64::MAX).await
}

/// Works like [`repeat`], but ends early once the clients together have performed `operations_max` operations.
pub(super) async fn repeat_at_most<C: Repeat>(
    clients: &mut Vec<C>,
    span: Duration,
    operations_max: u64,
) -> Result<Tally, Report> {
    let started = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let deadline = begun + span;
    let mut tasks = JoinSet::new();
    for mut client in clients.drain(..) {
        let started = Arc::clone(&started);
        tasks.spawn(async move {
            let mut took = Vec::new();
            while Instant::now() < deadline && started.fetch_add(1, Ordering::Relaxed) < operations_max {
                let begun = Instant::now();
                client.once().await?;
                took.push(begun.elapsed());
            }
            Ok::<_, Report>((client, took))
        });
    }
    let mut all = Vec::new();
    while let Some(done) = tasks.join_next().await {
        let (client, took) = done.map_err(|error| Report::internal(format!("a client failed: {error}")))??;
        clients.push(client);
        all.extend(took);
    }
    // Use the actual duration, because the last operations complete after the deadline.
    Tally::of(all, begun.elapsed())
}
