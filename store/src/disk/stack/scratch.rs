//! The buffers in which patches are applied to a block.
//!
//! All writers share a few, and hold one only while they work on a block. A buffer for each writer would take hundreds
//! of MiB when many names are saved at once, and would cost a small patch more than its hashes.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use crate::digest::BLOCK_BYTES;

/// Maximum number of buffers in this process.
const BUFFERS_MAX: usize = 8;

static POOL: Mutex<Pool> = Mutex::new(Pool { idle: Vec::new(), lent: 0 });
static RETURNED: Condvar = Condvar::new();

struct Pool {
    idle: Vec<Vec<u8>>,
    lent: usize,
}

/// A buffer of one block, with arbitrary content. Dropping it returns it to the pool.
pub(super) struct Scratch(Vec<u8>);

impl Scratch {
    /// Waits until a buffer is available. The caller must not hold another one.
    pub(super) fn take() -> Self {
        let waited = RETURNED.wait_while(pool(), |pool| pool.lent == BUFFERS_MAX);
        let mut pool = waited.unwrap_or_else(PoisonError::into_inner);
        pool.lent += 1;
        Self(pool.idle.pop().unwrap_or_else(|| vec![0; BLOCK_BYTES]))
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut pool = pool();
        pool.lent -= 1;
        pool.idle.push(std::mem::take(&mut self.0));
        RETURNED.notify_one();
    }
}

fn pool() -> MutexGuard<'static, Pool> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}
