//! Runs a node's tasks and blocking work without threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cairn_node::env::Spawn;
use futures::future::BoxFuture;

use crate::rng::SplitMix;

/// Longest usual duration of blocking work, in milliseconds. A simulation step is one millisecond.
const USUAL_MS_MAX: u64 = 2;
/// Longest duration of blocking work that is held up, in milliseconds.
const LONG_MS_MAX: u64 = 30;
/// One job in this many is held up, on average.
const LONG_EVERY: u64 = 64;

/// Spawns tasks on the machine's own runtime. Blocking work runs as a task after a random delay. As with threads,
/// messages and crashes can intervene, and jobs can finish out of order.
#[derive(Debug)]
pub struct SimSpawn {
    rng: SplitMix,
    slowness: Slowness,
}

impl SimSpawn {
    /// Creates the spawner for one boot of a machine, with its own random number generator.
    pub fn new(rng: SplitMix, slowness: Slowness) -> Self {
        Self { rng, slowness }
    }

    fn delay(&self) -> Duration {
        let longest = if self.rng.below(LONG_EVERY) == 0 { LONG_MS_MAX } else { USUAL_MS_MAX };
        Duration::from_millis(self.rng.below(longest + 1)) * self.slowness.get()
    }
}

impl Spawn for SimSpawn {
    fn task(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let delay = self.delay();
        tokio::spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            work();
        });
    }
}

/// The factor by which blocking work is slowed down. Clones share the same value.
#[derive(Clone, Debug)]
pub struct Slowness(Arc<AtomicU32>);

impl Default for Slowness {
    fn default() -> Self {
        Self(Arc::new(AtomicU32::new(1)))
    }
}

impl Slowness {
    /// Sets the factor. 0 is treated as 1.
    pub fn set(&self, factor: u32) {
        self.0.store(factor.max(1), Ordering::Relaxed);
    }

    fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::time::Instant;

    use super::*;

    /// Runs 100 jobs and returns their numbers and finishing times, in order of completion.
    async fn ends(seed: u64, factor: u32) -> Vec<(u32, Duration)> {
        let slowness = Slowness::default();
        slowness.set(factor);
        let spawn = SimSpawn::new(SplitMix::new(seed), slowness);
        let (begun, ended) = (Instant::now(), Arc::new(Mutex::new(Vec::new())));
        for number in 0..100 {
            let ended = ended.clone();
            spawn.blocking(Box::new(move || ended.lock().unwrap().push((number, begun.elapsed()))));
        }
        assert!(ended.lock().unwrap().is_empty(), "no job runs inline");
        tokio::time::sleep(Duration::from_secs(3600)).await;
        std::mem::take(&mut *ended.lock().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn blocking_work_finishes_late_and_out_of_order_but_deterministically() {
        let first = ends(1, 1).await;
        assert_eq!(first.len(), 100);
        assert!(!first.is_sorted() && first.iter().any(|(_, at)| !at.is_zero()));
        assert_eq!(first, ends(1, 1).await);
        assert_ne!(first, ends(2, 1).await);
        let last = |ends: Vec<(u32, Duration)>| ends.last().map(|(_, at)| *at);
        assert_eq!(last(ends(1, 50).await), last(first).map(|at| at * 50));
    }
}
