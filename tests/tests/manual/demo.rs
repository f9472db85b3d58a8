//! `cairnd demo` runs its whole scenario and cleans up afterwards.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use cairn_tests::cluster::gone;
use cairn_tests::run::Run;
use cairn_tests::wait::until;
use cairn_tests::{bins, files};
use rustix::fs::{CWD, Mode, mkfifoat};

/// Returns a demo command that creates its temporary directory in `folder`.
fn demo(folder: &Path) -> Command {
    let mut command = Command::new(bins::cairnd());
    command.arg("demo").env("TMPDIR", folder).env_remove("CARGO_MANIFEST_DIR");
    command
}

/// Returns the command lines of all processes that mention this directory.
fn processes(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let words = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let words = String::from_utf8_lossy(&words).replace('\0', " ");
        if words.contains(&folder.display().to_string()) {
            found.push(words);
        }
    }
    found
}

/// Asserts that no process and no file remains.
#[track_caller]
fn assert_cleaned_up(folder: &Path) {
    until("every process has exited", || processes(folder).is_empty().then_some(()));
    assert_eq!(std::fs::read_dir(folder).unwrap().count(), 0, "the temporary directory must be removed");
}

#[test]
fn demo_without_arguments_saves_and_restores_its_own_executable() {
    let folder = tempfile::tempdir().unwrap();
    // As under `cargo run -- demo`.
    let output = Run::of(demo(folder.path()).env("CARGO_MANIFEST_DIR", "node")).expect(0).text();
    assert!(output.contains("\n  cargo build") && output.trim_end().ends_with("\n  cairnd dev"), "{output}");
    let digest = files::digest(&bins::cairnd());
    assert!(output.matches(&digest).count() >= 2, "both the save and the load must print the digest: {output}");
    for word in ["n1", "n2", "n3", "s1", "pid", "SIGKILL", "durable", "identical"] {
        assert!(output.contains(word), "{word} is missing: {output}");
    }
    let after_pid = output.split("pid ").skip(1);
    let pids = after_pid.filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok());
    let pids: Vec<i32> = pids.collect();
    assert!(pids.len() >= 3, "expected the pids of the application, its successor and the killed node: {output}");
    assert!(pids.iter().all(|pid| gone(*pid)), "{pids:?}");
    assert_cleaned_up(folder.path());
}

#[test]
fn demo_accepts_any_regular_file() {
    let (folder, input) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = files::sqlite(input.path(), "accounts.db", 500);
    let output = Run::of(demo(folder.path()).arg(&file)).expect(0).text();
    assert!(output.contains(&files::digest(&file)), "{output}");
    assert!(!output.contains("cargo") && output.trim_end().ends_with("\n  cairnd dev"), "{output}");
    let empty = files::random(input.path(), "empty", 0, 0);
    let summary = Run::of(demo(folder.path()).arg(&empty).args(["-o", "json"])).expect(0).json();
    assert_eq!(summary["identical"], true);
    assert_eq!(summary["loaded"]["digest"], files::digest(&empty));
    assert_eq!(summary["killed"]["node"], summary["saved"]["owner"]);
    assert_ne!(summary["loaded"]["owner"], summary["saved"]["owner"]);
    assert_cleaned_up(folder.path());
}

#[test]
fn demo_refuses_an_invalid_source_before_it_creates_anything() {
    let (folder, input) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let fifo = input.path().join("fifo");
    mkfifoat(CWD, &fifo, Mode::from_raw_mode(0o600)).unwrap();
    let unreadable = files::random(input.path(), "sealed", 10, 0);
    std::fs::set_permissions(&unreadable, std::fs::Permissions::from_mode(0o000)).unwrap();
    let mut refused = vec![
        (input.path().to_path_buf(), "not a regular file"),
        (fifo, "not a regular file"),
        (input.path().join("missing"), "No such file"),
    ];
    // Root can read the file regardless of its mode.
    if std::fs::File::open(&unreadable).is_err() {
        refused.push((unreadable, "Permission denied"));
    }
    for (path, why) in refused {
        let output = Run::of(demo(folder.path()).arg(&path)).expect(2).stderr;
        assert!(output.contains(&path.display().to_string()) && output.contains(why), "{output}");
        assert!(output.contains("hint: ") && !output.contains("os error"), "{output}");
    }
    assert_cleaned_up(folder.path());
}

/// Starts a demo and waits until its nodes run.
fn start_demo(folder: &Path) -> Child {
    let mut child = demo(folder).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    lines.find(|line| line.starts_with("s1")).expect("the demo lists its nodes");
    // Keep reading, or the demo would stop on a closed pipe.
    std::thread::spawn(move || lines.count());
    child
}

#[test]
fn demo_leaves_no_processes_after_sigkill_or_sigint() {
    let folder = tempfile::tempdir().unwrap();
    let mut child = start_demo(folder.path());
    child.kill().unwrap();
    child.wait().unwrap();
    until("the demo's nodes have exited", || processes(folder.path()).is_empty().then_some(()));

    let folder = tempfile::tempdir().unwrap();
    let mut child = start_demo(folder.path());
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    child.wait().unwrap();
    assert_cleaned_up(folder.path());
}
