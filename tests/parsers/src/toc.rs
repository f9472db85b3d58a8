//! Fuzz target for a copy's block table file (`.toc`).

use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, TableBuilder};
use cairn_store::disk::{CopyInfo, PATCHED_TOC_KIND, TOC_KIND, Toc};
use cairn_store::id::{ClusterId, CopyId, NodeId, SegmentId};
use cairn_store::record;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::LogTime;
use uuid::Uuid;

use crate::{crc, named};

/// Parses `bytes` as a `.toc` file, both unchanged and with a corrected checksum. Also treats `bytes` as a copy and
/// checks the `.toc` that is built for it.
pub fn run(bytes: &[u8]) {
    read(bytes);
    read(&crc::records(bytes));
    let toc = toc_of(bytes);
    let good = record::encode(TOC_KIND, &toc).unwrap();
    assert_eq!(record::decode(TOC_KIND, &good), Ok((toc, &[][..])));
    if let Some((at, flip)) = bytes.split_first()
        && let Some(flip) = flip.first().filter(|flip| **flip != 0)
    {
        let mut bad = good;
        let at = usize::from(*at) % bad.len();
        bad[at] ^= flip;
        assert!(record::decode::<Toc>(TOC_KIND, &bad).is_err(), "a changed byte was not detected");
    }
}

fn read(bytes: &[u8]) {
    // Decode it for the copy id that it contains, or for the nil id if it is invalid.
    let claimed = record::decode::<Toc>(TOC_KIND, bytes).ok().map(|(toc, _)| toc.copy);
    let patched = || record::decode::<CopyInfo>(PATCHED_TOC_KIND, bytes).ok().map(|(info, _)| info.copy);
    let copy = claimed.or_else(patched).unwrap_or(CopyId(Uuid::nil()));
    let read = CopyInfo::decode(bytes, copy);
    assert!(
        CopyInfo::decode(bytes, CopyId(Uuid::from_u128(!copy.0.as_u128()))).is_err(),
        "the file was accepted for another copy"
    );
    let Ok((info, table)) = read else { return };
    assert_eq!(info.copy, copy, "the file describes another copy");
    assert_ne!(info.position.is_some(), table.is_some(), "a copy is either plain or patched");
    let Some(toc) = table.map(|table| info.with_table(table)) else { return };
    assert_eq!(toc.table.digest(), toc.digest, "the block table does not match the digest");
    let table = BlockTable::checked(toc.table.size(), toc.table.as_bytes(), toc.digest);
    assert_eq!(table.as_ref(), Ok(&toc.table));
    let written = record::encode(TOC_KIND, &toc).unwrap();
    assert_eq!(record::decode(TOC_KIND, &written), Ok((toc, &[][..])));
}

pub(crate) fn toc_of(bytes: &[u8]) -> Toc {
    let mut builder = TableBuilder::new(bytes.len() as u64);
    bytes.chunks(BLOCK_BYTES).for_each(|block| builder.push(block));
    let table = builder.finish().unwrap();
    Toc {
        cluster: ClusterId(Uuid::from_u128(1)),
        node: NodeId(2),
        copy: CopyId(Uuid::from_u128(3)),
        segment: SegmentId(Uuid::from_u128(4)),
        name: "app/state".parse().unwrap(),
        version: Version(5),
        epoch: Epoch(6),
        digest: Digest::of(bytes),
        table,
        until: LogTime(3_600_000),
    }
}

/// Returns the files for an empty copy, one block and three blocks, and a file in a newer format.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let of = |bytes: &[u8]| record::encode(TOC_KIND, &toc_of(bytes)).unwrap();
    let newer = record::Kind { version: 9, ..TOC_KIND };
    named([
        ("empty", of(b"")),
        ("one-block", of(b"some bytes")),
        ("three-blocks", of(&vec![7; 2 * BLOCK_BYTES + 1])),
        ("newer", record::encode(newer, &7_u8).unwrap()),
    ])
}
