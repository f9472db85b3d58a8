//! Saving from and loading to pipes of unknown length: `pg_dump | cairn save …`, `cairn load --out - | …`.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use cairn_tests::run::peak_kib;
use cairn_tests::site::Site;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, files, run, skipped};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new(3, 0);

/// Limit on the client's peak memory, below the amount of data that it streams.
const PEAK_KIB_MAX: u64 = 48 << 10;
const LARGE: u64 = 64 << 20;

/// Runs `head -c … | cairn save NAME -`.
fn piped(cluster: &Cluster, name: &str, file: &Path, more: &[&str]) -> Run {
    let mut head = Command::new("head").args(["-c", "1G"]).arg(file).stdout(Stdio::piped()).spawn().unwrap();
    let mut save = cluster.command("n1", ["save", name, "-"]);
    let output = save.args(more).stdin(head.stdout.take().unwrap()).output().unwrap();
    head.wait().unwrap();
    output.into()
}

/// Starts a save whose standard input the test writes.
fn start_save(cluster: &Cluster, name: &str) -> Child {
    let mut command = cluster.command("n1", ["save", name, "-"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

#[test]
fn bytes_saved_from_a_pipe_load_unchanged_to_a_pipe() {
    let cluster = CLUSTER.alone();
    for size in [0, 1, files::BLOCK + 1, LARGE] {
        let name = format!("pipe-{size}");
        let file = files::random(&cluster.scratch(), &name, size, size);
        let saved = piped(&cluster, &name, &file, &["--allow-empty"]).expect(0).json();
        assert_eq!((&saved["size"], &saved["kind"]), (&size.into(), &"file".into()));
        assert_eq!(saved["digest"], files::digest(&file));
        let mut load = cluster.command("n2", ["load", &name, "--out", "-"]);
        let mut load = load.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut cmp = Command::new("cmp");
        let same = cmp.arg("-").arg(&file).stdin(load.stdout.take().unwrap()).status().unwrap();
        assert!(same.success() && load.wait().unwrap().success(), "the load of {size} bytes failed or differs");
        assert_eq!(cluster.spooled("n1"), [""; 0]);
    }
}

#[test]
fn load_succeeds_silently_if_the_reader_closes_the_pipe() {
    let cluster = CLUSTER.alone();
    let file = files::random(&cluster.scratch(), "enough", LARGE, 3);
    piped(&cluster, "enough", &file, &[]).expect(0);
    let mut load = cluster.command("n2", ["load", "enough", "--out", "-"]);
    let mut load = load.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    load.stdout.take().unwrap().read_exact(&mut [0; 1000]).unwrap();
    let ended = Run::from(load.wait_with_output().unwrap()).expect(0);
    assert_eq!(ended.stderr, "");
}

#[test]
fn meta_backup_and_inspect_work_through_pipes() {
    let cluster = CLUSTER.alone();
    let made = cluster.cairn("n1", ["meta", "backup", "-"]).expect(0);
    let file = cluster.scratch().join("backup");
    std::fs::write(&file, &made.stdout).unwrap();
    let mut inspect = cluster.command("n2", ["meta", "inspect", "-"]);
    let seen = Run::from(inspect.stdin(File::open(&file).unwrap()).output().unwrap()).expect(0).json();
    let report: Value = serde_json::from_str(&made.stderr).unwrap();
    assert_eq!((&seen, &seen["nodes"]), (&report, &json!(["n1", "n2", "n3"])));
}

#[test]
fn client_memory_stays_bounded_for_a_large_input() {
    let cluster = CLUSTER.alone();
    let file = files::random(&cluster.scratch(), "much", LARGE, 2);
    let mut save = start_save(&cluster, "much");
    let mut input = save.stdin.take().unwrap();
    std::io::copy(&mut File::open(&file).unwrap(), &mut input).unwrap();
    // The client has read everything except the pipe buffer and is still running, so its peak can be measured.
    let peak = peak_kib(save.id());
    drop(input);
    Run::from(save.wait_with_output().unwrap()).expect(0);
    assert!(peak < PEAK_KIB_MAX, "{} MiB", peak >> 10);
}

#[test]
fn save_interrupted_while_reading_leaves_nothing() {
    let cluster = CLUSTER.alone();
    let mut save = start_save(&cluster, "cut");
    let mut input = save.stdin.take().unwrap();
    input.write_all(&vec![7; 3 << 20]).unwrap();
    until("the spool file exists", || (!cluster.spooled("n1").is_empty()).then_some(()));
    // The input stays open, so only the signal can end the read.
    kill_process(Pid::from_raw(i32::try_from(save.id()).unwrap()).unwrap(), Signal::TERM).unwrap();
    let run = Run::from(save.wait_with_output().unwrap()).expect(143);
    assert_eq!(run.error()["code"], "interrupted");
    assert_eq!(cluster.spooled("n1"), [""; 0]);
    cluster.cairn("n1", ["show", "cut"]).expect(3);
    drop(input);
}

#[test]
fn unreadable_input_is_refused() {
    let cluster = CLUSTER.alone();
    let mut save = cluster.command("n1", ["save", "unread", "-"]);
    let run = Run::from(save.stdin(File::open(cluster.scratch()).unwrap()).output().unwrap()).expect(1);
    let error = run.error();
    assert_eq!((&error["code"], &error["outcome"]), (&"io".into(), &"none".into()), "{error}");
    assert!(error["message"].as_str().unwrap().contains("cannot read the input"), "{error}");
    assert_eq!(cluster.spooled("n1"), [""; 0]);
    cluster.cairn("n1", ["show", "unread"]).expect(3);
    let error = piped(&cluster, "unread", Path::new("/dev/null"), &["--move"]).expect(2).error();
    assert!(error["message"].as_str().unwrap().contains("cannot be moved"), "{error}");
}

/// `cairn load --version TYPO … | cairn save NAME -` must not replace the last good version.
#[test]
fn empty_input_is_refused_unless_it_is_allowed() {
    let cluster = CLUSTER.alone();
    let file = files::random(&cluster.scratch(), "good", 10, 5);
    piped(&cluster, "good", &file, &[]).expect(0);
    // A closed standard input behaves like /dev/null.
    for input in ["< /dev/null", "<&-", "< \"$3\"", ": |"] {
        let line = match input.strip_suffix('|') {
            Some(writer) => format!("{writer} | \"$1\" -o json --endpoint \"$2\" save good -"),
            None => format!("\"$1\" -o json --endpoint \"$2\" save good - {input}"),
        };
        let mut shell = Command::new("sh");
        shell.args(["-c", &line, "sh"]).arg(cairn_tests::bins::cairn()).arg(cluster.node("n1").endpoint);
        let empty = files::random(&cluster.scratch(), "empty", 0, 6);
        let error = Run::of(shell.arg(empty).env_remove("CAIRN_EPOCH")).expect(2).error();
        assert!(error["message"].as_str().unwrap().contains("standard input is empty"), "{input}: {error}");
        assert!(error["hint"].as_str().unwrap().contains("--allow-empty"), "{error}");
    }
    assert_eq!(cluster.show("n1", "good")["head"], 1);
    piped(&cluster, "good", Path::new("/dev/null"), &["--allow-empty"]).expect(0);
    assert_eq!(cluster.show("n1", "good")["head"], 2);
}

#[test]
fn repeated_request_id_with_different_bytes_is_a_conflict() {
    let cluster = CLUSTER.alone();
    let one = files::random(&cluster.scratch(), "one", 3 << 20, 3);
    let other = files::random(&cluster.scratch(), "other", 3 << 20, 4);
    let id = ["--request-id", "the-nightly-dump"];
    let first = piped(&cluster, "nightly", &one, &id).expect(0).json();
    let again = piped(&cluster, "nightly", &one, &id).expect(0).json();
    assert_eq!((&first["version"], &first["digest"]), (&again["version"], &again["digest"]));
    assert_eq!(piped(&cluster, "nightly", &other, &id).expect(4).error()["code"], "conflict");
    assert_eq!(cluster.show("n1", "nightly")["head"], 1);
    assert_eq!(cluster.spooled("n1"), [""; 0]);
}

/// A node may crash after it has linked the client's file, and the kernel reports a write error only once. The
/// restarted node must not treat the lost data as durable.
#[test]
fn piped_data_lost_to_a_disk_error_is_not_saved_after_a_node_restart() {
    if !Command::new("strace").args(["-o", "/dev/null", "true"]).status().is_ok_and(|status| status.success()) {
        skipped("strace is missing or not permitted to trace: apt-get install strace");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut site = Site::found(Site::plan(dir.path(), 1, 0, &[], ".").unwrap()).unwrap();
    let endpoint = site.hosts[0].addresses.rpc.clone();
    for (name, fault) in [("kept", "delay_enter=1"), ("lost", "error=EIO")] {
        site.hosts[0].kill();
        site.hosts[0].spawn(&[("CAIRN_CRASH_POINT", "own.adopted:1")]).unwrap();
        site.until_answers(0).unwrap();
        let save = run::cairn(&endpoint, ["save", name, "-", "--replicas", "0"]);
        let mut traced = Command::new("strace");
        traced.args(["-f", "-o", "/dev/null", "-e", "trace=fsync", "-e", &format!("inject=fsync:{fault}:when=1+")]);
        traced.arg(save.get_program()).args(save.get_args()).env_remove("CAIRN_ENDPOINTS").env_remove("CAIRN_EPOCH");
        let mut traced = traced.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // Only a large file is linked.
        traced.stdin.take().unwrap().write_all(&name.as_bytes().repeat(1 << 19)).unwrap();
        until("the node has crashed during the save", || site.hosts[0].ended());
        site.start(0).unwrap();
        let ended = Run::from(traced.wait_with_output().unwrap());
        let shown = Run::of(&mut run::cairn(&endpoint, ["show", name]));
        if name == "kept" {
            assert_eq!(ended.expect(0).json()["digest"], shown.expect(0).json()["versions"][0]["digest"]);
        } else {
            let error = ended.expect(1).error();
            assert!(error["message"].as_str().unwrap().contains("Input/output error"), "{error}");
            assert_eq!(shown.expect(0).json()["versions"], json!([]));
        }
    }
}
