//! Fuzz target for a stack's file of patches and its tail, and for the file in which a client hands over a patch.

use std::fs::{self};
use std::sync::Arc;

use cairn_store::digest::Digest;
use cairn_store::disk::{Allocation, Disk, PatchedCopy, ReadAt, Tail, Toc, patch_file_header, read_patch_file};
use cairn_store::id::{CopyId, Incarnation, StackId};
use cairn_store::patch::{Edit, PAGE_BYTES, Patch};
use uuid::Uuid;

use crate::toc::toc_of;
use crate::{crc, named, scratch};

/// The base of every stack.
const BASE: [u8; 3 * PAGE_BYTES] = [7; 3 * PAGE_BYTES];
/// Number of input bytes that stand for one page, so that a short input has several records.
const INPUT_PAGE_BYTES: usize = 128;
/// Size up to which a version is read, in bytes.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The same for the end of a page, which may have a note.
const INPUT_NOTE_BYTES: usize = 512;

/// Parses `bytes` as each kind of file, unchanged and with corrected checksums.
pub fn run(bytes: &[u8]) {
    for correct in [<[u8]>::to_vec, crc::records] {
        read_handed_over(correct(bytes));
        let (tail, notes) = bytes.split_at(bytes.len().min(INPUT_PAGE_BYTES));
        let page = |note| [vec![0; PAGE_BYTES - INPUT_NOTE_BYTES], correct(note)].concat();
        read_notes(&correct(tail), notes.chunks(INPUT_NOTE_BYTES).flat_map(page).collect());
        let pad = |page| [correct(page), vec![0; PAGE_BYTES - page.len()]].concat();
        read_patches(bytes.chunks(INPUT_PAGE_BYTES).flat_map(pad).collect());
    }
}

fn read_handed_over(file: Vec<u8>) {
    let Ok((patch, data_at)) = read_patch_file(&file) else { return };
    assert_eq!(Patch::checked(patch.size(), patch.edits().to_vec()).as_ref(), Ok(&patch));
    assert_eq!(data_at + patch.data_bytes(), file.size());
}

fn read_notes(tail: &[u8], patches: Vec<u8>) {
    let Ok(tail) = Tail::decode(tail) else { return };
    for info in tail.copies(StackId(Uuid::nil()), &patches).expect("memory is readable") {
        assert!(info.position.is_some_and(|at| (at.record as usize) < patches.len() / PAGE_BYTES));
    }
}

/// Reads the version whose record is in the last page.
fn read_patches(file: Vec<u8>) {
    let last = (file.len() / PAGE_BYTES).saturating_sub(1) as u32;
    let Ok(copy) = PatchedCopy::read(Arc::new(BASE.to_vec()), Arc::new(file), last) else { return };
    if copy.size() > READ_BYTES_MAX {
        return;
    }
    let mut bytes = vec![1; copy.size() as usize];
    if copy.read_exact_at(&mut bytes, 0).is_ok() {
        for hole in copy.holes().ranges() {
            assert!(bytes[hole.start as usize..hole.end as usize].iter().all(|byte| *byte == 0), "a hole has data");
        }
    }
    if let Ok(Some(patch)) = copy.changes_since(Digest::of(&BASE), 2) {
        assert_eq!(Patch::checked(copy.size(), patch.edits().to_vec()).as_ref(), Ok(&patch));
    }
}

/// Returns a patch as a client hands it over, and a stack to which it was appended. The corpus also has a tail of 0.3.0.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let patch = Patch::checked(5 * PAGE_BYTES as u64, vec![Edit::data(1..4), Edit::hole(4096..8192)]).unwrap();
    let (dir, toc, stack) = (scratch(), toc_of(&BASE), StackId(Uuid::nil()));
    let disk = Disk::create(dir.path(), Incarnation(Uuid::nil())).unwrap();
    let written = CopyId(Uuid::max());
    let mut base = disk.create_copy(written, toc.table.size(), Allocation::full()).unwrap();
    base.append(&BASE).and_then(|()| base.sync()).unwrap();
    let mut writer = disk.patch_written(written, toc.table, patch.clone(), stack).unwrap();
    let version = writer.append(b"new").and_then(|()| writer.finish()).unwrap();
    let table = version.content().table().clone();
    disk.publish_patched(version, &Toc { digest: table.digest(), table, ..toc }).unwrap();
    let patches = fs::read(disk.patches(stack)).unwrap();
    let patches = patches.chunks(PAGE_BYTES).flat_map(|page| &page[..INPUT_PAGE_BYTES]).copied().collect();
    named([("handed-over", [patch_file_header(&patch).unwrap(), b"new".to_vec()].concat()), ("appended", patches)])
}
