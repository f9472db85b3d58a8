//! Recognises a program that writes but hardly ever syncs, so that `--sync` does not protect its commits.
//!
//! Writes without an fsync prove little: PostgreSQL spreads a checkpoint over minutes, long after it has synced its log.
//! A program that has synced regularly is therefore reported much later. Nor do fsyncs prove much: SQLite with
//! `synchronous=NORMAL` syncs at each checkpoint, which follows thousands of writes.

/// Most updates that one fsync may cover to count as a commit, and not as a checkpoint.
const UPDATES_PER_COMMIT_MAX: u64 = 256;
/// Number of commits from which a program counts as syncing regularly. Creating a database takes fewer.
const REGULAR_COMMITS: u64 = 16;
/// Number of samples with updates but without a commit from which a program is reported.
const UNSYNCED_REPORTED: u32 = 4;
/// Upper bound of that number. An fsync after that many samples comes from a timer.
const UNSYNCED_MAX: u32 = 12;
/// Number of such samples in a row after which earlier commits no longer count. They may have come from a migration.
const COMMITS_EXPIRE_AFTER: u32 = 120;

/// The numbers of a program's operations so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) changes: u64,
    /// The changes that are writes to an existing file. Even a query creates and writes temporary files.
    pub(crate) updates: u64,
    pub(crate) fsyncs: u64,
}

/// The way in which a program syncs, judged by periodic samples.
#[derive(Debug, Default)]
pub(super) struct SyncHabit {
    last: Totals,
    /// The total of updates at the last sample that had an fsync.
    synced_updates: u64,
    commits: u64,
    /// Number of samples with updates but without a commit. A commit only halves it, so that a report does not flap.
    unsynced: u32,
    /// Number of those samples since the last commit.
    since_commit: u32,
}

impl SyncHabit {
    pub(super) fn sample(&mut self, totals: Totals) {
        let fsyncs = totals.fsyncs.saturating_sub(self.last.fsyncs);
        let per_fsync = totals.updates.saturating_sub(self.synced_updates).checked_div(fsyncs);
        if per_fsync.is_some_and(|covered| covered <= UPDATES_PER_COMMIT_MAX) {
            if self.unsynced < UNSYNCED_MAX {
                self.commits += fsyncs;
            }
            self.unsynced /= 2;
            self.since_commit = 0;
        } else if totals.updates > self.last.updates {
            self.unsynced = (self.unsynced + 1).min(UNSYNCED_MAX);
            self.since_commit = self.since_commit.saturating_add(1);
            if self.since_commit >= COMMITS_EXPIRE_AFTER {
                self.commits = 0;
            }
        } else if totals.changes > self.last.changes {
            // A temporary file counts as existing if it outlasts a cut. Those samples must not add up.
            self.unsynced = self.unsynced.saturating_sub(1);
        }
        if fsyncs > 0 {
            self.synced_updates = totals.updates;
        }
        self.last = totals;
    }

    pub(super) fn is_rare(&self) -> bool {
        self.commits < REGULAR_COMMITS && self.unsynced >= UNSYNCED_REPORTED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of samples at which a program is reported. A phase has a number of samples, and the updates
    /// and fsyncs of each.
    fn reports(phases: &[(usize, u64, u64)]) -> usize {
        let mut habit = SyncHabit::default();
        let mut reports = 0;
        for &(samples, updates, fsyncs) in phases {
            for _ in 0..samples {
                let updates = habit.last.updates + updates;
                habit.sample(Totals { changes: updates, updates, fsyncs: habit.last.fsyncs + fsyncs });
                reports += usize::from(habit.is_rare());
            }
        }
        reports
    }

    #[test]
    fn program_that_writes_only_temporary_files_is_never_reported() {
        let mut habit = SyncHabit::default();
        for sample in 0..100 {
            habit.sample(Totals { changes: 50 * sample, updates: sample / 2, fsyncs: 0 });
            assert!(!habit.is_rare());
        }
    }

    #[test]
    fn program_that_syncs_its_commits_is_never_reported() {
        assert_eq!(reports(&[(1, 30, 0), (100, 0, 0)]), 0, "idle");
        assert_eq!(reports(&[(1, 4, 1), (1, 1, 0), (9, 0, 0)].repeat(20)), 0, "rare commits");
        assert_eq!(reports(&[(1, 900, 300), (54, 50, 0)]), 0, "a spread checkpoint");
    }

    #[test]
    fn program_that_syncs_only_checkpoints_is_reported_from_the_fourth_sample() {
        assert_eq!(reports(&[(1, 30, 8), (100, 10, 0)]), 97, "only at its start");
        assert_eq!(reports(&[(100, 20_000, 30)]), 97, "frequent checkpoints");
        assert_eq!(reports(&[(9, 200, 0), (1, 200, 3)].repeat(10)), 97, "rare checkpoints");
        assert_eq!(reports(&[(24, 5, 0), (1, 5, 9)].repeat(4)), 97, "a timer");
    }

    #[test]
    fn program_that_has_stopped_syncing_is_reported_later() {
        assert_eq!(reports(&[(1, 900, 300), (129, 50, 0)]), 10);
    }
}
