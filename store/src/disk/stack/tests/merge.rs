//! Merging patches into a base.

use std::os::unix::fs::MetadataExt;

use super::*;

const WRITTEN: u128 = 99;

fn merge(disk: &Disk, number: u128) -> Result<(), ErrorKind> {
    disk.merge_patches(copy(number), copy(WRITTEN), 0).map(drop).map_err(|error| error.kind())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn merged_base_is_the_version_and_its_descendants_stay_intact(
        first in offset(),
        steps in prop::collection::vec(step(), 1..5),
        merged: prop::sample::Index,
    ) {
        let (_dir, disk) = disk();
        let versions = derive_all(&disk, first, steps);
        let merged = merged.index(versions.len());
        (0..merged).for_each(|older| disk.unlink(copy(older as u128)).unwrap());

        merge(&disk, merged as u128).unwrap();

        prop_assert!(fs::read(disk.seg(copy(WRITTEN))).unwrap() == versions[merged]);
        let disk = restart(&disk);
        for (number, bytes) in (0..).zip(&versions).skip(merged) {
            prop_assert_eq!(digest_of(&disk, number), Digest::of(bytes));
        }
    }
}

#[test]
fn base_stays_while_an_older_copy_is_published_or_open() {
    let (_dir, disk) = disk();
    let old = noise(0, 3 * BLOCK);
    put(&disk, copy(1), &old);
    let plain = disk.open_copy(copy(1)).unwrap().content;
    derive(&disk, (1, 2), &mut old.clone(), &one_page_at(0)).unwrap();
    assert_eq!(merge(&disk, 2), Err(ErrorKind::ResourceBusy));
    let patched = disk.open_copy(copy(1)).unwrap().content;
    disk.unlink(copy(1)).unwrap();

    for reader in [patched, plain] {
        assert_eq!(merge(&disk, 2), Err(ErrorKind::ResourceBusy));
        assert!(bytes_of(reader.as_ref()) == old);
    }
    assert_eq!(merge(&disk, 2), Ok(()));
}

#[test]
fn base_stays_while_another_branch_or_another_name_needs_it() {
    let (dir, disk) = disk();
    two_copies(&disk);
    derive(&disk, (1, 3), &mut noise(0, 3 * BLOCK), &one_page_at(BLOCK)).unwrap();
    disk.unlink(copy(1)).unwrap();
    assert_eq!(merge(&disk, 2), Err(ErrorKind::ResourceBusy));
    disk.unlink(copy(3)).unwrap();

    let link = dir.path().join("link");
    fs::hard_link(disk.base(stack(2)), &link).unwrap();
    assert_eq!(merge(&disk, 2), Err(ErrorKind::ResourceBusy));
    fs::remove_file(link).unwrap();
    assert_eq!(merge(&disk, 2), Ok(()));
}

#[test]
fn merge_frees_the_space_of_holes() {
    let (_dir, disk) = disk();
    let mut bytes = noise(0, 3 * BLOCK);
    put(&disk, copy(1), &bytes);
    derive(&disk, (1, 2), &mut bytes, &Patch::checked(3 * BLOCK, vec![Edit::hole(0..2 * BLOCK)]).unwrap()).unwrap();
    disk.unlink(copy(1)).unwrap();
    merge(&disk, 2).unwrap();
    let allocated = fs::metadata(disk.base(stack(2))).unwrap().blocks() * 512;
    assert!(allocated < 2 * BLOCK, "{allocated}");
}
