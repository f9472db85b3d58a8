//! Finds the bytes of a database and of its log that SQLite may have written, so that the others need not be read again.
//!
//! In WAL mode, SQLite writes only pages of its log into the database file. It then reuses the log from the start, with
//! the next salt. The frames of the previous round stay readable until the new round reaches them:
//!
//! ```text
//! | current round | previous round: seen frames | last frame seen | unseen frames | older rounds |
//! ```
//!
//! No frame was missed as long as the last one that was seen is still there, and the round ends before the file does. If it
//! reaches the end, `journal_size_limit` may have cut frames off. The file must then have as many commits as the log's
//! index has counted. In any other case the result is `None`.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::path::Path;

use cairn_client_files::sqlite::{has_header, sidecars};
use cairn_store::disk::open_regular;
use rangemap::RangeSet;

use super::counter::Counter;
use super::{Commits, HEADER_BYTES, Log};

/// A database is simply read again unless it is this many times as large as its log.
const SIZE_RATIO_MIN: u64 = 4;

/// The frames of a database's log at one time.
#[derive(Debug)]
pub struct LogPosition {
    salt: [u32; 2],
    page_bytes: u32,
    commits: Commits,
    /// The frames after those. A later transaction may replace them.
    rest: Frames,
    /// The number of transactions that the index had counted before this round.
    counted_before: Option<u32>,
}

/// Consecutive frames of one round, whose checksums are ignored. After a rollback to a savepoint, SQLite can commit frames
/// that have neither a salt nor a checksum, and a checkpoint still writes them and all later ones.
#[derive(Debug, Default)]
struct Frames {
    pages: BTreeSet<u32>,
    /// The number of those that end a transaction.
    commits: usize,
    /// The offset after the last one.
    end: u64,
}

impl LogPosition {
    /// Returns whether a database of `size` bytes has a log that is worth following.
    pub(crate) fn is_followed(path: &Path, size: u64) -> bool {
        let [_journal, log, _index] = sidecars(path);
        log.metadata().is_ok_and(|log| (HEADER_BYTES as u64..=size / SIZE_RATIO_MIN).contains(&log.len()))
    }

    /// Reads the log of the `database` at `path`. Also returns the bytes that SQLite may have written to the database
    /// since an `earlier` position, if they are known. The database may be in use.
    pub fn read(path: &Path, database: &File, earlier: Option<&Self>) -> Option<(Self, Option<RangeSet<u64>>)> {
        let [_journal, log, index] = sidecars(path);
        let is_followed = has_header(database) && Self::is_followed(path, database.metadata().ok()?.len());
        let file = is_followed.then(|| open_regular(&log).ok()).flatten()?;
        // The index comes first, so that the log has all frames that it counts.
        Self::compare(&file, Counter::read(&index), earlier, |earlier, now, log| {
            let unseen = earlier.unseen_pages(now, log)?;
            let pages = earlier.pages().chain(&unseen).chain(now.pages());
            Some(pages.map(|page| now.bytes_of(*page)).collect())
        })
    }

    /// Works like [`LogPosition::read`] for the bytes of the log itself, which is `file`.
    pub(crate) fn read_log(file: &File, earlier: Option<&Self>) -> Option<(Self, Option<RangeSet<u64>>)> {
        Self::compare(file, None, earlier, |earlier, now, log| {
            // SQLite may be in the middle of the next frame's header.
            let appended = log.offset_of(earlier.commits.pages.len())..now.rest.end + log.frame_bytes() as u64;
            log.continues(&earlier.commits).then(|| RangeSet::from_iter([appended]))
        })
    }

    fn compare(
        file: &File,
        counter: Option<Counter>,
        earlier: Option<&Self>,
        written: impl FnOnce(&Self, &Self, &Log<'_>) -> Option<RangeSet<u64>>,
    ) -> Option<(Self, Option<RangeSet<u64>>)> {
        let file = (file, file.metadata().ok()?.len());
        let log = Log::open(&file).ok()??;
        let commits = log.commits(earlier.map(|earlier| earlier.commits.clone()).unwrap_or_default()).ok()?;
        let counted = counter.filter(|counter| counter.salt == log.salt && counter.frames <= commits.pages.len());
        let counted_before = counted.map(|Counter { transactions, frames, .. }| {
            transactions.wrapping_sub(commits.ends.partition_point(|end| *end <= frames) as u32)
        });
        let now = Self {
            salt: log.salt,
            page_bytes: log.page_bytes,
            rest: Frames::read(&log, log.salt, commits.pages.len())?,
            commits,
            counted_before: counted_before.or_else(|| earlier.filter(|it| it.salt == log.salt)?.counted_before),
        };
        let written = earlier.and_then(|earlier| written(earlier, &now, &log));
        // A new round may have overwritten frames before they were read.
        (Log::open(&file).ok()??.salt == now.salt).then_some((now, written))
    }

    fn pages(&self) -> impl Iterator<Item = &u32> {
        self.commits.pages.iter().chain(&self.rest.pages)
    }

    /// Returns the pages that were added after this position to its round, if `now` is in that round or the next one.
    fn unseen_pages(&self, now: &Self, log: &Log<'_>) -> Option<BTreeSet<u32>> {
        let ([own, _], [current, _], (last, header)) = (self.salt, now.salt, self.commits.last?);
        let unseen = Frames::read(log, self.salt, self.commits.pages.len())?;
        let counted = self.counted_before.zip(now.counted_before).map(|(own, next)| next.wrapping_sub(own) as usize);
        let has_all_frames = unseen.end + log.frame_bytes() as u64 <= log.file.size()
            || unseen.end == log.file.size() && counted == Some(self.commits.ends.len() + unseen.commits);
        let is_complete = now.salt == self.salt || current == own.wrapping_add(1) && has_all_frames;
        // The last frame is checked only now, because the next round may be overwriting the frames meanwhile.
        (is_complete && now.page_bytes == self.page_bytes && log.header_at(last)? == header).then_some(unseen.pages)
    }

    /// Returns the bytes of a page. The first page has number 1.
    fn bytes_of(&self, page: u32) -> Range<u64> {
        let (end, length) = (u64::from(page) * u64::from(self.page_bytes), u64::from(self.page_bytes));
        end - length..end
    }
}

impl Frames {
    /// Reads the frames of the round with this salt, except the first `skipped` ones.
    fn read(log: &Log<'_>, salt: [u32; 2], skipped: usize) -> Option<Self> {
        let mut frames = Self { end: log.offset_of(skipped), ..Self::default() };
        while frames.end + log.frame_bytes() as u64 <= log.file.size() {
            let [number, pages, found @ .., _, _] = log.header_at(frames.end)?;
            if found != salt && found != [0, 0] {
                break;
            }
            frames.pages.extend(Some(number).filter(|number| *number > 0));
            frames.commits += usize::from(pages > 0);
            frames.end += log.frame_bytes() as u64;
        }
        Some(frames)
    }
}
