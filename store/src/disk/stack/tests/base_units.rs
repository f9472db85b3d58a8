//! The stored checksums of a base's units.

use super::*;

const SIZE: u64 = 16 * BLOCK + 5000;

fn page_at(offset: u64, size: u64) -> Patch {
    Patch::checked(size, vec![Edit::data(offset..offset + PAGE)]).unwrap()
}

/// Returns a restarted disk and the bytes of its copy 2, which has changed the first page of a large base.
fn stack_with_units(disk: &Disk) -> (Disk, Vec<u8>) {
    let mut bytes = noise(0, SIZE);
    put(disk, copy(1), &bytes);
    derive(disk, (1, 2), &mut bytes, &page_at(0, SIZE)).unwrap();
    let mut writer = Some(disk.begin_units(disk.next_without_units().unwrap()).unwrap());
    while let Some(unfinished) = writer {
        writer = disk.continue_units(unfinished).unwrap();
    }
    (restart(disk), bytes)
}

fn overwrite(path: &Path, offset: u64) {
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    File::options().write(true).open(path).unwrap().write_all_at(b"damage", offset).unwrap();
}

#[test]
fn first_patch_of_a_block_reads_and_verifies_only_its_own_units() {
    let (_dir, disk) = disk();
    let (disk, mut bytes) = stack_with_units(&disk);
    // A read of the whole block would find these.
    [BLOCK / 2, 3 * BLOCK / 2, 16 * BLOCK - 9].into_iter().for_each(|offset| overwrite(&disk.base(stack(2)), offset));
    derive(&disk, (2, 3), &mut bytes, &page_at(BLOCK / 4, SIZE)).unwrap();
    derive(&disk, (3, 4), &mut bytes, &page_at(BLOCK, SIZE - 100)).unwrap();
    let damaged = derive(&disk, (4, 5), &mut bytes, &page_at(3 * BLOCK / 2 + PAGE, SIZE - 100));
    assert_eq!(damaged.unwrap_err().kind(), ErrorKind::InvalidData);
}

#[test]
fn damaged_or_short_checksums_only_cost_a_read() {
    let (_dir, disk) = disk();
    let (disk, mut bytes) = stack_with_units(&disk);
    overwrite(&disk.units(stack(2)), 2048 + 100);
    File::options().write(true).open(disk.units(stack(2))).unwrap().set_len(5000).unwrap();
    derive(&disk, (2, 3), &mut bytes, &page_at(BLOCK, SIZE)).unwrap();
    derive(&disk, (3, 4), &mut bytes, &page_at(2 * BLOCK, SIZE)).unwrap();
    assert_eq!(digest_of(&disk, 4), Digest::of(&bytes));
    disk.unlink_all(&[1, 2, 3, 4].map(copy)).unwrap();
    assert_eq!(disk.stacks().unwrap(), []);
}
