use std::fs;
use std::io::Write;
use std::path::Path;

use uuid::Uuid;

use super::*;
use crate::replaced::Replaced;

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
    let live = AtomicFile::create(&at("live")).unwrap();
    let filling = AtomicFolder::create(&at("filling")).unwrap();
    // Parts as a killed process leaves them.
    let id = Uuid::now_v7().simple().to_string();
    fs::write(at(&format!(".cairn-{id}.part")), "half").unwrap();
    let id = Uuid::now_v7().simple().to_string();
    fs::create_dir_all(at(&format!(".cairn-{id}.part/inner"))).unwrap();
    fs::write(at(&format!(".cairn-{id}.part/inner/half")), "half").unwrap();
    fs::write(at(&format!(".cairn-{id}.lock")), "").unwrap();
    // Names that are not those of parts.
    let others = [".cairn-x.part", ".cairn-notes", "state.part"];
    others.iter().for_each(|name| fs::write(at(name), "mine").unwrap());

    let new = AtomicFile::create(&at("new")).unwrap();
    let mut expected: Vec<String> = others.iter().map(|name| (*name).to_owned()).collect();
    for path in [&live.path, &new.path, &filling.path().to_owned(), &filling.path().with_extension("lock")] {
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

#[test]
fn directory_is_kept_while_either_of_its_locks_is_held() {
    let dir = tempfile::tempdir().unwrap();
    let part = temporary::part_path(&dir.path().join("out"));
    fs::create_dir(&part).unwrap();
    // Release 0.1.0 locks only the directory. From another NFS client, only the file's lock is visible.
    for open in [|part: &Path| File::open(part), |part: &Path| File::create(part.with_extension("lock"))] {
        let held = open(&part).unwrap();
        held.lock().unwrap();
        temporary::sweep(dir.path());
        assert!(part.exists());
        held.unlock().unwrap();
    }
    temporary::sweep(dir.path());
    assert_eq!(names(dir.path()), [""; 0]);

    let filling = AtomicFolder::create(&dir.path().join("out")).unwrap();
    let of_release = File::open(filling.path()).unwrap().try_lock();
    assert!(matches!(of_release, Err(fs::TryLockError::WouldBlock)), "the sweep of 0.1.0 would remove it");
}

/// Writes a file and a `-wal` file next to it, which may or may not be a real write-ahead log.
fn with_log(path: &Path, content: &str) {
    fs::write(path, content).unwrap();
    fs::write(sqlite::with_end(path, "-wal"), "mine").unwrap();
}

#[test]
fn a_database_replaces_another_one_with_its_log_and_keeps_other_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let publish = || {
        let replaced = Replaced::default();
        let part = AtomicFile::create(&path).unwrap();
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
    let (part, replaced) = (AtomicFolder::create(&path).unwrap(), Replaced::default());
    let folder = part.open().unwrap();
    part.publish(&folder, true, &replaced).unwrap();
    assert_eq!(replaced.take(), Some(dir.path().join("state.replaced")));
    assert_eq!(names(dir.path()), ["state", "state.replaced", "state.replaced-wal"]);
}

/// Writes a file without a database's header, a log with SQLite's magic bytes, its index, and another program's file.
fn encrypted_with_log(path: &Path) {
    let [journal, log, index] = sqlite::sidecars(path);
    fs::write(path, "encrypted").unwrap();
    fs::write(journal, "mine").unwrap();
    fs::write(log, sqlite::LOG_MAGIC_LITTLE_ENDIAN).unwrap();
    fs::write(index, "").unwrap();
}

fn publish_encrypted(path: &Path) -> Option<PathBuf> {
    let replaced = Replaced::default();
    let part = AtomicFile::create(path).unwrap();
    part.file().unwrap().write_all(b"newer").unwrap();
    part.publish_version(true, &replaced).unwrap();
    assert_eq!(fs::read(path).unwrap(), b"newer");
    replaced.take()
}

#[test]
fn encrypted_version_moves_only_sidecars_with_sqlites_magic() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    encrypted_with_log(&path);
    assert_eq!(publish_encrypted(&path), Some(dir.path().join("state.replaced")));
    let expected = ["state", "state-journal", "state.replaced", "state.replaced-shm", "state.replaced-wal"];
    assert_eq!(names(dir.path()), expected);
    assert_eq!(publish_encrypted(&path), None);
    assert_eq!(names(dir.path()), expected);
}

#[test]
fn encrypted_version_does_not_inherit_a_hot_journal() {
    for (old, left) in [
        (Some("SQLite format 3\0old"), &["state"][..]),
        (Some("encrypted"), &["state", "state.replaced", "state.replaced-journal"]),
        (None, &["state", "state.replaced-journal"]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        if let Some(old) = old {
            fs::write(&path, old).unwrap();
        }
        fs::write(dir.path().join("state-journal"), sqlite::JOURNAL_MAGIC).unwrap();
        publish_encrypted(&path);
        assert_eq!(names(dir.path()), left);
    }
}

#[test]
fn directory_replaces_an_encrypted_database_which_is_kept_with_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    encrypted_with_log(&path);
    let part = AtomicFolder::create(&path).unwrap();
    let folder = part.open().unwrap();
    part.publish(&folder, true, &Replaced::default()).unwrap();
    let expected = ["state", "state-journal", "state.replaced", "state.replaced-shm", "state.replaced-wal"];
    assert_eq!(names(dir.path()), expected);
}
