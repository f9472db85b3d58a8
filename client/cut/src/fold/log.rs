//! Applies the committed transactions of a write-ahead log.
//!
//! ```text
//! header: magic (4) | version (4) | page size (4) | checkpoint number (4) | salt (8) | checksum (8)
//! frame:  page number (4) | pages after the commit, or 0 (4) | salt (8) | checksum (8) | content
//! ```
//!
//! Each checksum continues the previous one. SQLite reuses the file from its start with a new salt, so the log ends
//! at the first frame with another salt or a wrong checksum.

pub(super) mod position;

use std::io::{self, ErrorKind};

use cairn_client_files::sqlite::{LOG_MAGIC_BIG_ENDIAN, LOG_MAGIC_LITTLE_ENDIAN, LOG_VERSION};

use super::{DatabaseFile, Folded, Pages, Sidecar, is_page_size, numbers, read};

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// Number of leading bytes that the checksum covers, in the log's header and in a frame's header.
const HEADER_SUMMED_BYTES: usize = 24;
const FRAME_SUMMED_BYTES: usize = 8;

/// A running checksum.
#[derive(Clone, Copy)]
struct Checksum {
    /// The byte order that the log's magic selects.
    is_big_endian: bool,
    sums: [u32; 2],
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        let decode = |word| if self.is_big_endian { u32::from_be_bytes(word) } else { u32::from_le_bytes(word) };
        let [mut first, mut second] = self.sums;
        for [even, odd] in bytes.as_chunks().0.as_chunks().0 {
            first = first.wrapping_add(decode(*even)).wrapping_add(second);
            second = second.wrapping_add(decode(*odd)).wrapping_add(first);
        }
        self.sums = [first, second];
    }
}

/// A log with a valid header.
struct Log<'a> {
    file: &'a dyn Sidecar,
    page_bytes: u32,
    salt: [u32; 2],
    header_checksum: Checksum,
}

/// The end of a transaction.
struct Commit {
    /// Offset of the first byte after its last frame.
    end: u64,
    /// Size of the database after it, in pages.
    pages: u32,
    /// The header of its last frame.
    header: [u32; 6],
}

impl<'a> Log<'a> {
    fn open(file: &'a dyn Sidecar) -> io::Result<Option<Self>> {
        let mut header = [0; HEADER_BYTES];
        if !read(file, &mut header, 0)? {
            return Ok(None);
        }
        let [magic, version, page_bytes, _checkpoint, salt @ .., first, second] = numbers::<8>(&header);
        let is_big_endian = match magic.to_be_bytes() {
            LOG_MAGIC_LITTLE_ENDIAN => false,
            LOG_MAGIC_BIG_ENDIAN => true,
            _ => return Ok(None),
        };
        let mut header_checksum = Checksum { is_big_endian, sums: [0; 2] };
        header_checksum.add(header.get(..HEADER_SUMMED_BYTES).unwrap_or_default());
        if !is_page_size(page_bytes) || header_checksum.sums != [first, second] {
            return Ok(None);
        }
        if version != LOG_VERSION {
            let message = format!("the write-ahead log has version {version}, but only {LOG_VERSION} is supported");
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        Ok(Some(Self { file, page_bytes, salt, header_checksum }))
    }

    fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.page_bytes as usize
    }

    /// Returns the offsets of the frames that start before `end`.
    fn offsets(&self, end: u64) -> impl Iterator<Item = u64> {
        (HEADER_BYTES as u64..end).step_by(self.frame_bytes())
    }

    /// Verifies the frames, and returns the last commit among the valid ones. Adds their page numbers to `found`.
    fn last_commit(&self, found: &mut Vec<u32>) -> io::Result<Option<Commit>> {
        let mut frame = vec![0; self.frame_bytes()];
        let mut checksum = self.header_checksum;
        let mut last = None;
        for offset in self.offsets(self.file.size()) {
            if !read(self.file, &mut frame, offset)? {
                break;
            }
            let header = numbers::<6>(&frame);
            let [number, pages, salt @ .., first, second] = header;
            checksum.add(frame.get(..FRAME_SUMMED_BYTES).unwrap_or_default());
            checksum.add(content(&frame));
            if number == 0 || salt != self.salt || checksum.sums != [first, second] {
                break;
            }
            found.push(number);
            if pages > 0 {
                last = Some(Commit { end: offset + frame.len() as u64, pages, header });
            }
        }
        Ok(last)
    }
}

/// Applies all committed frames to `database`, and gives it the size of the last commit.
pub(super) fn apply(database: &mut Folded, log: &dyn Sidecar) -> io::Result<()> {
    let Some(log) = Log::open(log)? else { return Ok(()) };
    let mut numbers = Vec::new();
    let Some(commit) = log.last_commit(&mut numbers)? else { return Ok(()) };
    let mut pages = Pages::resize(database, log.page_bytes, commit.pages, commit.end)?;
    for (offset, number) in log.offsets(commit.end).zip(numbers) {
        pages.replace(number, DatabaseFile::Log, offset + FRAME_HEADER_BYTES as u64);
    }
    Ok(())
}

fn content(frame: &[u8]) -> &[u8] {
    frame.get(FRAME_HEADER_BYTES..).unwrap_or_default()
}
