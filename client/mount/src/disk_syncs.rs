//! Limits the serving threads that wait for the disk in an fsync, so that others remain for reads and writes.
//!
//! An fsync normally runs on the thread that received it, which saves a context switch.

use std::collections::VecDeque;
use std::sync::Mutex;

use super::lock;

/// Number of threads that sync concurrently.
pub(super) const RUNNING_MAX: usize = 4;
/// Number of queued fsyncs beyond which the remaining threads sync too.
const QUEUED_MAX: usize = 65_536;

/// The fsyncs of one mount that go to the disk below.
#[derive(Default)]
pub(super) struct DiskSyncs(Mutex<State>);

#[derive(Default)]
struct State {
    running: usize,
    queued: VecDeque<Box<dyn FnOnce() + Send>>,
}

impl DiskSyncs {
    /// Runs `sync` on this thread, or leaves it to a thread that is already syncing.
    pub(super) fn run(&self, sync: impl FnOnce() + Send + 'static) {
        let mut state = lock(&self.0);
        state.queued.push_back(Box::new(sync));
        if state.running >= RUNNING_MAX && state.queued.len() <= QUEUED_MAX {
            return;
        }
        state.running += 1;
        while let Some(next) = state.queued.pop_front() {
            drop(state);
            next();
            state = lock(&self.0);
        }
        state.running -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier, mpsc};

    use super::*;

    #[test]
    fn an_fsync_beyond_the_limit_frees_its_thread_and_runs_later() {
        let syncs = DiskSyncs::default();
        let barrier = Arc::new(Barrier::new(RUNNING_MAX + 1));
        let (sender, receiver) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..RUNNING_MAX {
                let barrier = barrier.clone();
                let slow = move || {
                    barrier.wait();
                    barrier.wait();
                };
                scope.spawn(|| syncs.run(slow));
            }
            barrier.wait();
            syncs.run(move || sender.send(std::thread::current().id()).unwrap());
            barrier.wait();
        });
        assert_ne!(receiver.try_recv().unwrap(), std::thread::current().id());
    }
}
