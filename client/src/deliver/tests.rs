//! Tests of streaming a copy that changes while it is read.

use std::os::unix::fs::FileExt;

use uuid::Uuid;

use super::*;
use crate::request;

/// A sink that corrupts the last byte of the copy when it receives the first block.
struct Spoiler {
    copy: File,
    last: u64,
    got: Vec<u8>,
}

impl Write for Spoiler {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.copy.write_all_at(b"x", self.last)?;
        self.got.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn block_that_changes_after_verification_is_not_streamed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("copy");
    let bytes = vec![7; 2 * BLOCK_BYTES + 5];
    fs::write(&path, &bytes).unwrap();
    let size = bytes.len() as u64;
    let digest = cairn_store::digest::Digest::of(&bytes);
    let copy = cairn_store::id::CopyId(Uuid::now_v7());
    let delivery = Delivery {
        name: "jobs/one".parse().unwrap(),
        version: Version(1),
        kind: Kind::File,
        wanted: Wanted { request: request::new_id(), copy, size, digest },
        range: Range::all(size),
        ranged: false,
        path: path.clone(),
        data: String::new(),
        incarnation: Incarnation(Uuid::now_v7()),
        stale: false,
        output: Output::stream(io::sink()),
        replaced: Replaced::default(),
        observer: None,
    };
    let (source, stop) = (File::open(&path).unwrap(), AtomicBool::new(false));
    let mut whole = Vec::new();
    assert!(delivery.stream(&source, &mut whole, &stop).is_ok());
    assert!(whole == bytes);

    let copy = File::options().write(true).open(&path).unwrap();
    let mut sink = Spoiler { copy, last: size - 1, got: Vec::new() };
    let result = delivery.stream(&source, &mut sink, &stop).map_err(Undelivered::into_fault);
    assert_eq!(result.unwrap_err().code(), "corrupt");
    assert!(sink.got == bytes[..2 * BLOCK_BYTES]);
}
