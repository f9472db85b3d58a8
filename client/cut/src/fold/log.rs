//! Applies the committed transactions of a write-ahead log.
//!
//! ```text
//! header: magic (4) | version (4) | page size (4) | checkpoint number (4) | salt (8) | checksum (8)
//! frame:  page number (4) | pages after the commit, or 0 (4) | salt (8) | checksum (8) | content
//! ```
//!
//! Each checksum continues the previous one. SQLite reuses the file from its start with a new salt, so the log ends
//! at the first frame with another salt or a wrong checksum. Within such a *round*, a committed frame never changes, so a
//! reader continues after the last one that it has verified.

mod counter;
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

/// The committed frames of one round, all of which were verified.
#[derive(Clone, Debug, Default)]
pub(crate) struct Commits {
    /// The checksum of the log's header, which identifies the round.
    round: Checksum,
    /// The page number of each frame.
    pages: Vec<u32>,
    /// The number of frames up to the end of each transaction.
    ends: Vec<usize>,
    /// The offset and the header of the last frame. Its checksum also covers all earlier ones.
    last: Option<(u64, FrameHeader)>,
}

type FrameHeader = [u32; 6];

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

    /// Returns the offset of the frame that has `earlier` frames before it.
    fn offset_of(&self, earlier: usize) -> u64 {
        HEADER_BYTES as u64 + earlier as u64 * self.frame_bytes() as u64
    }

    fn header_at(&self, offset: u64) -> Option<FrameHeader> {
        let mut header = [0; FRAME_HEADER_BYTES];
        read(self.file, &mut header, offset).ok()?.then(|| numbers(&header))
    }

    /// Returns whether the log still begins with these commits.
    fn continues(&self, commits: &Commits) -> bool {
        commits.round == self.header_checksum
            && commits.last.is_none_or(|(at, last)| self.header_at(at) == Some(last))
    }

    /// Verifies the frames, except those of the `earlier` commits if the log continues them.
    fn commits(&self, earlier: Commits) -> io::Result<Commits> {
        let none = || Commits { round: self.header_checksum, ..Commits::default() };
        let mut commits = if self.continues(&earlier) { earlier } else { none() };
        let sums = commits.last.map_or(self.header_checksum.sums, |(_, [.., first, second])| [first, second]);
        let (mut checksum, mut frame) = (Checksum { sums, ..self.header_checksum }, vec![0; self.frame_bytes()]);
        loop {
            let offset = self.offset_of(commits.pages.len());
            if !read(self.file, &mut frame, offset)? {
                break;
            }
            let header @ [number, pages, salt @ .., first, second] = numbers::<6>(&frame);
            checksum.add(frame.get(..FRAME_SUMMED_BYTES).unwrap_or_default());
            checksum.add(content(&frame));
            if number == 0 || salt != self.salt || checksum.sums != [first, second] {
                break;
            }
            commits.pages.push(number);
            if pages > 0 {
                commits.ends.push(commits.pages.len());
                commits.last = Some((offset, header));
            }
        }
        commits.pages.truncate(commits.ends.last().copied().unwrap_or(0));
        Ok(commits)
    }
}

/// Applies all committed frames to `database`, and gives it the size of the last commit. `known` has the commits of the
/// previous call, and gets those of this one.
pub(super) fn apply(database: &mut Folded, log: &dyn Sidecar, known: &mut Commits) -> io::Result<()> {
    let Some(log) = Log::open(log)? else { return Ok(()) };
    *known = log.commits(std::mem::take(known))?;
    let Some((_, [_, count, ..])) = known.last else { return Ok(()) };
    let mut pages = Pages::resize(database, log.page_bytes, count, log.offset_of(known.pages.len()))?;
    for (earlier, number) in known.pages.iter().enumerate() {
        pages.replace(*number, DatabaseFile::Log, log.offset_of(earlier) + FRAME_HEADER_BYTES as u64);
    }
    Ok(())
}

fn content(frame: &[u8]) -> &[u8] {
    frame.get(FRAME_HEADER_BYTES..).unwrap_or_default()
}
