use std::path::PathBuf;

use cairn_store::digest::Digest;
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::LogTime;
use tempfile::TempDir;
use uuid::Uuid;

use super::*;

const HELD_V1: &[u8] = include_bytes!("../../../../fixtures/held-v1.bin");

fn held(number: u128) -> Held {
    Held {
        copy: CopyId(Uuid::from_u128(number)),
        segment: SegmentId(Uuid::from_u128(77)),
        version: Version(3),
        epoch: Epoch(2),
        size: 1_000_000,
        digest: Digest::of(b"bytes"),
        until: LogTime(123_456),
    }
}

fn all(numbers: impl Iterator<Item = u128>) -> Vec<Held> {
    numbers.map(held).collect()
}

fn folder() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalogue");
    (dir, path)
}

fn create(path: &Path) -> SledCatalogue {
    SledCatalogue::create(path).unwrap()
}

#[test]
fn only_the_scrub_position_survives_a_restart() {
    let (_dir, path) = folder();
    let catalogue = create(&path);
    catalogue.replace(&all(1..4)).unwrap();
    assert_eq!(catalogue.scrubbed().unwrap(), None);
    // A longer record first, whose end stays in the file.
    catalogue.set_scrubbed(Some(&Held { size: u64::MAX, ..held(1) })).unwrap();
    catalogue.set_scrubbed(Some(&held(2))).unwrap();
    drop(catalogue);
    drop(create(&path));

    let catalogue = create(&path);
    assert_eq!((catalogue.scrubbed().unwrap(), catalogue.page(None, 10).unwrap()), (Some(held(2)), vec![]));
    catalogue.replace(&all(1..4)).unwrap();
    // The scrub can resume after a copy that has been removed.
    catalogue.remove(&held(2)).unwrap();
    let after = catalogue.scrubbed().unwrap();
    assert_eq!(catalogue.page(after.as_ref(), 10).unwrap(), [held(3)]);
    catalogue.set_scrubbed(None).unwrap();
    assert_eq!((catalogue.scrubbed().unwrap(), catalogue.page(None, 10).unwrap()), (None, all([1, 3].into_iter())));
    drop(catalogue);
    assert_eq!(create(&path).scrubbed().unwrap(), None);
}

#[test]
fn inserts_and_removals_show_in_find_and_page() {
    let (_dir, path) = folder();
    let catalogue = create(&path);
    assert_eq!(catalogue.find(held(1).segment, held(1).version).unwrap(), []);
    for held in all([3, 1, 2].into_iter()) {
        catalogue.insert(held).unwrap();
    }
    let changed = Held { size: 5, ..held(2) };
    catalogue.insert(changed).unwrap();
    let other = Held { version: Version(4), ..held(4) };
    catalogue.insert(other).unwrap();
    assert_eq!(catalogue.find(held(2).segment, Version(3)).unwrap(), [held(1), changed, held(3)]);
    assert_eq!(catalogue.find(held(2).segment, Version(4)).unwrap(), [other]);
    catalogue.remove(&other).unwrap();
    assert_eq!(catalogue.page(None, 10).unwrap(), [held(1), changed, held(3)]);
    catalogue.remove(&held(2)).unwrap();
    catalogue.remove(&held(9)).unwrap();
    assert_eq!(catalogue.page(None, 10).unwrap(), [held(1), held(3)]);
}

#[test]
fn each_page_continues_after_the_previous_one() {
    let (_dir, path) = folder();
    let catalogue = create(&path);
    catalogue.replace(&all(0..25)).unwrap();
    let mut seen = Vec::new();
    loop {
        let page = catalogue.page(seen.last(), 10).unwrap();
        if page.is_empty() {
            break;
        }
        seen.extend(page);
    }
    assert_eq!(seen, all(0..25));
}

#[test]
fn replace_leaves_exactly_the_given_entries() {
    let (_dir, path) = folder();
    let catalogue = create(&path);
    for range in [0..350, 100..950, 949..951, 0..0] {
        catalogue.replace(&all(range.clone())).unwrap();
        assert_eq!(catalogue.page(None, usize::MAX).unwrap(), all(range));
    }
}

#[test]
fn damaged_files_of_the_previous_catalogue_are_ignored() {
    let (_dir, path) = folder();
    drop(create(&path));
    for name in ["db", "conf", "snap.00000000000000FF.generating", "blobs/1", SCRUBBED] {
        fs::write(path.join(name), [0x5a; 1000]).unwrap();
    }
    let catalogue = create(&path);
    catalogue.replace(&all(0..5)).unwrap();
    assert_eq!((catalogue.scrubbed().unwrap(), catalogue.page(None, 10).unwrap()), (None, all(0..5)));
}

/// With its marker, release 0.1.0 would trust the new database after a downgrade.
#[test]
fn marker_of_the_first_release_is_removed() {
    let (_dir, path) = folder();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    fs::create_dir(&path).unwrap();
    for fixture in ["marker-closed-v1.bin", "marker-open-v1.bin"] {
        fs::copy(fixtures.join(fixture), path.join("marker")).unwrap();
        create(&path).flush().unwrap();
        assert!(!path.join("marker").exists(), "{fixture}");
    }
}

#[test]
fn an_entry_that_does_not_decode_is_an_error_until_it_is_replaced() {
    let (_dir, path) = folder();
    let catalogue = create(&path);
    let newer = record::encode(Kind { version: 2, ..HELD_KIND }, &held(1)).unwrap();
    for bad in [b"garbage".to_vec(), newer] {
        let held = held(1);
        catalogue.db.insert(key(&held), bad).unwrap();
        let found = catalogue.find(held.segment, held.version);
        assert_eq!(found.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(catalogue.page(None, 10).unwrap_err().kind(), io::ErrorKind::InvalidData);
        catalogue.replace(&all(1..3)).unwrap();
        assert_eq!(catalogue.page(None, 10).unwrap(), all(1..3));
    }
}

#[test]
fn the_encoding_is_frozen() {
    assert_eq!(encode(&held(1)).unwrap(), HELD_V1, "the on-disk format changed: add a new version");
    assert_eq!(decode(HELD_V1).unwrap(), held(1));
    let number = |last| [[0; 15].as_slice(), &[last]].concat();
    assert_eq!(key(&held(1)).as_slice(), [number(77), vec![0, 0, 0, 0, 0, 0, 0, 3], number(1)].concat());
}
