use std::os::unix::fs::symlink;

use rusqlite::Connection;

use super::*;

fn names(folder: &Path) -> Vec<String> {
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

/// Creates a database as a killed process leaves it: the last rows are only in the `-wal` file.
fn unfinished(path: &Path, rows: u32) {
    let work = tempfile::tempdir().unwrap();
    let open = work.path().join("open");
    let db = Connection::open(&open).unwrap();
    db.execute_batch("PRAGMA journal_mode = wal; PRAGMA wal_autocheckpoint = 0; CREATE TABLE t (id INTEGER)")
        .unwrap();
    for id in 0..rows {
        db.execute("INSERT INTO t VALUES (?1)", [id]).unwrap();
    }
    for end in ["", "-wal", "-shm"] {
        fs::copy(sqlite::with_end(&open, end), sqlite::with_end(path, end)).unwrap();
    }
}

fn rows(path: &Path) -> u32 {
    let db = Connection::open(path).unwrap();
    let check: String = db.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(check, "ok");
    db.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).unwrap()
}

/// Removes all copies that are not protected.
fn remove_all(path: &Path) -> Vec<PathBuf> {
    give_way(path, 1, 0, &|| Ok(u64::from(replaced(path).is_empty()))).unwrap()
}

/// Returns three copies of `path`, and the space of each.
fn three_copies(path: &Path) -> ([PathBuf; 3], u64) {
    let copies = [(); 3].map(|()| {
        fs::write(path, vec![1; 65_536]).unwrap();
        File::open(path).unwrap().sync_all().unwrap();
        put_aside(path).unwrap().unwrap()
    });
    let each = disk_bytes(&copies[0]);
    assert!(each >= 65_536);
    (copies, each)
}

#[test]
fn oldest_copies_are_removed_only_if_that_frees_enough_space() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let (copies, each) = three_copies(&path);
    let free = || Ok((3 - replaced(&path).len() as u64) * each);
    assert_eq!(give_way(&path, 3 * each + 1, 0, &free).unwrap(), [""; 0].map(PathBuf::from));
    assert_eq!(give_way(&path, 2 * each, 0, &free).unwrap(), copies[..2]);
    assert!(make_room(&path, u64::MAX).unwrap().is_empty() && copies[2].exists());
}

#[test]
fn older_copies_give_way_to_the_reserve_but_the_newest_only_to_the_load() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let (copies, each) = three_copies(&path);
    let free = || Ok((3 - replaced(&path).len() as u64) * each);
    assert_eq!(give_way(&path, each, 9 * each, &free).unwrap(), copies[..2]);
    assert!(give_way(&path, 2 * each, 1, &free).unwrap().is_empty());
    assert_eq!(give_way(&path, 3 * each, 1, &free).unwrap(), copies[2..]);
}

#[test]
fn nine_copies_are_kept_and_the_oldest_is_removed_first() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let copies = REPLACED_MAX + 2;
    for number in 0..copies {
        fs::write(&path, number.to_string()).unwrap();
        let aside = put_aside(&path).unwrap().unwrap();
        assert_eq!(fs::read(&aside).unwrap(), number.to_string().as_bytes());
        assert!(number > 0 || aside == dir.path().join("state.replaced"), "{}", aside.display());
    }
    let mut left: Vec<usize> = names(dir.path())
        .iter()
        .map(|name| fs::read_to_string(dir.path().join(name)).unwrap().parse().unwrap())
        .collect();
    left.sort_unstable();
    assert_eq!(left, (2..copies).collect::<Vec<_>>());
    assert_eq!(put_aside(&path).unwrap(), None);
}

#[test]
fn kept_copies_are_never_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    for _ in 0..REPLACED_MAX + 2 {
        fs::write(&path, "kept").unwrap();
        keep_aside(&path).unwrap().unwrap();
    }
    fs::write(&path, "old").unwrap();
    let replaced = put_aside(&path).unwrap().unwrap();
    assert_eq!(remove_all(&path), [replaced]);
    let left = names(dir.path()).into_iter().filter(|name| !name.starts_with('.')).count();
    assert_eq!(left, REPLACED_MAX + 2);
    assert!(dir.path().join("state.replaced-11").exists());
    // A new copy does not inherit the protection of one that the user removed.
    fs::remove_file(dir.path().join("state.replaced-11")).unwrap();
    fs::write(&path, "old").unwrap();
    assert_eq!(put_aside(&path).unwrap(), Some(dir.path().join("state.replaced-11")));
    assert_eq!(remove_all(&path).len(), 1);
}

#[test]
fn longest_names_that_differ_only_at_their_ends_get_separate_copies() {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["a", "b"].map(|end| dir.path().join("é".repeat(127) + end));
    let copies = paths.each_ref().map(|path| {
        fs::write(path, "kept").unwrap();
        keep_aside(path).unwrap().unwrap();
        fs::write(path, "old").unwrap();
        vec![put_aside(path).unwrap().unwrap()]
    });
    assert_eq!(paths.map(|path| remove_all(&path)), copies);
}

#[test]
fn database_with_a_long_name_keeps_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("d".repeat(245));
    unfinished(&path, 7);
    assert_eq!(rows(&put_aside(&path).unwrap().unwrap()), 7);
}

#[test]
fn a_database_moves_with_its_unfinished_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    unfinished(&path, 7);
    let aside = put_aside(&path).unwrap().unwrap();
    assert_eq!(names(dir.path()), ["db.replaced", "db.replaced-shm", "db.replaced-wal"]);
    unfinished(&path, 3);
    let kept = keep_aside(&path).unwrap().unwrap();
    assert_eq!((rows(&aside), rows(&kept)), (7, 3));
    unfinished(&path, 1);
    put_aside(&path).unwrap();
    assert_eq!(remove_all(&path).len(), 2);
    assert_eq!(rows(&kept), 3);
}

#[test]
fn sidecar_names_next_to_a_plain_file_are_not_moved() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notes");
    fs::write(&path, "text").unwrap();
    fs::write(dir.path().join("notes-journal"), "mine").unwrap();
    put_aside(&path).unwrap();
    assert_eq!(names(dir.path()), ["notes-journal", "notes.replaced"]);
}

#[test]
fn directories_are_moved_and_links_are_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, link) = (dir.path().join("folder"), dir.path().join("link"));
    fs::create_dir(&folder).unwrap();
    assert_eq!(put_aside(&folder).unwrap(), None, "an empty directory is not kept");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("in"), "in").unwrap();
    symlink(&folder, &link).unwrap();
    let mut with_slash = link.clone().into_os_string();
    with_slash.push("/");
    let aside = put_aside(Path::new(&with_slash)).unwrap().unwrap();
    assert!(aside.is_symlink());
    remove_all(&link);
    assert_eq!(names(dir.path()), ["folder"]);
    let aside = put_aside(&folder).unwrap().unwrap();
    assert_eq!(fs::read(aside.join("in")).unwrap(), b"in");
}
