//! Merges copies of a database and its sidecars into one complete file, as SQLite's crash recovery would.
//!
//! - `journal`: a rollback journal holds the old content of the pages that an unfinished transaction has changed.
//! - `log`: a write-ahead log holds new pages that the database file may still lack.
//!
//! Both formats state their page size and treat a page as opaque bytes. The database's own header is never read, so
//! an encrypted database needs no key. All input is untrusted, and the bytes of at most one page are in memory.

mod journal;
mod log;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use cairn_client_files::parts;
use cairn_client_files::sqlite::{PAGE_BYTES_MAX, is_page_size};
pub(crate) use log::Commits;
pub use log::position::LogPosition;
use rangemap::RangeMap;

/// The content of a rollback journal or a write-ahead log.
pub(crate) trait Sidecar {
    /// Returns the size, in bytes.
    fn size(&self) -> u64;

    /// Fills `buffer` from `offset`. That range is within the size.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

/// A file, and its size.
impl Sidecar for (&File, u64) {
    fn size(&self) -> u64 {
        self.1
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }
}

/// One of the files of a database, in the order of the arguments of [`Folded::of`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseFile {
    /// The database itself.
    Main,
    /// Its rollback journal.
    Journal,
    /// Its write-ahead log.
    Log,
}

/// A recovered database, described by the sources of its bytes.
#[derive(Clone, Debug)]
pub(crate) struct Folded {
    /// Its size, in bytes.
    pub(crate) size: u64,
    /// The file that has each range of bytes, and the distance to their offset there, which wraps around. All other
    /// bytes are zeros.
    pub(crate) parts: RangeMap<u64, (DatabaseFile, u64)>,
}

impl Folded {
    /// Works like [`fold`] for a database of `size` bytes, and writes nothing. `known` spares reading the frames that the
    /// previous call has read.
    pub(crate) fn of(
        size: u64,
        journal: Option<&impl Sidecar>,
        log: Option<&impl Sidecar>,
        known: &mut Commits,
    ) -> io::Result<Self> {
        let whole = (size > 0).then_some((0..size, (DatabaseFile::Main, 0)));
        let mut database = Self { size, parts: whole.into_iter().collect() };
        // Sidecars beside an empty file are left over from a deleted database.
        if let Some(journal) = journal.filter(|_| database.size > 0) {
            journal::roll_back(&mut database, journal)?;
        }
        if let Some(log) = log.filter(|_| database.size > 0) {
            log::apply(&mut database, log, known)?;
        }
        Ok(database)
    }
}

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
    let [journal, log] = [journal, log].map(|file| file.map(|file| file.metadata().map(|there| (file, there.len()))));
    let (journal, log) = (journal.transpose()?, log.transpose()?);
    let folded = Folded::of(database.metadata()?.len(), journal.as_ref(), log.as_ref(), &mut Commits::default())?;
    // The journal may shorten the file before the log extends it.
    database.set_len(folded.parts.gaps(&(0..folded.size)).next().map_or(folded.size, |zeros| zeros.start))?;
    database.set_len(folded.size)?;
    let mut buffer = Vec::new();
    for (bytes, (file, shift)) in folded.parts {
        let Some(Some(sidecar)) = [None, journal, log].get(file as usize).copied() else { continue };
        for part in parts(bytes) {
            buffer.resize((part.end - part.start) as usize, 0);
            sidecar.read_at(&mut buffer, part.start.wrapping_add(shift))?;
            database.write_all_at(&buffer, part.start)?;
        }
    }
    Ok(())
}

/// A database that has been given its final size.
struct Pages<'a> {
    database: &'a mut Folded,
    page_bytes: u32,
    count: u32,
}

impl<'a> Pages<'a> {
    /// Resizes a database to `count` pages. It may grow by `sidecar_bytes`, and by the page of SQLite's lock bytes,
    /// which is never written.
    fn resize(database: &'a mut Folded, page_bytes: u32, count: u32, sidecar_bytes: u64) -> io::Result<Self> {
        let bytes = u64::from(count) * u64::from(page_bytes);
        let limit = database.size.saturating_add(sidecar_bytes).saturating_add(PAGE_BYTES_MAX.into());
        if bytes > limit {
            let message = format!("the journal or log is corrupt: it states a size of {bytes} bytes, limit {limit}");
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        database.size = bytes;
        database.parts.remove(bytes..u64::MAX);
        Ok(Self { database, page_bytes, count })
    }

    /// Returns whether the database has a page of this number. The first page has number 1.
    fn contains(&self, number: u32) -> bool {
        (1..=self.count).contains(&number)
    }

    /// Takes a page from `offset` of a sidecar, unless the page is outside the database.
    fn replace(&mut self, number: u32, sidecar: DatabaseFile, offset: u64) {
        if self.contains(number) {
            let start = u64::from(number - 1) * u64::from(self.page_bytes);
            self.database
                .parts
                .insert(start..start + u64::from(self.page_bytes), (sidecar, offset.wrapping_sub(start)));
        }
    }
}

/// Fills `buffer` from `offset`. Returns false if the file ends before the buffer is full.
fn read(file: &dyn Sidecar, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    if offset + buffer.len() as u64 > file.size() { Ok(false) } else { file.read_at(buffer, offset).map(|()| true) }
}

/// Decodes the first `N` big-endian numbers of `bytes`. Missing numbers are 0.
fn numbers<const N: usize>(bytes: &[u8]) -> [u32; N] {
    let mut words = bytes.as_chunks().0.iter();
    std::array::from_fn(|_| words.next().copied().map_or(0, u32::from_be_bytes))
}
