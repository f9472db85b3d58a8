//! Rolls a rollback journal back.
//!
//! A journal consists of sections. Each section starts at a sector boundary, and its header takes a whole sector.
//!
//! ```text
//! header: magic (8) | records (4) | nonce (4) | original pages (4) | sector size (4) | page size (4)
//! record: page number (4) | original content | checksum (4)
//! ```
//!
//! SQLite completes a record before it overwrites the page. The first invalid record therefore ends the rollback.

use std::io;
use std::ops::RangeInclusive;

use cairn_client_files::sqlite::{JOURNAL_MAGIC, PENDING_BYTE};

use super::{DatabaseFile, Folded, Pages, Sidecar, is_page_size, numbers, read};

const HEADER_BYTES: usize = 28;
/// Size of a page number, and of a checksum.
const NUMBER_BYTES: usize = 4;
/// Range of sector sizes, in bytes. A sector size is a power of two.
const SECTOR_BYTES: RangeInclusive<u32> = 32..=1 << 16;
/// Distance between the bytes of a page that its checksum covers.
const CHECKSUM_STRIDE_BYTES: usize = 200;

/// The header of a section. The three sizes count only in the first section.
struct Header {
    /// Number of records. With `synchronous=OFF` it is `u32::MAX`, and the records extend to the end of the file.
    records: u32,
    nonce: u32,
    original_pages: u32,
    sector_bytes: u32,
    page_bytes: u32,
}

impl Header {
    fn read(journal: &dyn Sidecar, offset: u64) -> io::Result<Option<Self>> {
        let mut bytes = [0; HEADER_BYTES];
        let is_complete = read(journal, &mut bytes, offset)?;
        let fields = bytes.strip_prefix(&JOURNAL_MAGIC).filter(|_| is_complete).map(numbers);
        Ok(fields.map(|[records, nonce, original_pages, sector_bytes, page_bytes]| Self {
            records,
            nonce,
            original_pages,
            sector_bytes,
            page_bytes,
        }))
    }

    fn has_valid_sizes(&self) -> bool {
        is_page_size(self.page_bytes)
            && self.sector_bytes.is_power_of_two()
            && SECTOR_BYTES.contains(&self.sector_bytes)
    }
}

/// Restores the original size and pages of `database`. Does nothing unless the journal is hot.
pub(super) fn roll_back(database: &mut Folded, journal: &dyn Sidecar) -> io::Result<()> {
    let journal_bytes = journal.size();
    let is_hot = |first: &Header| first.has_valid_sizes() && journal_bytes >= first.sector_bytes.into();
    let Some(first) = Header::read(journal, 0)?.filter(is_hot) else { return Ok(()) };
    let mut pages = Pages::resize(database, first.page_bytes, first.original_pages, journal_bytes)?;
    let sector_bytes = u64::from(first.sector_bytes);
    let mut record = vec![0; NUMBER_BYTES + first.page_bytes as usize + NUMBER_BYTES];
    let mut offset = 0;
    while offset < journal_bytes {
        let Some(header) = Header::read(journal, offset)? else { break };
        offset += sector_bytes;
        for _ in 0..header.records {
            if !read(journal, &mut record, offset)? || !restore(&mut pages, &record, offset, header.nonce) {
                return Ok(());
            }
            offset += record.len() as u64;
        }
        offset = offset.next_multiple_of(sector_bytes);
    }
    Ok(())
}

/// Restores the page of the record at `offset`. Returns false if the record ends the journal.
fn restore(pages: &mut Pages<'_>, record: &[u8], offset: u64, nonce: u32) -> bool {
    let Some((number, rest)) = record.split_first_chunk() else { return false };
    let Some((page, sum)) = rest.split_last_chunk() else { return false };
    let number = u32::from_be_bytes(*number);
    // The number of the page with the lock bytes introduces the name of a super-journal.
    if number == 0 || number == PENDING_BYTE / pages.page_bytes + 1 {
        return false;
    }
    if pages.contains(number) && checksum(page, nonce) != u32::from_be_bytes(*sum) {
        return false;
    }
    pages.replace(number, DatabaseFile::Journal, offset + NUMBER_BYTES as u64);
    true
}

fn checksum(page: &[u8], nonce: u32) -> u32 {
    let sampled = page.rchunks_exact(CHECKSUM_STRIDE_BYTES).filter_map(<[u8]>::first);
    sampled.fold(nonce, |sum, byte| sum.wrapping_add((*byte).into()))
}
