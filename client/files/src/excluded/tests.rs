use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;

const HEADER: &str = "SQLite format 3\0";

/// Creates files, each with `content`. Those whose names end in `db` begin like a database.
fn fill(root: &Path, files: &str, content: &str) {
    for file in files.split_whitespace().map(|file| root.join(file)) {
        fs::create_dir_all(folder_of(&file)).unwrap();
        let header = if file.to_str().unwrap().ends_with("db") { HEADER } else { "" };
        fs::write(file, format!("{header}{content}")).unwrap();
    }
}

/// Lists the files as `PATH:CONTENT`.
fn listing(root: &Path) -> String {
    let mut files = Vec::new();
    let walked = walk_selected(root, &Selection::default(), &mut |found| {
        let content = fs::read_to_string(root.join(found.relative())).ok().map(|text| text.replace(HEADER, ""));
        files.extend(content.map(|content| format!("{}:{content}", found.relative().display())));
        ControlFlow::Continue(())
    });
    walked.unwrap();
    files.join(" ")
}

/// Takes the excluded entries out of a state with the `old` files, and replaces it by one with the `new` files.
fn replace(patterns: &str, old: &str, new: &str) -> (TempDir, Excluded) {
    let dir = tempfile::tempdir().unwrap();
    let exclude = patterns.split_whitespace().map(|pattern| pattern.parse().unwrap()).collect();
    let excluded = Excluded::new(&dir.path().join("state"), &Selection { exclude, dereference: false });
    fill(&excluded.path, old, "old");
    excluded.take_out(&excluded.find().unwrap()).unwrap();
    remove(&excluded.path).unwrap();
    fill(&excluded.path, new, "new");
    (dir, excluded)
}

#[test]
fn new_directory_gets_the_excluded_entries() {
    for (patterns, old, new, expected) in [
        ("media/", "db media/a media/b/c", "db", "db:new media/a:old media/b/c:old"),
        ("*.log", "a/b/x.log a/b/y", "a/b/z", "a/b/x.log:old a/b/z:new"),
        ("*.log", "db gone/x.log gone/y", "db", "db:new gone/x.log:old"),
        ("media/", "media/a media/b", "media/b media/c", "media/a:old media/b:old media/c:new"),
        ("*-wal *-shm", "db db-wal db-shm", "db", "db:new"),
        ("cache*", "cache cache-wal db", "db", "cache:old cache-wal:old db:new"),
        ("*.db", "a.db a.db-wal", "a.db-journal a.db-wal", "a.db:old a.db-wal:old"),
        ("*-journal", "audit-journal", "db", "audit-journal:old db:new"),
        ("tmp/", "db tmp/db tmp/db-wal", "db", "db:new tmp/db:old tmp/db-wal:old"),
    ] {
        let (_dir, excluded) = replace(patterns, old, new);
        excluded.put_back(Occasion::Loaded).unwrap();
        excluded.put_back(Occasion::Start).unwrap();
        assert_eq!(listing(&excluded.path), expected, "{patterns}: {old}");
        assert_eq!(excluded.keep_rest().unwrap(), None);
    }
}

#[test]
fn copy_of_a_version_gains_no_directory_and_keeps_its_times() {
    let (_dir, excluded) = replace("*.log", "gone/x.log kept/y.log", "kept/db");
    let modified = || excluded.path.join("kept").metadata().unwrap().modified().unwrap();
    File::open(excluded.path.join("kept")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(excluded.put_back(Occasion::Loaded).unwrap(), [Path::new("kept/y.log")]);
    excluded.take_out(&excluded.find().unwrap()).unwrap();
    assert_eq!((listing(&excluded.path), modified()), ("kept/db:new".into(), std::time::UNIX_EPOCH));
    excluded.put_back(Occasion::Start).unwrap();
    assert_eq!(listing(&excluded.path), "gone/x.log:old kept/db:new kept/y.log:old");
}

#[test]
fn entry_whose_parent_has_become_a_file_or_a_link_is_kept_beside_the_state() {
    let (dir, excluded) = replace("*.log", "a/x.log b/y.log", "a");
    fill(dir.path(), "outside/z", "other");
    symlink("../outside", excluded.path.join("b")).unwrap();
    assert_eq!(excluded.put_back(Occasion::Start).unwrap(), [] as [PathBuf; 0]);
    assert_eq!(listing(&excluded.keep_rest().unwrap().unwrap()), "a/x.log:old b/y.log:old");
    assert_eq!((listing(&excluded.path), listing(&dir.path().join("outside"))), ("a:new".into(), "z:other".into()));
}

#[test]
fn entry_that_would_replace_a_newer_file_or_damage_a_database_is_kept_beside_the_state() {
    let (_dir, excluded) = replace("*.log *.db *-wal", "a.log b.db b.db-wal db-wal", "a.log b.db db");
    excluded.put_back(Occasion::NotLoaded).unwrap();
    excluded.put_back(Occasion::Start).unwrap();
    assert_eq!(listing(&excluded.path), "a.log:new b.db:new db:new");
    assert_eq!(listing(&excluded.keep_rest().unwrap().unwrap()), "a.log:old b.db:old b.db-wal:old db-wal:old");
}
