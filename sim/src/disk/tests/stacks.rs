//! A patch and a compaction are interrupted at each step, and run out of space at each length.

use cairn_store::patch::{Edit, Patch};

use super::*;

const SIZE: u64 = 3 * PAGE_BYTES as u64;

/// Returns the content of the copy with this number.
fn version(number: u128) -> Vec<u8> {
    let mut bytes = vec![7; 3 * PAGE_BYTES];
    bytes[1] = number as u8;
    bytes
}

/// Stores a copy as a patch of the one before it.
fn patch(disk: &Disk, number: u128) -> io::Result<()> {
    let (patch, unused) = (Patch::checked(SIZE, vec![Edit::data(1..2)]).unwrap(), StackId(copy(number).0));
    let mut writer = disk.patch(copy(number - 1), patch, unused, 0)?.ok_or(ErrorKind::NotFound)?;
    writer.append(&[number as u8])?;
    disk.publish_patched(writer.finish()?, &toc(copy(number), &version(number)))
}

/// Patches copy 1 twice, moves copy 3 to a new base, and removes the old stack.
fn patch_and_compact(disk: &MemDisk) -> io::Result<()> {
    patch(disk, 2)?;
    patch(disk, 3)?;
    let mut base = disk.create_copy(copy(9), SIZE, Allocation::full())?;
    base.append(&version(3))?;
    base.sync()?;
    let (table, unchanged) = (toc(copy(9), &version(3)).table, Patch::checked(SIZE, Vec::new()).unwrap());
    let writer = disk.patch_written(copy(9), table, unchanged, StackId(copy(9).0))?;
    disk.move_patched(copy(3), &mut writer.finish()?)?;
    disk.unlink_all(&[copy(1), copy(2)])
}

/// Starts a node, and asserts that its copies are intact, and that the newest takes a patch unless it is plain.
fn assert_recovers(disk: &MemDisk, is_done: bool) {
    let booted = disk.boot();
    let found: BTreeSet<CopyId> = scanned(&booted).unwrap().iter().map(|toc| toc.copy).collect();
    let newest = (1..=3).rfind(|number| found.contains(&copy(*number))).expect("all copies are lost");
    assert!(!is_done || found == [copy(3)].into());
    assert_eq!(disk.unnamed_stacks().unwrap(), []);
    if disk.position(copy(newest)).is_some() {
        patch(&booted, newest + 1).unwrap();
    }
    for number in (1..=4).filter(|number| disk.holds(copy(*number))) {
        assert!(disk.content(copy(number)).unwrap() == version(number), "copy {number}");
    }
}

#[test]
fn interrupted_patch_or_compaction_loses_no_copy() {
    at_every_step(|disk| put(disk, copy(1), &version(1)).unwrap(), patch_and_compact, assert_recovers);
}

#[test]
fn full_disk_during_a_patch_or_compaction_loses_no_copy() {
    for free in (0..).step_by(100) {
        let disk = MemDisk::new("n1", CAPACITY);
        put(&disk, copy(1), &version(1)).unwrap();
        disk.set_capacity(CAPACITY - disk.space().unwrap().free + free);
        let result = patch_and_compact(&disk).map_err(|error| error.kind());
        assert!(matches!(result, Ok(()) | Err(ErrorKind::StorageFull)), "{result:?} with {free} free bytes");
        disk.set_capacity(CAPACITY);
        assert_recovers(&disk, result.is_ok());
        if result.is_ok() {
            break;
        }
    }
}
