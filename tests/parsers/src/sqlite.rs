//! Fuzz target for the rollback journal and the write-ahead log of an SQLite database.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};

use cairn_client_cut::fold::{LogPosition, fold};
use cairn_client_files::sqlite::{JOURNAL_MAGIC, LOG_MAGIC_BIG_ENDIAN, LOG_MAGIC_LITTLE_ENDIAN};

use crate::{named, scratch};

/// Page size and sector size of the seeds, in bytes.
const PAGE_BYTES: usize = 512;
const DATABASE_BYTES: usize = 3 * PAGE_BYTES;
/// Bytes by which the result may exceed the input: one page of the largest size.
const GROWTH_BYTES_MAX: usize = 1 << 16;
const LOG_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;

/// Folds `bytes` into a database as its journal and as its log, both unchanged and with corrected log checksums.
pub fn run(bytes: &[u8]) {
    check(bytes);
    if let Some(log) = with_checksums(bytes) {
        check(&log);
        follow(&log);
    }
}

fn check(bytes: &[u8]) {
    let dir = scratch();
    let [database, sidecar] = [&[1; DATABASE_BYTES], bytes].map(|content| {
        let mut file = tempfile::tempfile_in(&dir).expect("a temporary file");
        file.write_all(content).expect("the file is writable");
        file
    });
    let length = |file: &File| file.metadata().expect("the file is open").len();
    if let Err(error) = fold(&database, Some(&sidecar), Some(&sidecar)) {
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    }
    assert!(length(&database) <= (DATABASE_BYTES + bytes.len() + GROWTH_BYTES_MAX) as u64);
    assert!(length(&database).is_multiple_of(PAGE_BYTES as u64));
}

/// Follows a log while it grows from three quarters of its length, as an agent does. No page of its round may be missed.
fn follow(log: &[u8]) {
    let dir = scratch();
    let path = dir.path().join("state");
    let mut database = File::create_new(&path).expect("a new file");
    database.write_all(b"SQLite format 3\0").expect("the file is writable");
    // The log of a small database is not followed.
    database.set_len(16 * log.len() as u64).expect("the file is writable");
    let read = |length: usize, earlier| {
        fs::write(dir.path().join("state-wal"), &log[..length]).expect("the file is writable");
        LogPosition::read(&path, &database, earlier)
    };
    let Some((earlier, _)) = read(log.len() - log.len() / 4, None) else { return };
    let (_, written) = read(log.len(), Some(&earlier)).expect("a log stays readable while it grows");
    let Some(written) = written else { return };
    let number = |bytes: &[u8]| u64::from(u32::from_be_bytes(*bytes.first_chunk().expect("a header has four bytes")));
    let (page_bytes, salt) = (number(&log[8..]), &log[16..24]);
    let frames = log[LOG_HEADER_BYTES..].chunks_exact(FRAME_HEADER_BYTES + page_bytes as usize);
    for page in frames.take_while(|frame| frame[8..16] == *salt).map(number).filter(|page| *page > 0) {
        assert_eq!(written.gaps(&((page - 1) * page_bytes..page * page_bytes)).next(), None, "page {page}");
    }
}

/// Returns a log with correct checksums, or `None` if `bytes` does not begin like a log.
fn with_checksums(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut log = bytes.to_vec();
    let (header, frames) = log.split_at_mut_checked(LOG_HEADER_BYTES)?;
    let decode = match *header.first_chunk()? {
        LOG_MAGIC_LITTLE_ENDIAN => u32::from_le_bytes,
        LOG_MAGIC_BIG_ENDIAN => u32::from_be_bytes,
        _ => return None,
    };
    let mut sums = [0_u32; 2];
    let mut sum = |bytes: &[u8]| {
        for (at, word) in bytes.as_chunks().0.iter().enumerate() {
            sums[at % 2] = sums[0].wrapping_add(sums[1]).wrapping_add(decode(*word));
        }
        encode(&sums)
    };
    let checksum = sum(&header[..24]);
    header[24..].copy_from_slice(&checksum);
    let page_bytes = u32::from_be_bytes(*header[8..].first_chunk()?) as usize;
    for frame in frames.chunks_exact_mut(FRAME_HEADER_BYTES + page_bytes) {
        let checksum = sum(&[&frame[..8], &frame[FRAME_HEADER_BYTES..]].concat());
        frame[16..FRAME_HEADER_BYTES].copy_from_slice(&checksum);
    }
    Some(log)
}

fn encode(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// Returns a section of a journal, with one page of zeros. Its checksum equals the nonce.
fn section(records: u32, number: u32) -> Vec<u8> {
    let mut section = [&JOURNAL_MAGIC[..], &encode(&[records, 7, 2, 512, 512])].concat();
    section.resize(PAGE_BYTES, 0);
    section.extend([encode(&[number]), vec![0; PAGE_BYTES], encode(&[7])].concat());
    section.resize(3 * PAGE_BYTES, 0);
    section
}

/// Returns a log with a commit of two frames, and an uncommitted frame.
fn log(magic: [u8; 4]) -> Vec<u8> {
    let mut log = [&magic[..], &encode(&[3_007_000, 512, 0, 11, 12, 0, 0])].concat();
    for (number, pages) in [(1, 0), (4, 4), (2, 0)] {
        log.extend([encode(&[number, pages, 11, 12, 0, 0]), vec![2; PAGE_BYTES]].concat());
    }
    with_checksums(&log).expect("the log has a header")
}

/// Returns journals with and without record counts, and a log in each byte order.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    named([
        ("journal-sections", [section(1, 1), section(1, 2)].concat()),
        ("journal-unsynced", section(u32::MAX, 2)),
        ("log-little-endian", log(LOG_MAGIC_LITTLE_ENDIAN)),
        ("log-big-endian", log(LOG_MAGIC_BIG_ENDIAN)),
    ])
}
