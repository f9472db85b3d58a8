use std::fs;
use std::io::Write;
use std::path::Path;

use uuid::Uuid;

use super::*;
use crate::aside::Replaced;

fn names(folder: &Path) -> Vec<String> {
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

#[test]
fn abandoned_parts_are_removed_and_active_parts_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let live = Part::create(&at("live")).unwrap();
    let filling = PartFolder::create(&at("filling")).unwrap();
    // Parts as a killed process leaves them.
    let id = Uuid::now_v7().simple().to_string();
    fs::write(at(&format!(".cairn-{id}.part")), "half").unwrap();
    let id = Uuid::now_v7().simple().to_string();
    fs::create_dir_all(at(&format!(".cairn-{id}.part/inner"))).unwrap();
    fs::write(at(&format!(".cairn-{id}.part/inner/half")), "half").unwrap();
    // Names that are not those of parts.
    let others = [".cairn-x.part", ".cairn-notes", "state.part"];
    others.iter().for_each(|name| fs::write(at(name), "mine").unwrap());

    let new = Part::create(&at("new")).unwrap();
    let mut expected: Vec<String> = others.iter().map(|name| (*name).to_owned()).collect();
    for path in [&live.path, &new.path, &filling.path().to_owned()] {
        expected.push(path.file_name().unwrap().to_str().unwrap().to_owned());
    }
    expected.sort();
    assert_eq!(names(dir.path()), expected);

    live.publish(false).unwrap();
    let folder = filling.open().unwrap();
    filling.publish(&folder, false, &Replaced::default()).unwrap();
    drop(new);
    assert_eq!(names(dir.path()), [".cairn-notes", ".cairn-x.part", "filling", "live", "state.part"]);
}

/// Writes a file and a `-wal` file next to it, which may or may not be a real write-ahead log.
fn with_log(path: &Path, content: &str) {
    fs::write(path, content).unwrap();
    fs::write(database::with_end(path, "-wal"), "mine").unwrap();
}

#[test]
fn a_database_replaces_another_one_with_its_log_and_keeps_other_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let publish = || {
        let replaced = Replaced::default();
        let part = Part::create(&path).unwrap();
        part.file().unwrap().write_all(b"SQLite format 3\0new").unwrap();
        part.publish_version(true, &replaced).unwrap();
        replaced.take()
    };
    with_log(&path, "SQLite format 3\0old");
    assert_eq!((publish(), names(dir.path())), (None, vec!["state".into()]));
    with_log(&path, "a text");
    assert_eq!(publish(), Some(dir.path().join("state.replaced")));
    assert_eq!(names(dir.path()), ["state", "state.replaced", "state.replaced-wal"]);
}

#[test]
fn directory_replaces_a_database_which_is_kept_with_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    with_log(&path, "SQLite format 3\0old");
    let (part, replaced) = (PartFolder::create(&path).unwrap(), Replaced::default());
    let folder = part.open().unwrap();
    part.publish(&folder, true, &replaced).unwrap();
    assert_eq!(replaced.take(), Some(dir.path().join("state.replaced")));
    assert_eq!(names(dir.path()), ["state", "state.replaced", "state.replaced-wal"]);
}
