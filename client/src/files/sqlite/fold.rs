//! Merges copies of a database and its sidecars into one complete file, as SQLite's crash recovery would.
//!
//! - `journal`: a rollback journal holds the old content of the pages that an unfinished transaction has changed.
//! - `log`: a write-ahead log holds new pages that the database file may still lack.
//!
//! Both formats state their page size and treat a page as opaque bytes. The database's own header is never read, so
//! an encrypted database needs no key. All input is untrusted, and at most one page is in memory.

mod journal;
mod log;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

/// Range of page sizes, in bytes. A page size is a power of two.
const PAGE_BYTES_MIN: u32 = 512;
const PAGE_BYTES_MAX: u32 = 1 << 16;

/// Rolls a hot `journal` back into `database`, and then applies the committed transactions of `log`.
///
/// The three files must be private copies of one instant, and `database` must be open for writing. A sidecar without
/// a valid header is ignored. A journal that names a super-journal is rolled back like any other, and the named path
/// is never opened. The result is not synced.
///
/// # Errors
/// A file cannot be read or written. The kind is [`ErrorKind::InvalidData`] if the log has an unknown version, or if
/// a sidecar states a size that the files cannot fill. Discard `database` after any error.
pub fn fold(database: &File, journal: Option<&File>, log: Option<&File>) -> io::Result<()> {
    // Sidecars beside an empty file are left over from a deleted database.
    let has_pages = || database.metadata().map(|there| there.len() > 0);
    if let Some(journal) = journal
        && has_pages()?
    {
        journal::roll_back(database, journal)?;
    }
    if let Some(log) = log
        && has_pages()?
    {
        log::apply(database, log)?;
    }
    Ok(())
}

/// Returns whether SQLite supports pages of this size.
pub(super) fn is_page_size(bytes: u32) -> bool {
    bytes.is_power_of_two() && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&bytes)
}

/// A database file that has been given its final size.
struct Pages<'a> {
    file: &'a File,
    page_bytes: u32,
    count: u32,
}

impl<'a> Pages<'a> {
    /// Resizes `file` to `count` pages. The file may grow by `sidecar_bytes`, and by the page of SQLite's lock bytes,
    /// which is never written.
    fn resize(file: &'a File, page_bytes: u32, count: u32, sidecar_bytes: u64) -> io::Result<Self> {
        let bytes = u64::from(count) * u64::from(page_bytes);
        let limit = file.metadata()?.len().saturating_add(sidecar_bytes).saturating_add(PAGE_BYTES_MAX.into());
        if bytes > limit {
            let message = format!("the journal or log is corrupt: it states a size of {bytes} bytes, limit {limit}");
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        file.set_len(bytes)?;
        Ok(Self { file, page_bytes, count })
    }

    /// Returns whether the database has a page of this number. The first page has number 1.
    fn contains(&self, number: u32) -> bool {
        (1..=self.count).contains(&number)
    }

    /// Writes a page, unless it is outside the database.
    fn write(&self, number: u32, page: &[u8]) -> io::Result<()> {
        if !self.contains(number) {
            return Ok(());
        }
        self.file.write_all_at(page, u64::from(number - 1) * u64::from(self.page_bytes))
    }
}

/// Fills `buffer` from `offset`. Returns false if the file ends before the buffer is full.
fn read(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_exact_at(buffer, offset) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

/// Decodes the first `N` big-endian numbers of `bytes`. Missing numbers are 0.
fn numbers<const N: usize>(bytes: &[u8]) -> [u32; N] {
    let mut words = bytes.as_chunks().0.iter();
    std::array::from_fn(|_| words.next().copied().map_or(0, u32::from_be_bytes))
}
