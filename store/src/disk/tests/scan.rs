//! Tests of the scan at a start: unfinished files, damaged block tables and the quarantine.

use super::*;

#[test]
fn scan_removes_only_unfinished_files() {
    let (dir, disk) = disk();
    let good = put(&disk, copy(0x01), b"good");
    drop(disk.create_copy(copy(0x02), 9, Allocation::full()).unwrap());
    put(&disk, copy(0x03), b"bytes gone");
    fs::remove_file(disk.seg(copy(0x03))).unwrap();
    let shard = disk.seg(copy(0x01)).parent().unwrap().to_owned();
    let draft = shard.join(format!("{}.7.toc.tmp", copy(0x01)));
    fs::write(&draft, "cut o").unwrap();
    let foreign = [
        shard.join("README"),
        shard.join(format!("{}.bak", copy(0x01))),
        shard.join(format!("{}.seg", copy(0x02))),
        shard.join(format!("{}.seg", copy(0x11).to_string().to_uppercase())),
    ];
    foreign.iter().for_each(|path| fs::write(path, "not ours").unwrap());

    let good = [good];
    assert_eq!(scanned(&disk).unwrap(), good);
    assert!(!draft.exists() && !disk.seg(copy(0x02)).exists() && !toc_path(&disk, copy(0x03)).exists());
    foreign[..3].iter().for_each(|path| assert!(path.exists(), "{path:?}"));
    let before = files(dir.path());
    assert_eq!(scanned(&disk).unwrap(), good);
    assert_eq!(files(dir.path()), before);
}

#[test]
fn a_damaged_toc_goes_into_quarantine_with_its_bytes() {
    let (dir, disk) = disk();
    let whole = put(&disk, copy(0), b"bytes");
    let good = fs::read(toc_path(&disk, copy(0))).unwrap();
    let mut flipped_version = good.clone();
    flipped_version[4] ^= 2;
    let mut flipped_body = good.clone();
    *flipped_body.last_mut().unwrap() ^= 1;
    let trailing = [&good[..], b"x"].concat();
    let wrong_table = Toc { copy: copy(5), digest: crate::digest::Digest::of(b"else"), ..whole.clone() };
    let wrong_table = record::encode(TOC_KIND, &wrong_table).unwrap();
    let cases = [flipped_version, flipped_body, trailing, good[..20].to_vec(), wrong_table, Vec::new(), good];
    for (id, bad) in (1..).zip(&cases) {
        put(&disk, copy(id), b"bytes");
        fs::write(toc_path(&disk, copy(id)), bad).unwrap();
        assert_eq!(kind_of(disk.read_toc(copy(id))), ErrorKind::InvalidData, "case {id}");
    }
    assert_eq!(scanned(&disk).unwrap(), [whole]);
    for (id, bad) in (1..).zip(&cases) {
        assert!(!disk.seg(copy(id)).exists() && !toc_path(&disk, copy(id)).exists());
        let quarantine = dir.path().join("quarantine");
        assert_eq!(&fs::read(quarantine.join(format!("{}.toc", copy(id)))).unwrap(), bad);
        assert_eq!(fs::read(quarantine.join(format!("{}.seg", copy(id)))).unwrap(), b"bytes");
    }
}

#[test]
fn scan_fails_without_changes_if_most_tables_are_damaged() {
    let (dir, disk) = disk();
    for id in 1..=17 {
        put(&disk, copy(id), b"bytes");
        fs::write(toc_path(&disk, copy(id)), "bad").unwrap();
    }
    put(&disk, copy(18), b"good");
    let before = files(dir.path());
    assert!(scanned(&disk).unwrap_err().to_string().starts_with("17 copies have tables that cannot be read"));
    assert_eq!(files(dir.path()), before, "nothing is touched");
    fs::write(toc_path(&disk, copy(17)), "").unwrap();
    disk.quarantine(copy(17)).unwrap();
    assert_eq!(scanned(&disk).unwrap().len(), 1, "16 damaged tables are tolerated");
}

#[test]
fn quarantine_removes_a_toc_without_bytes() {
    let (_dir, disk) = disk();
    put(&disk, copy(1), b"deleted under our feet");
    fs::remove_file(disk.seg(copy(1))).unwrap();
    disk.quarantine(copy(1)).unwrap();
    assert_eq!(disk.quarantined().unwrap(), [].into());
    assert_eq!(kind_of(disk.read_toc(copy(1))), ErrorKind::NotFound);
}

#[test]
fn scan_completes_an_interrupted_quarantine() {
    let (dir, disk) = disk();
    put(&disk, copy(1), b"bad bytes");
    let quarantine = dir.path().join("quarantine");
    fs::rename(toc_path(&disk, copy(1)), quarantine.join(format!("{}.toc", copy(1)))).unwrap();
    assert_eq!(scanned(&disk).unwrap(), []);
    assert_eq!(fs::read(quarantine.join(format!("{}.seg", copy(1)))).unwrap(), b"bad bytes");
    disk.quarantine(copy(1)).unwrap();
    assert_eq!(disk.quarantined().unwrap(), [copy(1)].into());
    disk.forget(copy(1)).unwrap();
    disk.forget(copy(1)).unwrap();
    assert_eq!(disk.quarantined().unwrap(), [].into());
    assert_eq!(fs::read_dir(quarantine).unwrap().count(), 0);
}

#[test]
fn a_toc_of_an_unknown_version_stops_the_scan_before_anything_is_touched() {
    let (dir, disk) = disk();
    put(&disk, copy(0x01), b"good");
    drop(disk.create_copy(copy(0x02), 9, Allocation::full()).unwrap());
    put(&disk, copy(0x03), b"damaged");
    fs::write(toc_path(&disk, copy(0x03)), "damaged").unwrap();
    put(&disk, copy(0xff), b"newer");
    let newer = record::Kind { version: PATCHED_TOC_KIND.version + 1, ..TOC_KIND };
    fs::write(toc_path(&disk, copy(0xff)), record::encode(newer, &("new", 7)).unwrap()).unwrap();

    let before = files(dir.path());
    let error = scanned(&disk).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("newer cairnd"), "{error}");
    assert_eq!(files(dir.path()), before);
}
