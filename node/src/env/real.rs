//! The real implementations of `env`: the kernel's clock and randomness, and tokio's tasks and sockets.

// This module wraps the disallowed methods. All other code goes through `Env`.
#![allow(clippy::disallowed_methods)]

pub mod aws_profile;
mod net;
mod objects;
mod own_thread;
mod payload;
mod resolver;
mod text_file;

use std::hash::{BuildHasher, RandomState};
use std::mem::ManuallyDrop;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use cairn_store::time::WallTime;
use futures::future::BoxFuture;

pub use net::SocketNet;
pub use objects::StoredObjects;
pub use payload::sendfile_bytes;
pub use text_file::read_text;

use super::{Clock, Rng, Spawn};

/// The system's monotonic and wall clocks, with tokio's timers.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { start: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn wall(&self) -> WallTime {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(span))
    }
}

/// The kernel's randomness, fetched in batches because every task needs a seed.
#[derive(Debug, Default)]
pub struct SystemRng(Mutex<Vec<u64>>);

/// Numbers per batch. `getrandom` always returns up to 256 bytes in full.
const BATCH: usize = 32;

impl Rng for SystemRng {
    fn next(&self) -> u64 {
        let mut batch = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if batch.is_empty() {
            let mut bytes = [[0; 8]; BATCH];
            let drawn = rustix::rand::getrandom(bytes.as_flattened_mut(), rustix::rand::GetRandomFlags::empty());
            if drawn == Ok(BATCH * 8) {
                batch.extend(bytes.map(u64::from_le_bytes));
            }
        }
        // Fall back to the standard library's random hash keys if the kernel lacks `getrandom`.
        batch.pop().unwrap_or_else(|| RandomState::new().hash_one(Instant::now()))
    }

    /// Bypasses the batch, which a virtual machine shares with its clones.
    #[expect(clippy::expect_used, reason = "a predictable salt would break the encryption")]
    fn salt(&self) -> [u8; 32] {
        ring::rand::generate(&ring::rand::SystemRandom::new()).expect("the kernel provides random bytes").expose()
    }
}

/// Tokio's tasks, and its pool of blocking threads.
#[derive(Debug, Default)]
pub struct TokioSpawn;

impl Spawn for TokioSpawn {
    fn task(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        if own_thread::is_current() {
            return work();
        }
        // A runtime that shuts down drops new work while some tasks still run. They would report that to their clients as
        // a failure. If the work leaks instead, they wait until they are dropped, and the clients retry.
        let work = ManuallyDrop::new(work);
        tokio::task::spawn_blocking(|| ManuallyDrop::into_inner(work)());
    }

    fn dedicated(&self, task: BoxFuture<'static, ()>) {
        self.blocking(Box::new(|| futures::executor::block_on(task)));
    }

    fn alone(&self, task: BoxFuture<'static, ()>) {
        own_thread::start(task);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{TryRecvError, sync_channel};

    use super::*;

    #[test]
    fn work_that_a_shutdown_prevents_does_not_look_like_a_failure() {
        let stopped = tokio::runtime::Runtime::new().unwrap().handle().clone();
        let _entered = stopped.enter();
        let (sender, receiver) = sync_channel(1);
        TokioSpawn.blocking(Box::new(move || sender.send(()).unwrap()));
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Empty));
    }
}
