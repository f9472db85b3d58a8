//! Tests of `cairnd start`: unexpected contents of the data directory, and system limits.

use std::fs;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;

use rustix::fs::{CWD, Mode, mkfifoat};
use tempfile::TempDir;

use crate::harness::{Dev, Running, cairnd, initialised, nodes, refused, run};

fn fifo(path: &Path) {
    mkfifoat(CWD, path, Mode::from_raw_mode(0o600)).unwrap();
}

#[test]
fn special_files_are_reported_without_blocking() {
    let dir = TempDir::new().unwrap();
    let file = initialised(dir.path());
    let (data, config_path) = (dir.path().join("data"), file.to_str().unwrap());
    for name in ["node.toml", "lock", "log-begun", "log/x", "catalogue/db", "snapshots/state"] {
        let (path, aside) = (data.join(name), dir.path().join("aside"));
        let kept = path.exists();
        if kept {
            fs::rename(&path, &aside).unwrap();
        }
        fifo(&path);
        refused(&run(&["start", "--config", config_path]), 1, &[path.to_str().unwrap(), "not a regular file"]);
        fs::remove_file(&path).unwrap();
        let socket = UnixListener::bind(&path).unwrap();
        refused(&run(&["start", "--config", config_path]), 1, &[path.to_str().unwrap(), "not a regular file"]);
        drop(socket);
        fs::remove_file(&path).unwrap();
        if matches!(name, "node.toml" | "lock") {
            fs::create_dir(&path).unwrap();
            refused(&run(&["start", "--config", config_path]), 1, &[path.to_str().unwrap()]);
            fs::remove_dir(&path).unwrap();
        }
        if kept {
            fs::rename(&aside, &path).unwrap();
        }
    }
}

#[test]
fn directories_in_place_of_the_spool_marker_are_moved_aside() {
    let dir = TempDir::new().unwrap();
    let file = initialised(dir.path());
    let data = dir.path().join("data");
    let spool = data.join("spool");
    let mark = fs::read_to_string(spool.join(".node")).unwrap();
    fs::remove_file(spool.join(".node")).unwrap();
    for name in [".node", ".node.tmp"] {
        fs::create_dir(spool.join(name)).unwrap();
        fs::write(spool.join(name).join("kept"), "x").unwrap();
    }
    let mut start = cairnd(&["start", "--config", file.to_str().unwrap()]);
    let _node = Running::start(&mut start, &dir.path().join("log"), &data.join("cairnd.sock"));
    assert_eq!(fs::read_to_string(spool.join(".node")).unwrap(), mark);
    let entries = fs::read_dir(&spool).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(entries.filter(|path| path.join("kept").exists()).count(), 2);
}

#[test]
fn node_toml_of_version_zero_is_not_blamed_on_a_newer_release() {
    let dir = TempDir::new().unwrap();
    let file = initialised(dir.path());
    let identity = dir.path().join("data/node.toml");
    fs::write(&identity, fs::read_to_string(&identity).unwrap().replace("version = 1", "version = 0")).unwrap();
    refused(&run(&["start", "--config", file.to_str().unwrap()]), 1, &["version 0", "restore the original"]);
}

#[test]
fn data_of_a_newer_release_is_refused_and_left_unchanged() {
    let dir = TempDir::new().unwrap();
    let file = initialised(dir.path());
    let (data, config_path) = (dir.path().join("data"), file.to_str().unwrap());
    let (log, socket) = (dir.path().join("log"), data.join("cairnd.sock"));
    drop(Running::start(&mut cairnd(&["start", "--config", config_path]), &log, &socket));
    let identity = fs::read(data.join("node.toml")).unwrap();

    // The snapshot's first record: kind, version 2, and an empty body.
    let snapshot = [b"RAFT".as_slice(), &2_u16.to_le_bytes(), &[0; 8]].concat();
    fs::write(data.join("snapshots/state"), &snapshot).unwrap();
    let wal = || {
        let entries = fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
        let mut chunks: Vec<_> = entries.filter(|path| path.extension().is_some_and(|of| of == "wal")).collect();
        chunks.sort();
        chunks.into_iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>()
    };
    let before = wal();
    assert!(before.iter().any(|chunk| !chunk.is_empty()));
    refused(
        &run(&["start", "--config", config_path]),
        1,
        &["snapshot", "version 2", "a newer cairnd", "nothing was changed"],
    );
    assert_eq!(fs::read(data.join("snapshots/state")).unwrap(), snapshot);
    assert_eq!(wal(), before);
    fs::remove_file(data.join("snapshots/state")).unwrap();

    let newer = String::from_utf8(identity)
        .unwrap()
        .replace("version = 1", "version = 6")
        .replace("version = 5", "version = 6");
    fs::write(data.join("node.toml"), &newer).unwrap();
    for command in ["start", "init"] {
        refused(
            &run(&[command, "--config", config_path]),
            1,
            &["version 6", "a newer cairnd", "nothing was changed"],
        );
    }
    assert_eq!(fs::read_to_string(data.join("node.toml")).unwrap(), newer);
    assert_eq!(wal(), before);
}

#[test]
fn log_lost_after_the_first_run_is_detected() {
    let dir = TempDir::new().unwrap();
    let file = initialised(dir.path());
    let (data, config_path) = (dir.path().join("data"), file.to_str().unwrap());
    let run_once = || {
        let socket = data.join("cairnd.sock");
        // Remove the previous run's socket, which would be mistaken for this run's.
        let _ = fs::remove_file(&socket);
        drop(Running::start(&mut cairnd(&["start", "--config", config_path]), &dir.path().join("log"), &socket));
    };
    let lose_log = || {
        fs::remove_dir_all(data.join("log")).unwrap();
        fs::create_dir(data.join("log")).unwrap();
    };
    run_once();
    // The marker is missing after a power cut before it is written, and in directories of releases that predate it.
    let mark = fs::read(data.join("log-begun")).unwrap();
    fs::remove_file(data.join("log-begun")).unwrap();
    run_once();
    assert_eq!(fs::read(data.join("log-begun")).unwrap(), mark);

    lose_log();
    let refuses = || {
        refused(&run(&["start", "--config", config_path]), 1, &["this node has run before", "join as a new node"]);
        let checked = run(&["fsck", "--dir", data.to_str().unwrap()]);
        let stdout = String::from_utf8_lossy(&checked.stdout);
        assert!(
            checked.status.code() == Some(6) && stdout.contains("it is empty, but the node has run before"),
            "{stdout}"
        );
    };
    refuses();
    refuses();
    // A damaged marker still counts.
    fs::write(data.join("log-begun"), "x").unwrap();
    refuses();
    // An emptied directory can keep the marker of another incarnation, which does not count for this one.
    fs::write(data.join("log-begun"), "00000000-0000-0000-0000-000000000001\n").unwrap();
    lose_log();
    run_once();
    assert_eq!(fs::read(data.join("log-begun")).unwrap(), mark);
}

#[test]
fn start_rewrites_the_spool_marker_and_removes_stale_client_files() {
    let dir = TempDir::new().unwrap();
    let file = initialised(dir.path());
    let data = dir.path().join("data");
    let spool = data.join("spool");
    let mark = fs::read_to_string(spool.join(".node")).unwrap();
    fs::remove_file(spool.join(".node")).unwrap();
    fifo(&spool.join(".node"));
    let (left, own) = (spool.join("cairn-00000000000000000000000000000abc.part"), spool.join("state.db"));
    for path in [&left, &own] {
        fs::write(path, "x").unwrap();
        fs::File::options().append(true).open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let mut start = cairnd(&["start", "--config", file.to_str().unwrap()]);
    let _node = Running::start(&mut start, &dir.path().join("log"), &data.join("cairnd.sock"));
    assert_eq!(fs::read_to_string(spool.join(".node")).unwrap(), mark);
    assert!(!left.exists() && own.exists());
}

#[test]
fn start_raises_the_descriptor_limit_and_warns_if_it_is_low() {
    let dir = TempDir::new().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -Sn 500 && ulimit -Hn 2000 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_cairnd")]);
    shell.args(["dev", "--nodes", "1", "--storage-nodes", "0", "--base-port", "0", "--dir"]).arg(dir.path());
    let _dev = Dev::spawn(&mut shell);
    let node = nodes(dir.path()).remove(0);
    let limits = fs::read_to_string(format!("/proc/{}/limits", node["pid"])).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    assert_eq!(line.split_whitespace().nth(3), Some("2000"), "{line}");
    let log = fs::read_to_string(dir.path().join("n1/cairnd.log")).unwrap();
    assert!(log.contains("only 2000 files"), "{log}");
}
