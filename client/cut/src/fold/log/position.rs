//! Finds the pages of a database that checkpoints may have written, so that the others need not be read again.
//!
//! In WAL mode, SQLite writes only pages of its log into the database file. It then reuses the log from the start, with
//! the next salt. The frames of the previous round stay readable until the new round reaches them:
//!
//! ```text
//! | current round | previous round: seen frames | last frame seen | unseen frames | older rounds |
//! ```
//!
//! No frame was missed as long as the last one that was seen is still there. In any other case the result is `None`.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::path::Path;

use cairn_client_files::sqlite::{has_header, sidecars};
use cairn_store::disk::open_regular;
use rangemap::RangeSet;

use super::{FRAME_HEADER_BYTES, HEADER_BYTES, Log, Sidecar, numbers, read};

/// A database is simply read again unless it is this many times as large as its log.
const SIZE_RATIO_MIN: u64 = 4;

/// The frames of a database's log at one time.
#[derive(Debug)]
pub struct LogPosition {
    salt: [u32; 2],
    page_bytes: u32,
    /// The numbers of their pages.
    pages: BTreeSet<u32>,
    /// The offset and the header of the last committed one. Its checksum also covers all earlier frames.
    last: Option<(u64, [u32; 6])>,
}

impl LogPosition {
    /// Reads the log of the `database` at `path`. Also returns the bytes that SQLite may have written to the database
    /// since an `earlier` position, if they are known. The database may be in use.
    pub fn read(path: &Path, database: &File, earlier: Option<&Self>) -> Option<(Self, Option<RangeSet<u64>>)> {
        let [_journal, log, _index] = sidecars(path);
        let file = open_regular(&log).ok().filter(|_| has_header(database))?;
        let file = (&file, file.metadata().ok()?.len());
        if file.size().saturating_mul(SIZE_RATIO_MIN) > database.metadata().ok()?.len() {
            return None;
        }
        let log = Log::open(&file).ok()??;
        let mut valid = Vec::new();
        let commit = log.last_commit(&mut valid).ok()?;
        let last = commit.map(|commit| (commit.end - log.frame_bytes() as u64, commit.header));
        // A later transaction may replace the frames after the last commit.
        let (mut pages, _) = pages_of_round(&log, log.salt, last.map_or(HEADER_BYTES as u64, |(offset, _)| offset))?;
        pages.extend(valid);
        let now = Self { salt: log.salt, page_bytes: log.page_bytes, pages, last };
        let written = earlier.and_then(|earlier| {
            let unseen = earlier.unseen_pages(&log)?;
            Some(earlier.pages.iter().chain(&unseen).chain(&now.pages).map(|page| now.bytes_of(*page)).collect())
        });
        // A new round may have overwritten frames before they were read.
        (Log::open(&file).ok()??.salt == now.salt).then_some((now, written))
    }

    /// Returns the pages that were added after this position to its round, if `log` is in that round or the next one.
    fn unseen_pages(&self, log: &Log<'_>) -> Option<BTreeSet<u32>> {
        let ([own, _], [current, _], (last, header)) = (self.salt, log.salt, self.last?);
        let (pages, reaches_end) = pages_of_round(log, self.salt, last)?;
        // The file may have been truncated in the middle of an earlier round.
        let is_complete = log.salt == self.salt || current == own.wrapping_add(1) && !reaches_end;
        // The last frame is checked only now, because the next round may be overwriting the frames meanwhile.
        (is_complete && log.page_bytes == self.page_bytes && header_at(log.file, last)? == header).then_some(pages)
    }

    /// Returns the bytes of a page. The first page has number 1.
    fn bytes_of(&self, page: u32) -> Range<u64> {
        let (end, length) = (u64::from(page) * u64::from(self.page_bytes), u64::from(self.page_bytes));
        end - length..end
    }
}

/// Returns the pages of the round with this salt from `offset` on, and whether that round reaches the end of the file.
///
/// Checksums are ignored. After a rollback to a savepoint, SQLite can commit frames that have neither a salt nor a
/// checksum, and a checkpoint still writes them and all later ones.
fn pages_of_round(log: &Log<'_>, salt: [u32; 2], offset: u64) -> Option<(BTreeSet<u32>, bool)> {
    let mut pages = BTreeSet::new();
    let last = log.file.size().saturating_sub(log.frame_bytes() as u64);
    for offset in (offset..=last).step_by(log.frame_bytes()) {
        let [number, _, found @ .., _, _] = header_at(log.file, offset)?;
        if found != salt && found != [0, 0] {
            return Some((pages, false));
        }
        pages.extend(Some(number).filter(|number| *number > 0));
    }
    Some((pages, true))
}

fn header_at(log: &dyn Sidecar, offset: u64) -> Option<[u32; 6]> {
    let mut header = [0; FRAME_HEADER_BYTES];
    read(log, &mut header, offset).ok()?.then(|| numbers(&header))
}
