//! Tests of the old bytes that a patch reads.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use super::*;
use crate::digest::UNITS;

const UNIT: u64 = UNIT_BYTES as u64;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Access {
    Prefetch(Range<u64>),
    Read(Range<u64>),
}

/// A base that records its accesses.
struct Watched {
    base: Arc<dyn ReadAt>,
    accesses: Arc<Mutex<Vec<Access>>>,
}

impl ReadAt for Watched {
    fn size(&self) -> u64 {
        self.base.size()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.accesses.lock().unwrap().push(Access::Read(offset..offset + buffer.len() as u64));
        self.base.read_exact_at(buffer, offset)
    }

    fn unchanged(&self) -> io::Result<bool> {
        self.base.unchanged()
    }

    fn file(&self) -> Option<&File> {
        None
    }

    fn prefetch(&self, bytes: Range<u64>) {
        self.accesses.lock().unwrap().push(Access::Prefetch(bytes));
    }
}

/// Applies `edits` to a version whose units have cached checksums, and returns the accesses to its base.
fn accesses_of(blocks: u64, edits: Vec<Edit>) -> Vec<Access> {
    let (_dir, disk) = disk();
    let patch = |edits| Patch::checked(blocks * BLOCK, edits).unwrap();
    let mut bytes = noise(0, blocks * BLOCK);
    put(&disk, copy(1), &bytes);
    let last_pages = patch((1..=blocks).map(|end| Edit::data(end * BLOCK - PAGE..end * BLOCK)).collect());
    let mut writer = disk.patch(copy(1), last_pages.clone(), stack(2), 0).unwrap().unwrap();
    writer.append(&change(&mut bytes, &last_pages, 1)).unwrap();
    let mut parent = writer.finish().unwrap();

    let accesses = Arc::<Mutex<Vec<Access>>>::default();
    parent.content.base = Arc::new(Watched { base: parent.content.base, accesses: accesses.clone() });
    let patch = patch(edits);
    let mut writer = parent.patch(patch.clone());
    writer.append(&change(&mut bytes, &patch, 2)).unwrap();
    writer.finish().unwrap().check_digest(Digest::of(&bytes)).unwrap();
    accesses.lock().unwrap().clone()
}

#[test]
fn patch_reads_only_the_units_that_keep_old_bytes_and_requests_them_first() {
    let edits =
        [Edit::data(PAGE..2 * UNIT), Edit::data(BLOCK..2 * BLOCK), Edit::hole(2 * BLOCK..2 * BLOCK + UNIT + 1)];
    let kept = [0..UNIT, 2 * BLOCK + UNIT..2 * BLOCK + 2 * UNIT];
    let expected = [kept.clone().map(Access::Prefetch), kept.map(Access::Read)].concat();
    assert_eq!(accesses_of(3, edits.into()), expected);
}

#[test]
fn large_patch_requests_its_old_bytes_in_batches() {
    const BLOCKS: u64 = 20;
    let starts = (0..BLOCKS * BLOCK).step_by(UNIT_BYTES);
    let accesses = accesses_of(BLOCKS, starts.map(|start| Edit::data(start..start + PAGE)).collect());
    let runs = accesses.chunk_by(|one, next| std::mem::discriminant(one) == std::mem::discriminant(next));
    assert!(matches!(accesses[0], Access::Prefetch(_)));
    assert_eq!(runs.map(|run| run.len() / UNITS).collect::<Vec<_>>(), [16, 16, 4, 4]);
}
