//! Crash points: places where a test ends the process, as a power cut or SIGKILL would, to check what survives.
//!
//! [`crash_point!`](crate::crash_point) marks such a place. It expands to nothing unless the feature `crash-points`
//! is enabled *and* the build has debug assertions, so release builds have none. The daemon's `main` decides which
//! point is armed and what happens there.

#[cfg(all(feature = "crash-points", debug_assertions))]
#[doc(hidden)]
pub use fail;

/// Ends the process here if a test has armed this crash point.
#[cfg(all(feature = "crash-points", debug_assertions))]
#[macro_export]
macro_rules! crash_point {
    ($name:expr) => {
        $crate::crash::fail::fail_point!($name)
    };
}

/// Marks a crash point. Expands to nothing in this build.
#[cfg(not(all(feature = "crash-points", debug_assertions)))]
#[macro_export]
macro_rules! crash_point {
    ($name:expr) => {};
}

/// The condition that a test must create for a node to reach a crash point.
#[cfg(all(feature = "crash-points", debug_assertions))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// An ordinary workload is enough.
    Load,
    /// The node must become the leader.
    Lead,
    /// Another node must be elected or stand for election.
    Elect,
    /// The node must start.
    Start,
    /// The node must lag behind the start of the log.
    Behind,
    /// The node must shut down gracefully.
    End,
    /// The node must bring copies into a recovering cluster.
    Recover,
}

/// All crash points by name, with the condition that reaches each. A test compares this list with the sources.
#[cfg(all(feature = "crash-points", debug_assertions))]
pub const POINTS: &[(&str, Way)] = &[
    // A save, on the owner.
    ("save.begin", Way::Load),
    ("save.registered", Way::Load),
    ("save.enough", Way::Load),
    ("save.committed", Way::Load),
    ("own.adopted", Way::Load),
    ("own.published", Way::Load),
    ("push.begin", Way::Load),
    ("push.sent", Way::Load),
    ("push.receipt", Way::Load),
    // A save, on a holder.
    ("receive.begin", Way::Load),
    ("receive.arrived", Way::Load),
    ("receive.synced", Way::Load),
    ("receive.published", Way::Load),
    ("receive.told", Way::Load),
    ("relay.begin", Way::Load),
    // The files of a copy.
    ("seg.create", Way::Load),
    ("seg.append", Way::Load),
    ("seg.sync", Way::Load),
    ("seg.synced", Way::Load),
    ("adopt.shared", Way::Load),
    ("toc.draft", Way::Load),
    ("toc.filled", Way::Load),
    ("toc.synced", Way::Load),
    ("toc.renamed", Way::Load),
    ("toc.durable", Way::Load),
    ("copy.listed", Way::Load),
    // Patches and their stacks.
    ("patch.append", Way::Load),
    ("patch.written", Way::Load),
    ("patch.synced", Way::Load),
    ("stack.base", Way::Load),
    ("stack.created", Way::Load),
    ("stack.entered", Way::Load),
    ("stack.left", Way::Load),
    ("stack.half-removed", Way::Load),
    ("compact.written", Way::Load),
    ("compact.moved", Way::Load),
    ("push.patch-sent", Way::Load),
    ("receive.patched", Way::Load),
    // The journal of small copies.
    ("journal.begun", Way::Load),
    ("journal.append", Way::Load),
    ("journal.written", Way::Load),
    ("journal.synced", Way::Load),
    ("journal.seg", Way::Load),
    ("journal.covered", Way::Load),
    ("journal.replayed", Way::Start),
    // A load, and ownership.
    ("load.begin", Way::Load),
    ("load.pulled", Way::Load),
    ("load.synced", Way::Load),
    ("load.published", Way::Load),
    ("load.confirmed", Way::Load),
    ("serve.begin", Way::Load),
    ("serve.sent", Way::Load),
    ("claim.begin", Way::Load),
    ("claim.done", Way::Load),
    // Deletion of a copy.
    ("retire.decided", Way::Load),
    ("retire.toc-removed", Way::Load),
    ("retire.toc-durable", Way::Load),
    ("retire.removed", Way::Load),
    ("retire.unlisted", Way::Load),
    // Global storage.
    ("deposit.bytes", Way::Load),
    ("archive.deposited", Way::Load),
    ("archive.published", Way::Load),
    ("sweep.decided", Way::Load),
    ("sweep.removed", Way::Load),
    ("backup.sent", Way::Load),
    // Adoption of a copy from a former cluster.
    ("adopt.verified", Way::Recover),
    ("adopt.published", Way::Recover),
    // Raft.
    ("commit.begin", Way::Lead),
    ("commit.done", Way::Lead),
    ("log.append", Way::Load),
    ("log.buffered", Way::Load),
    ("log.queued", Way::Load),
    ("log.durable", Way::Load),
    ("log.rotated", Way::Load),
    ("log.rotated-durable", Way::Load),
    ("log.purge", Way::Load),
    ("log.purged", Way::Load),
    ("vote.save", Way::Elect),
    ("vote.durable", Way::Elect),
    ("apply.begin", Way::Load),
    ("apply.done", Way::Load),
    ("apply.shown", Way::Load),
    ("reply.begin", Way::Lead),
    ("reply.done", Way::Lead),
    // A snapshot.
    ("snapshot.begin", Way::Load),
    ("snapshot.draft", Way::Load),
    ("snapshot.filled", Way::Load),
    ("snapshot.synced", Way::Load),
    ("snapshot.renamed", Way::Load),
    ("snapshot.durable", Way::Load),
    ("snapshot.done", Way::Load),
    ("snapshot.install", Way::Behind),
    ("snapshot.installed", Way::Behind),
    // The catalogue.
    ("catalogue.cleared", Way::Start),
    ("catalogue.replace", Way::Start),
    ("catalogue.flush", Way::End),
];

/// Returns the name of a crash point in an atomic file replacement, such as `toc.renamed` or `snapshot.renamed`.
#[cfg(all(feature = "crash-points", debug_assertions))]
pub(crate) fn of_file(path: &std::path::Path, step: &str) -> String {
    let what = match path.extension() {
        Some(_) if path.ends_with("node.toml") => "identity",
        Some(_) => "toc",
        None => "snapshot",
    };
    format!("{what}.{step}")
}
