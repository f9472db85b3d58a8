//! The system calls that NFS, SMB and old kernels restrict. `strace` shows them, and makes them fail.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use cairn_tests::confined::{Namespace, can_trace, traced};
use cairn_tests::released::Release;
use cairn_tests::{Cluster, Run, Shared, agent, bins, files, test_each_release};

static CLUSTER: Shared = Shared::new(1, 0);

/// Saves a directory with `count` files in a subdirectory, and returns an empty directory for outputs.
fn save_tree(cluster: &Cluster, name: &str, count: usize) -> PathBuf {
    let home = cluster.scratch().join(name);
    let inner = home.join("saved/inner");
    fs::create_dir_all(&inner).unwrap();
    (0..count).for_each(|number| fs::write(inner.join(format!("file-{number}")), "content").unwrap());
    Run::of(cluster.command("n1", ["save", name, "--replicas", "0"]).arg(home.join("saved"))).expect(0);
    fs::create_dir(home.join("outputs")).unwrap();
    home.join("outputs")
}

fn load(cluster: &Cluster, name: &str, out: &Path) -> Command {
    let mut command = cluster.command("n1", ["load", name, "--out"]);
    command.arg(out);
    command
}

/// Runs `command`, and asserts that NFS would grant all its locks, and that it locks paths that end in `expected`.
#[track_caller]
fn assert_locks_fit_nfs(command: &Command, code: i32, expected: &[&str]) {
    let (run, trace) = traced(&["-e", "trace=/^(open|openat|fcntl|flock)$"], command);
    run.expect(code);
    // The call that opened each descriptor, which is shown as `5</path>`.
    let mut opened: BTreeMap<&str, &str> = BTreeMap::new();
    let mut locked = Vec::new();
    for line in trace.lines() {
        let Some((call, result)) = line.rsplit_once(" = ") else { continue };
        let first = call.split(['(', ',']).nth(1).unwrap_or_default();
        if call.contains(" open") {
            opened.insert(result, call);
        } else if let (true, Some(&open)) = (call.contains("F_DUPFD"), opened.get(first)) {
            opened.insert(result, open);
        } else if call.contains(" flock(") && !call.contains("LOCK_UN") {
            let path = first.split(['<', '>']).nth(1).unwrap();
            let unfit = if call.contains("LOCK_EX") { "O_RDONLY" } else { "O_WRONLY" };
            // NFS locks a directory locally in any mode. That suffices for the runtime directory, which outlives the
            // command.
            assert!(!opened[first].contains(unfit) || Path::new(path).is_dir(), "{}\n{call}", opened[first]);
            locked.push(path);
        }
    }
    for end in expected {
        assert!(locked.iter().any(|path| path.ends_with(end)), "{end} is not among {locked:?}");
    }
}

fn fsck(cairnd: &Path, cluster: &Cluster) -> Command {
    let mut command = Command::new(cairnd);
    command.args(["fsck", "--dir"]).arg(cluster.node("n1").dir);
    command
}

#[test]
fn every_lock_has_the_access_mode_that_nfs_requires() {
    if !can_trace() {
        return;
    }
    let mut cluster = Cluster::start(1, 0);
    let outputs = save_tree(&cluster, "tree", 1);
    let abandoned = format!("cairn-{}.part", "0".repeat(32));
    let hidden = format!(".{abandoned}");
    fs::write(outputs.join(&hidden), "half").unwrap();
    assert_locks_fit_nfs(&load(&cluster, "tree", &outputs.join("out")), 0, &[&hidden, ".lock"]);
    assert_eq!(files::names(&outputs), ["out"]);

    let state = outputs.join("state");
    let words = agent::words("file", &state, &["--replicas", "0", "--lease", "1m"], "echo 1 > \"$CAIRN_STATE\"");
    assert_locks_fit_nfs(&cluster.command("n1", words), 0, &[".state.agent", ".part"]);
    assert_locks_fit_nfs(&load(&cluster, "file", &outputs.join("file")), 0, &[".part"]);

    let node = cluster.node("n1");
    cluster.crash_all();
    assert_locks_fit_nfs(&fsck(&bins::cairnd(), &cluster), 0, &["/lock", "/in-use"]);

    // The node takes its locks, and then exits because its port is in use.
    let _port = TcpListener::bind(&node.endpoint).unwrap();
    File::create(node.dir.join("spool").join(&abandoned)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let mut start = Command::new(bins::cairnd());
    start.args(["start", "--config"]).arg(cluster.dir().join("n1/cairnd.toml"));
    assert_locks_fit_nfs(&start, 1, &["/lock", "/log/LOCK", "/catalogue/db", &abandoned]);
}

test_each_release!(old_and_new_programs_exclude_each_other_from_a_data_directory);

fn old_and_new_programs_exclude_each_other_from_a_data_directory(release: Release) {
    let Some(old) = release.program("cairnd") else { return };
    for (running, checking) in [(&old, &bins::cairnd()), (&bins::cairnd(), &old)] {
        let cluster = Cluster::start_by(running, tempfile::tempdir().unwrap(), 1, 0);
        Run::of(&mut fsck(checking, &cluster)).expect(4);
    }
}

/// Returns how many calls in `trace` are named `call` and mention `text`.
fn count(trace: &str, call: &str, text: &str) -> usize {
    trace.lines().filter(|line| line.contains(&format!(" {call}(")) && line.contains(text)).count()
}

#[test]
fn small_directory_is_synced_without_the_data_of_other_programs() {
    if !can_trace() {
        return;
    }
    let cluster = CLUSTER.get();
    let outputs = save_tree(&cluster, "small", 40);
    let (run, trace) = traced(&["-e", "trace=fsync,syncfs,sync"], &load(&cluster, "small", &outputs.join("out")));
    run.expect(0);
    assert_eq!(count(&trace, "syncfs", "") + count(&trace, "sync", ""), 0, "{trace}");
    let synced = ["/file-", "/inner>", ".part>", "/outputs>"].map(|path| count(&trace, "fsync", path));
    assert_eq!(synced, [40, 1, 1, 1], "{trace}");

    let failing = ["-e", "trace=fsync", "-e", "inject=fsync:error=EIO"];
    let error = traced(&failing, &load(&cluster, "small", &outputs.join("failed"))).0.expect(1).error();
    assert!(error["message"].as_str().unwrap().contains("Input/output error"), "{error}");
    assert_eq!(files::names(&outputs), ["out"]);
}

#[test]
fn large_directory_is_also_synced_file_by_file_before_linux_5_8() {
    const FILES: usize = 1030;
    if !can_trace() {
        return;
    }
    let cluster = CLUSTER.get();
    let outputs = save_tree(&cluster, "large", FILES);
    for (release, fsyncs) in [("5.7.19", FILES), ("5.8.0", 0)] {
        let setup = format!(
            "mount -t tmpfs tmpfs outputs
            echo {release} > release
            mount --bind release /proc/sys/kernel/osrelease"
        );
        let Some(namespace) = Namespace::of_mounts(outputs.parent().unwrap(), &setup) else { return };
        let command = namespace.enter(&load(&cluster, "large", &outputs.join("out")));
        let (run, trace) = traced(&["-e", "trace=fsync,syncfs"], &command);
        run.expect(0);
        assert_eq!((count(&trace, "syncfs", ""), count(&trace, "fsync", "/file-")), (1, fsyncs), "{release}");
    }
}

#[test]
fn file_is_moved_by_a_copy_if_its_file_system_refuses_the_link() {
    if !can_trace() {
        return;
    }
    let cluster = CLUSTER.get();
    // Another mount, an SMB share without hard links, and one that denies them.
    for error in ["EXDEV", "EOPNOTSUPP", "EACCES"] {
        let file = files::random(&cluster.scratch(), error, 1000, 1);
        let digest = files::digest(&file);
        let mut save = cluster.command("n1", ["save", error, "--replicas", "0", "--move"]);
        let inject = format!("inject=linkat:error={error}");
        let (run, trace) = traced(&["-e", "trace=linkat", "-e", &inject], save.arg(&file));
        assert_eq!(run.expect(0).json()["digest"], digest);
        assert!(count(&trace, "linkat", "INJECTED") == 1 && !file.exists(), "{trace}");
    }
}

#[test]
fn write_error_ends_the_agent_and_the_next_one_loads_the_newest_version() {
    if !can_trace() {
        return;
    }
    let cluster = CLUSTER.get();
    for capture in ["closed", "pause"] {
        let state = cluster.scratch().join(capture);
        fs::create_dir(&state).unwrap();
        fs::write(state.join("good"), "1").unwrap();
        let flags = ["--replicas", "0", "--lease", "1m", "--every", "100ms", "--capture", capture];
        let run = |script| cluster.command("n1", agent::words(capture, &state, &flags, script));
        let lost = state.join("lost");
        let failing = ["-P", lost.to_str().unwrap(), "-e", "trace=fsync", "-e", "inject=fsync:error=EIO"];
        let (first, _) = traced(&failing, &run("echo 2 > \"$CAIRN_STATE/lost\"; exec sleep 1000"));
        first.expect(1);
        assert_eq!(Run::of(&mut run("ls \"$CAIRN_STATE\"")).expect(0).text().trim(), "good");
    }
}
