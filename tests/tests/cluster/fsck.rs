//! `cairnd fsck` checks the data directory of a stopped node without modifying it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::cluster::gone;
use cairn_tests::files::flip;
use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Run, bins, files, prepared, store};
use rustix::process::Signal;
use serde_json::Value;

/// Slightly more than two blocks.
const SIZE: u64 = 2 * files::BLOCK + 5;

fn fsck(dir: &Path, format: &str) -> Run {
    Run::of(Command::new(bins::cairnd()).args(["fsck", "-o", format, "--dir"]).arg(dir))
}

/// Runs a check, asserts that its output has all keys, and returns its findings.
#[track_caller]
fn findings(dir: &Path, code: i32) -> Vec<Value> {
    let before = listing(dir);
    let run = fsck(dir, "json").expect(code);
    assert_eq!(listing(dir), before, "fsck must not modify the directory");
    let document = run.json();
    for key in ["dir", "node", "cluster", "copies", "bytes", "findings", "left_out"] {
        assert!(document.get(key).is_some(), "{key} is missing: {document}");
    }
    let findings = document["findings"].as_array().unwrap().clone();
    for finding in &findings {
        for key in ["what", "path", "problem", "bad", "node_will"] {
            assert!(finding.get(key).is_some(), "{key} is missing: {finding}");
        }
    }
    assert_eq!(findings.iter().any(|finding| finding["bad"] == true), code == 6, "{findings:?}");
    findings
}

/// Returns the only finding about `what`.
#[track_caller]
fn only<'a>(findings: &'a [Value], what: &str) -> &'a Value {
    let found: Vec<_> = findings.iter().filter(|finding| finding["what"] == what).collect();
    assert_eq!(found.len(), 1, "{findings:?}");
    found[0]
}

fn assert_has(finding: &Value, key: &str, part: &str) {
    assert!(finding[key].as_str().unwrap().contains(part), "{part:?} is missing from {finding}");
}

/// Returns the size and modification time of every file under `dir`.
fn listing(dir: &Path) -> BTreeMap<PathBuf, (u64, Option<std::time::SystemTime>)> {
    fn walk(dir: &Path, found: &mut BTreeMap<PathBuf, (u64, Option<std::time::SystemTime>)>) {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            let about = fs::symlink_metadata(&path).unwrap();
            if about.is_dir() {
                walk(&path, found);
            }
            found.insert(path, (about.len(), about.modified().ok()));
        }
    }
    let mut found = BTreeMap::new();
    if dir.is_dir() {
        walk(dir, &mut found);
    }
    found
}

/// The data directory of a stopped node. Tests damage copies of it.
struct Stopped {
    dir: PathBuf,
    scratch: PathBuf,
}

impl Stopped {
    /// Copies the data directory, applies `damage` to the copy and returns its path.
    fn damaged(&self, name: &str, damage: impl FnOnce(&Path)) -> PathBuf {
        let to = self.scratch.join(name);
        let copied = Command::new("cp").arg("-a").arg(&self.dir).arg(&to).status().unwrap();
        assert!(copied.success());
        damage(&to);
        to
    }
}

fn found(dir: &Path, end: &str) -> Vec<PathBuf> {
    let all = listing(dir).into_keys();
    all.filter(|path| path.file_name().unwrap().to_string_lossy().ends_with(end)).collect()
}

fn copy_of(dir: &Path, digest: &str) -> PathBuf {
    let all = found(&dir.join("segments"), ".seg");
    all.into_iter().find(|path| files::digest(path) == digest).unwrap()
}

fn shorten(path: &Path, by: u64) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(file.metadata().unwrap().len() - by).unwrap();
}

/// Returns the largest file of the Raft log.
fn chunk(dir: &Path) -> PathBuf {
    let chunks = listing(&dir.join("log")).into_iter().filter(|(path, _)| !path.ends_with("ballast"));
    chunks.max_by_key(|(_, (size, _))| *size).unwrap().0
}

#[test]
fn fsck_detects_damage_in_every_part_of_a_data_directory() {
    let small = [("n3", "raft.snapshot_every", "20")];
    let cluster = prepared::start(3, 0, &small);
    let mut digests = Vec::new();
    for seed in 0..4 {
        let file = files::random(&cluster.scratch(), &format!("file-{seed}"), SIZE, seed);
        cluster.cairn("n1", ["save".as_ref(), format!("app/{seed}").as_ref(), file.as_os_str()]).expect(0);
        digests.push(files::digest(&file));
    }
    // This read ensures that n3 has applied the commits of all its copies.
    cluster.show("n3", "app/3");
    let node = cluster.node("n3");
    until("there is a snapshot", || {
        cluster.cairn("n1", ["claim", "app/3"]).expect(0);
        node.dir.join("snapshots/state").exists().then_some(())
    });

    // A running node locks its data directory.
    let running = fsck(&node.dir, "json").expect(4);
    assert!(running.error()["message"].as_str().unwrap().contains("another daemon is running"), "{running:?}");

    cluster.signal("n3", Signal::TERM);
    until("the node has exited", || gone(node.pid).then_some(()));
    let whole = fsck(&node.dir, "json").expect(0).json();
    assert_eq!((&whole["node"], &whole["copies"], &whole["bytes"]), (&"n3".into(), &4.into(), &(4 * SIZE).into()));
    assert_eq!(whole["cluster"], cluster.cairn("n1", ["cluster", "status"]).expect(0).json()["cluster"]);
    assert_eq!(findings(&node.dir, 0), [Value::Null; 0]);
    assert!(fsck(&node.dir, "table").expect(0).text().contains("no problems found"));
    assert_eq!(fsck(&node.dir, "jsonl").expect(0).text(), "");

    let stopped = Stopped { dir: node.dir, scratch: cluster.scratch() };
    let digest = digests[0].as_str();
    check_copies(&stopped, digest);
    check_metadata(&stopped);
    check_directories(&stopped);
    check_read_errors(&stopped, digest);
}

fn check_copies(stopped: &Stopped, digest: &str) {
    let dir = stopped.damaged("flipped-seg", |dir| flip(&copy_of(dir, digest), files::BLOCK + 7));
    let all = findings(&dir, 6);
    assert_has(only(&all, "copy"), "problem", "block 1 does not match");
    assert_has(only(&all, "copy"), "problem", "version 1 of app/0");
    assert_has(only(&all, "copy"), "node_will", "until it is requested");
    let lines = fsck(&dir, "jsonl").expect(6).text();
    assert_eq!(lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect::<Vec<_>>(), all);
    assert!(fsck(&dir, "table").expect(6).text().contains("damage was found"));

    let dir = stopped.damaged("shorter-seg", |dir| shorten(&copy_of(dir, digest), 1));
    assert_has(only(&findings(&dir, 6), "copy"), "problem", "bytes instead of");

    let dir = stopped.damaged("flipped-toc", |dir| flip(&copy_of(dir, digest).with_extension("toc"), 60));
    let all = findings(&dir, 6);
    assert_has(only(&all, "table"), "node_will", "quarantine");

    let dir = stopped.damaged("no-seg", |dir| fs::remove_file(copy_of(dir, digest)).unwrap());
    assert_has(only(&findings(&dir, 6), "copy"), "node_will", "report the copy as missing");

    // Bytes without a block table look like a partial copy, but the state machine refers to this one.
    let dir = stopped.damaged("no-toc", |dir| {
        fs::remove_file(copy_of(dir, digest).with_extension("toc")).unwrap();
    });
    let all = findings(&dir, 6);
    assert_has(only(&all, "copy"), "problem", "the cluster refers to this copy, but it does not exist");
    assert_eq!(only(&all, "orphan")["bad"], false);

    let dir = stopped.damaged("strays", |dir| {
        fs::write(dir.join("segments/00/notes.txt"), "mine").unwrap();
        let copy = copy_of(dir, digest);
        fs::copy(&copy, copy.with_file_name(format!("0198c0de-0000-7000-8000-0000000000{}.seg", shard(&copy))))
            .unwrap();
    });
    let all = findings(&dir, 0);
    assert_eq!(all.iter().filter(|finding| finding["what"] == "orphan").count(), 2, "{all:?}");

    // A record with a future format version and a valid checksum.
    let dir = stopped.damaged("newer-toc", |dir| {
        let toc = copy_of(dir, digest).with_extension("toc");
        let newer = cairn_store::record::Kind { version: 9, ..cairn_store::disk::TOC_KIND };
        fs::remove_file(&toc).unwrap();
        fs::write(&toc, cairn_store::record::encode(newer, &7_u8).unwrap()).unwrap();
    });
    let all = findings(&dir, 6);
    assert_has(only(&all, "table"), "problem", "version 9");
    assert_has(only(&all, "table"), "node_will", "not start");
}

/// Returns the name of the shard directory that contains `copy`.
fn shard(copy: &Path) -> String {
    copy.parent().unwrap().file_name().unwrap().to_string_lossy().into_owned()
}

fn check_metadata(stopped: &Stopped) {
    let dir = stopped.damaged("flipped-log", |dir| {
        let chunk = chunk(dir);
        flip(&chunk, fs::metadata(&chunk).unwrap().len() / 2);
    });
    assert_has(only(&findings(&dir, 6), "log"), "node_will", "not start");

    let dir = stopped.damaged("torn-log", |dir| shorten(&chunk(dir), 3));
    let all = findings(&dir, 0);
    assert_has(only(&all, "log"), "node_will", "truncate it");

    let dir = stopped.damaged("flipped-snapshot", |dir| flip(&dir.join("snapshots/state"), 40));
    assert_has(only(&findings(&dir, 6), "snapshot"), "node_will", "not start");

    let dir = stopped.damaged("newer-snapshot", |dir| {
        let newer = cairn_store::record::Kind { tag: *b"RAFT", version: 9 };
        fs::write(dir.join("snapshots/state"), cairn_store::record::encode(newer, &7_u8).unwrap()).unwrap();
    });
    assert_has(only(&findings(&dir, 6), "snapshot"), "problem", "version 9");

    let dir = stopped.damaged("no-log", |dir| {
        fs::remove_dir_all(dir.join("log")).unwrap();
        fs::create_dir(dir.join("log")).unwrap();
    });
    assert_has(only(&findings(&dir, 6), "log"), "problem", "it is empty, but the snapshot is not");
    let start = || {
        let refused = Run::of(Command::new(bins::cairnd()).args(["start", "--config"]).arg(dir.join("cairnd.toml")));
        let stderr = refused.expect(1).stderr;
        assert!(stderr.contains("this node has run before"), "the node must not vote a second time: {stderr}");
    };
    start();
    fs::remove_file(dir.join("snapshots/state")).unwrap();
    assert_has(only(&findings(&dir, 6), "log"), "problem", "it is empty, but copies exist");
    start();
    // The node also refuses to start without its catalogue.
    fs::remove_dir_all(dir.join("catalogue")).unwrap();
    fs::create_dir(dir.join("catalogue")).unwrap();
    start();

    let dir = stopped.damaged("edited-identity", |dir| {
        let text = fs::read_to_string(dir.join("node.toml")).unwrap();
        fs::write(dir.join("node.toml"), text.replace("founder = false", "founder = true")).unwrap();
    });
    assert_has(only(&findings(&dir, 6), "identity"), "problem", "does not match its checksum");

    let dir = stopped.damaged("no-identity", |dir| fs::remove_file(dir.join("node.toml")).unwrap());
    assert_has(only(&findings(&dir, 6), "identity"), "problem", "it is missing");
}

fn check_directories(stopped: &Stopped) {
    let dir = stopped.damaged("no-quarantine", |dir| fs::remove_dir_all(dir.join("quarantine")).unwrap());
    assert_has(only(&findings(&dir, 6), "folder"), "node_will", "not start");

    let dir = stopped.damaged("linked-lock", |dir| {
        fs::remove_file(dir.join("lock")).unwrap();
        symlink("/dev/null", dir.join("lock")).unwrap();
    });
    fsck(&dir, "json").expect(1);

    let missing = fsck(&stopped.scratch.join("nowhere"), "json").expect(1);
    assert!(missing.error()["message"].as_str().unwrap().contains("no such directory"), "{missing:?}");
    let empty = stopped.scratch.join("empty");
    fs::create_dir(&empty).unwrap();
    let nobody = fsck(&empty, "json").expect(1);
    assert!(nobody.error()["message"].as_str().unwrap().contains("holds no node"), "{nobody:?}");
    assert!(listing(&empty).is_empty(), "fsck must not create files");
    fsck(&empty, "xml").expect(2);
}

/// A read error becomes a finding, and the check continues.
fn check_read_errors(stopped: &Stopped, digest: &str) {
    let dir = stopped.damaged("no-folder", |dir| {
        let shard = copy_of(dir, digest).parent().unwrap().to_owned();
        fs::remove_dir_all(&shard).unwrap();
        fs::write(&shard, "no folder").unwrap();
        flip(&chunk(dir), 40);
    });
    let all = findings(&dir, 6);
    assert_has(about(&all, "Not a directory"), "node_will", "not start");
    assert_eq!(only(&all, "log")["bad"], true, "damage before the error must be reported too");
    // The shard directory may have held another copy too.
    let left = store::below(&dir.join("segments")).iter().filter(|path| path.ends_with(".toc")).count();
    assert!(left > 0);
    assert_eq!(fsck(&dir, "json").json()["copies"], left, "the check must continue after the error");

    let dir = stopped.damaged("bad-sectors", |_| {});
    let (log, copy) = (chunk(&dir), copy_of(&dir, digest));
    let Some(bad) = Mount::unreadable(&log) else { return };
    let all = findings(&dir, 6);
    assert_has(only(&all, "log"), "problem", "Input/output error");
    assert_has(only(&all, "log"), "problem", log.to_str().unwrap());
    assert_has(only(&all, "log"), "node_will", "not start");
    drop(bad);
    for (path, what) in [(copy.with_extension("toc"), "table"), (copy, "copy")] {
        let bad = Mount::unreadable(&path).unwrap();
        // The file that simulates the read error is in `/proc` and has size 0.
        let problem = if what == "copy" { "it has 0 bytes" } else { "Input/output error" };
        assert_has(only(&findings(&dir, 6), what), "problem", problem);
        drop(bad);
    }
    fs::write(dir.join("catalogue/db"), "").unwrap();
    let db = Mount::unreadable(&dir.join("catalogue/db")).unwrap();
    assert_eq!(findings(&dir, 0), [Value::Null; 0], "the catalogue is never read");
    drop(db);
    assert_eq!(findings(&dir, 0), [Value::Null; 0]);

    // A read-only file system can be checked too.
    let at = stopped.scratch.join("read-only");
    let mounted = Mount::read_only(&dir, &at).unwrap();
    assert_eq!(findings(&at, 0), [Value::Null; 0]);
    // A lock taken through another mount is still respected.
    let lock = fs::File::open(dir.join("lock")).unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let running = fsck(&at, "json").expect(4);
    assert!(running.error()["message"].as_str().unwrap().contains("another daemon is running"), "{running:?}");
    drop(lock);
    fs::remove_file(dir.join("lock")).unwrap();
    assert_eq!(findings(&at, 0), [Value::Null; 0]);
    drop(mounted);
}

#[test]
fn node_handles_damage_as_fsck_predicts() {
    let mut cluster = prepared::start(3, 0, &[]);
    let mut digests = Vec::new();
    for (seed, name) in NAMES.iter().enumerate() {
        let file = files::random(&cluster.scratch(), name, SIZE, seed as u64);
        cluster.cairn("n1", ["save".as_ref(), name.as_ref(), file.as_os_str()]).expect(0);
        digests.push(files::digest(&file));
    }
    // These reads ensure that n3 has applied all commits.
    for name in NAMES {
        cluster.show("n3", name);
    }
    let dir = cluster.node("n3").dir;
    // A crash leaves no damage.
    cluster.kill("n3");
    fsck(&dir, "json").expect(0);

    let copy = |nth: usize| copy_of(&dir, &digests[nth]);
    let (table, bytes, alone, flipped) = (copy(0), copy(1), copy(2), copy(3));
    flip(&table.with_extension("toc"), 60);
    fs::remove_file(&bytes).unwrap();
    fs::remove_file(alone.with_extension("toc")).unwrap();
    flip(&flipped, 7);
    let all = findings(&dir, 6);
    assert_has(only(&all, "table"), "node_will", "quarantine the copy and, if the cluster refers to it, report");
    assert_has(about(&all, "its data file is missing"), "node_will", "report the copy as missing");
    assert_has(about(&all, "but it does not exist"), "node_will", "report the copy as missing");
    assert_has(about(&all, "never finished"), "node_will", "remove it");
    assert_has(about(&all, "block 0 does not match"), "node_will", "keep it until it is requested");

    cluster.revive("n3");
    let until_reported = |copy: &Path, finding: &str| {
        let id = copy.file_stem().unwrap().to_str().unwrap().to_owned();
        until(&format!("n3 reports {id} as {finding}"), || {
            let log = fs::read_to_string(dir.join("revived.log")).unwrap_or_default();
            let reports = |line: &str| line.contains(&id) && line.contains(&format!("finding={finding}"));
            log.lines().any(reports).then_some(())
        });
    };
    until_reported(&table, "Corrupt");
    until_reported(&bytes, "Missing");
    until_reported(&alone, "Missing");
    assert!(!alone.exists(), "bytes without a block table are a partial copy and must be deleted");
    cluster.cairn("n3", ["load", NAMES[3]]).expect(0);
    assert!(!flipped.exists(), "the corrupt copy must have been replaced");
    // All lost copies are re-replicated, and the quarantined files are deleted.
    for name in NAMES {
        until(&format!("{name} is durable on n3 again"), || {
            cluster.holders("n1", name).contains(&("n3".into(), "durable".into())).then_some(())
        });
    }
    until("the quarantine is empty", || fs::read_dir(dir.join("quarantine")).unwrap().next().is_none().then_some(()));

    let pid = cluster.node("n3").pid;
    cluster.signal("n3", Signal::TERM);
    until("the node has exited", || gone(pid).then_some(()));
    findings(&dir, 0);
}

const NAMES: [&str; 4] = ["table", "bytes", "alone", "flipped"];

/// Returns the first finding whose problem contains `words`.
#[track_caller]
fn about<'a>(findings: &'a [Value], words: &str) -> &'a Value {
    let has_words = |finding: &&Value| finding["problem"].as_str().unwrap().contains(words);
    findings.iter().find(has_words).unwrap_or_else(|| panic!("{words:?} is missing from {findings:?}"))
}

#[test]
fn damaged_catalogue_is_no_finding_and_is_rebuilt() {
    let mut cluster = prepared::start(1, 0, &[]);
    let file = files::random(&cluster.scratch(), "file", SIZE, 7);
    let words = ["save".as_ref(), "app/state".as_ref(), file.as_os_str(), "--replicas".as_ref(), "0".as_ref()];
    cluster.cairn("n1", words).expect(0);
    let node = cluster.node("n1").dir;
    let db = node.join("catalogue/db");
    let garbage = |path: &Path| fs::write(path, [0x5a; 4096]).unwrap();
    let damages: [(&str, &dyn Fn()); 4] = [
        ("garbage", &|| garbage(&db)),
        ("no database", &|| fs::remove_file(&db).unwrap()),
        ("a corrupt scrub position", &|| garbage(&node.join("catalogue/scrubbed"))),
        ("an empty directory", &|| {
            fs::remove_dir_all(node.join("catalogue")).unwrap();
            fs::create_dir(node.join("catalogue")).unwrap();
        }),
    ];
    for (what, damage) in damages {
        let pid = cluster.node("n1").pid;
        cluster.signal("n1", Signal::TERM);
        until("the node has exited", || gone(pid).then_some(()));
        damage();
        assert_eq!(findings(&node, 0), [Value::Null; 0], "{what}");
        cluster.revive("n1");
        let out = cluster.scratch().join("loaded");
        cluster.cairn("n1", ["load".as_ref(), "app/state".as_ref(), "--out".as_ref(), out.as_os_str()]).expect(0);
        files::same(&file, &out);
        fs::remove_file(out).unwrap();
    }
    let pid = cluster.node("n1").pid;
    cluster.signal("n1", Signal::TERM);
    until("the node has exited", || gone(pid).then_some(()));
    assert_eq!(findings(&node, 0), [Value::Null; 0]);
}
