//! Crash points at chunk rotation, which raft-log performs within an append.

use raft_log::RaftLog;

use super::types::Wal;

/// Detects whether an append closed a chunk. Does nothing in builds without crash points.
pub(super) struct Rotation {
    #[cfg(all(feature = "crash-points", debug_assertions))]
    closed: usize,
}

#[cfg(all(feature = "crash-points", debug_assertions))]
static ROTATED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

#[cfg(all(feature = "crash-points", debug_assertions))]
impl Rotation {
    pub(super) fn watch(log: &RaftLog<Wal>) -> Self {
        Self { closed: log.stat().closed_chunks.len() }
    }

    /// Passes the crash point at which the new chunk's file exists but holds nothing durable.
    pub(super) fn pass(self, log: &RaftLog<Wal>) {
        if log.stat().closed_chunks.len() != self.closed {
            ROTATED.store(true, std::sync::atomic::Ordering::SeqCst);
            cairn_store::crash_point!("log.rotated");
        }
    }
}

#[cfg(not(all(feature = "crash-points", debug_assertions)))]
impl Rotation {
    pub(super) fn watch(_: &RaftLog<Wal>) -> Self {
        Self {}
    }

    pub(super) fn pass(self, _: &RaftLog<Wal>) {}
}

/// Passes the crash point at which the first write after a rotation is durable.
pub(super) fn durable() {
    #[cfg(all(feature = "crash-points", debug_assertions))]
    if ROTATED.swap(false, std::sync::atomic::Ordering::SeqCst) {
        cairn_store::crash_point!("log.rotated-durable");
    }
}
