//! Tests of `fsck` and `start` on a damaged log.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Output;

use cairn_node::raft::log::{LogTuning, WalLog};
use cairn_node::raft::types::{LogEntry, LogId, Types};
use openraft::EntryPayload;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::CommittedLeaderIdOf;
use tempfile::TempDir;

use crate::harness::{Running, cairnd, code_and_stderr, initialised, refused, run, wait_until};

/// A node that ran once, and was killed.
struct Node {
    dir: TempDir,
    config: PathBuf,
}

impl Node {
    fn that_ran() -> Self {
        let dir = TempDir::new().unwrap();
        let config = initialised(dir.path());
        let node = Self { dir, config };
        node.run();
        node
    }

    /// Runs the node until it is ready, kills it, and returns its log output.
    fn run(&self) -> String {
        let (log, socket) = (self.dir.path().join("stderr"), self.data().join("cairnd.sock"));
        let mut start = cairnd(&["start", "--config", self.config.to_str().unwrap()]);
        let running = Running::start(&mut start, &log, &socket);
        let text = fs::read_to_string(&self.config).unwrap();
        let address = text.lines().find_map(|line| line.strip_prefix("http = ")).unwrap().trim_matches('"');
        wait_until("the node's readiness", || {
            let mut asked = TcpStream::connect(address).unwrap();
            asked.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").unwrap();
            let mut answer = String::new();
            asked.read_to_string(&mut answer).unwrap();
            answer.split(' ').nth(1) == Some("200")
        });
        drop(running);
        fs::read_to_string(log).unwrap()
    }

    fn start(&self) -> Output {
        run(&["start", "--config", self.config.to_str().unwrap()])
    }

    fn fsck(&self) -> (i32, String) {
        let checked = run(&["fsck", "--dir", self.data().to_str().unwrap()]);
        let said = String::from_utf8_lossy(&checked.stdout).into_owned();
        (code_and_stderr(&checked).0, said)
    }

    /// Opens the log with chunks of a few entries each.
    fn log(&self) -> WalLog {
        let tuning = LogTuning { chunk_bytes: 600, ..LogTuning::default() };
        WalLog::open(&self.data().join("log"), tuning).unwrap()
    }

    /// Appends blank entries, as Raft itself does, and returns the id of the last one.
    fn append(&self, count: u64) -> LogId {
        let mut log = self.log();
        let end = log.span().unwrap().last.unwrap();
        let id = |index| LogId { leader_id: CommittedLeaderIdOf::<Types>::new(end.leader_id.term), index };
        let entries = (1..=count).map(|more| LogEntry { log_id: id(end.index + more), payload: EntryPayload::Blank });
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(log.blocking_append(entries)).unwrap();
        id(end.index + count)
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn wal(&self) -> PathBuf {
        wal_of(&self.data().join("log")).remove(0)
    }

    /// Asserts that the node refuses to start, that the log is unchanged, and that `fsck` and `start` both advise
    /// joining as a new node.
    fn assert_must_rejoin(&self, words: &[&str]) {
        let before = content(&self.data().join("log"));
        let (code, said) = self.fsck();
        assert_eq!(code, 6, "{said}");
        assert!(said.contains("join as a new node"), "{said}");
        refused(&self.start(), 1, &[words, &["nothing was changed", "join as a new node"]].concat());
        assert_eq!(content(&self.data().join("log")), before, "the damaged log is left unchanged");
    }
}

fn wal_of(log: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.filter(|path| path.extension().is_some_and(|of| of == "wal")).collect();
    files.sort();
    files
}

fn content(log: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    wal_of(log).into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn damaged_record_is_never_truncated() {
    let node = Node::that_ran();
    node.append(40);
    let files = content(&node.data().join("log"));
    assert!(files.len() > 3, "{} files", files.len());
    let put_back = || files.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    // Flip a bit in the middle, last record and first record of the last file, and in another file. An unfinished
    // write is only shorter, never different.
    let (last, good) = files.last().unwrap();
    for (path, good, at) in
        [(last, good, good.len() / 2), (last, good, good.len() - 1), (last, good, 3), (&files[1].0, &files[1].1, 40)]
    {
        let mut bad = good.clone();
        bad[at] ^= 1;
        fs::write(path, bad).unwrap();
        node.assert_must_rejoin(&["the raft log in"]);
        put_back();
    }
    // A file is complete before the next one is written, so only the last can be torn.
    for (path, good) in [&files[0], &files[files.len() - 2]] {
        for left in [good.len() - 1, 0] {
            fs::write(path, &good[..left]).unwrap();
            node.assert_must_rejoin(&["the raft log in"]);
            put_back();
        }
    }
    fs::remove_file(&files[1].0).unwrap();
    node.assert_must_rejoin(&["the raft log in"]);
    put_back();
    node.run();
}

#[test]
fn unfinished_write_is_truncated_and_logged_once() {
    let node = Node::that_ran();
    let good = fs::read(node.wal()).unwrap();
    fs::write(node.wal(), &good[..good.len() - 3]).unwrap();
    let (code, said) = node.fsck();
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("a write that never finished"), "{said}");
    let logged = node.run();
    assert!(logged.contains("truncated a write that never finished"), "{logged}");
    assert!(!node.run().contains("never finished"), "once");
}

/// A crash can leave several files that were created but never written. They are not damage.
#[test]
fn unwritten_log_files_are_removed() {
    let node = Node::that_ran();
    let good = fs::read(node.wal()).unwrap();
    let next = |at: usize| node.data().join("log").join(format!("r-{}.wal", padded(at)));
    fs::write(node.wal(), &good[..good.len() - 1]).unwrap();
    fs::write(next(good.len()), b"").unwrap();
    fs::write(next(2 * good.len()), [0; 30]).unwrap();
    let (code, said) = node.fsck();
    assert_eq!(code, 0, "{said}");
    assert!(node.run().contains("never finished"));
}

/// Formats a number as raft-log does in its file names.
fn padded(number: usize) -> String {
    let digits = format!("{number:020}");
    let (first, rest) = digits.split_at(2);
    let groups = rest.as_bytes().chunks(3).map(|group| String::from_utf8_lossy(group).into_owned());
    std::iter::once(first.to_owned()).chain(groups).collect::<Vec<_>>().join("_")
}

#[test]
fn lost_snapshot_is_detected() {
    let node = Node::that_ran();
    let end = node.append(3);
    let mut log = node.log();
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(log.purge(end)).unwrap();
    drop(log);
    let (_, said) = node.fsck();
    assert!(said.contains("there is no snapshot"), "{said}");
    node.assert_must_rejoin(&["the snapshot was lost"]);
}

#[test]
fn json_of_adopt_names_the_former_metadata_or_says_why_it_has_no_backup() {
    let node = Node::that_ran();
    let adopt = || -> serde_json::Value {
        let output = run(&["init", "--adopt", "-o", "json", "--config", node.config.to_str().unwrap()]);
        assert_eq!(code_and_stderr(&output), (0, String::new()));
        serde_json::from_slice(&output.stdout).unwrap()
    };
    fs::write(node.data().join("snapshots/state"), "damaged").unwrap();
    let made = adopt();
    let former = &made["former"];
    let dir = node.data().join("former").join(former["cluster"].as_str().unwrap());
    assert_eq!(former["dir"], dir.to_str().unwrap());
    assert!(dir.join("node.toml").exists() && former["backup"].is_null(), "{made}");
    assert!(made["warnings"].to_string().contains("cannot back up"), "{made}");
}
