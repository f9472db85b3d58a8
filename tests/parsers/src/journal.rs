//! Fuzz target for a part of the journal of small copies.

use cairn_store::disk::{Holes, SMALL_BYTES_MAX, SmallCopy};

use crate::toc::toc_of;
use crate::{crc, named};

/// Parses `bytes` as a part, both unchanged and with a corrected checksum.
pub fn run(bytes: &[u8]) {
    read(bytes);
    read(&crc::records(bytes));
}

fn read(mut part: &[u8]) {
    while let Some(entry) = SmallCopy::read(&mut part).expect("memory is readable") {
        let size = entry.bytes.len() as u64;
        assert!(size <= SMALL_BYTES_MAX && size == entry.toc.table.size());
        assert!(!entry.is_intact() || entry.toc.table.verify(0, &entry.bytes).is_ok());
        assert_eq!(SmallCopy::read(&mut encode(&entry).as_slice()).expect("memory is readable"), Some(entry));
    }
}

fn encode(entry: &SmallCopy) -> Vec<u8> {
    [entry.record().expect("an entry encodes"), entry.bytes.clone()].concat()
}

fn entry(bytes: &[u8], holes: Holes) -> Vec<u8> {
    encode(&SmallCopy { toc: toc_of(bytes), holes, bytes: bytes.to_vec() })
}

/// Returns a part with an empty copy, and one with a plain copy and a copy with holes.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let holes = Holes::checked(5, vec![0..1, 2..4]).unwrap();
    let two = [entry(b"state", Holes::default()), entry(b"\0a\0\0b", holes)];
    named([("empty", entry(b"", Holes::default())), ("two", two.concat())])
}
