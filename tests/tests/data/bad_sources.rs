//! A source that cannot be saved gives a clear error. Nothing is committed, the name stays free, the source is
//! unchanged and the spool is empty.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_tests::{Cluster, Run, Shared, files, skipped};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::Value;

static CLUSTER: Shared = Shared::new(3, 0);

fn save(cluster: &Cluster, name: &str, file: &Path, more: &[&str]) -> Run {
    let mut command = cluster.command("n1", ["save", name]);
    Run::of(command.arg(file).args(more))
}

/// Stops a test's background writer when dropped, even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Asserts that the save failed with the given error and had no effect.
fn assert_refused(cluster: &Cluster, name: &str, run: Run, exit: i32, code: &str, why: &str) -> Value {
    let run = run.expect(exit);
    assert!(run.stdout.is_empty());
    let error = run.error();
    assert_eq!((&error["code"], &error["outcome"]), (&code.into(), &"none".into()), "{error}");
    assert!(error["message"].as_str().unwrap().contains(why), "{why:?} is not in {error}");
    assert_name_free(cluster, name);
    error
}

/// Asserts that the name is not registered and that a first save under it succeeds.
fn assert_name_free(cluster: &Cluster, name: &str) {
    assert_eq!(cluster.cairn("n1", ["show", name]).expect(3).error()["code"], "not_found");
    let file = files::random(&cluster.scratch(), &format!("proof-{name}"), 10, 1);
    let saved = save(cluster, name, &file, &["--if-version", "0"]).expect(0).json();
    assert_eq!(saved["version"], 1);
}

#[test]
fn missing_or_special_source_is_refused() {
    let cluster = CLUSTER.get();
    let dir = cluster.scratch().join("odd");
    fs::create_dir(&dir).unwrap();
    let at = |name: &str| dir.join(name);
    symlink("nowhere", at("dangling")).unwrap();
    symlink(".", at("to-folder")).unwrap();
    mknodat(CWD, at("fifo"), FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
    let _socket = UnixListener::bind(at("socket")).unwrap();
    let cases = [
        ("missing", 1, "io", "No such file"),
        ("dangling", 1, "io", "No such file"),
        ("fifo", 2, "invalid", "is a pipe"),
        ("socket", 2, "invalid", "is a socket"),
        ("/dev/zero", 2, "invalid", "is a device"),
        ("/dev/null", 2, "invalid", "is a device"),
        ("missing/below", 1, "io", "No such file"),
    ];
    for (index, (file, exit, code, why)) in cases.into_iter().enumerate() {
        for (how, more) in [("copied", &[][..]), ("moved", &["--move"][..])] {
            let name = format!("odd-{how}-{index}");
            let error = assert_refused(&cluster, &name, save(&cluster, &name, &at(file), more), exit, code, why);
            assert!(error["message"].as_str().unwrap().contains(file.trim_start_matches('.')), "{error}");
            assert!(error["hint"].is_string(), "{error}");
        }
    }
    // A directory is refused if it contains a special file, or with `--move`.
    for (index, file) in [".", "to-folder"].into_iter().enumerate() {
        for (how, more, why) in [("tree", &[][..], "fifo is a pipe"), ("moved", &["--move"][..], "is a directory")] {
            let name = format!("folder-{how}-{index}");
            assert_refused(&cluster, &name, save(&cluster, &name, &at(file), more), 2, "invalid", why);
        }
    }
    for name in ["fifo", "socket", "dangling", "to-folder"] {
        assert!(at(name).symlink_metadata().is_ok(), "{name} must still exist");
    }
}

#[test]
fn unreadable_source_is_refused() {
    const NOBODY: u32 = 65534;
    let cluster = CLUSTER.get();
    let file = files::random(&cluster.scratch(), "secret", 1000, 3);
    fs::set_permissions(&file, Permissions::from_mode(0o000)).unwrap();
    let mut command = cluster.command("n1", ["save", "secret"]);
    command.arg(&file);
    if rustix::process::getuid().is_root() {
        // Root can read every file, so run as another user. That user must be able to execute the program.
        command.uid(NOBODY).gid(NOBODY);
        let probe = std::process::Command::new(cairn_tests::bins::cairn()).arg("--version").uid(NOBODY).output();
        if !probe.is_ok_and(|output| output.status.success()) {
            skipped("another user cannot run the program from the build directory");
            return;
        }
    }
    let run = Run::of(&mut command);
    assert_refused(&cluster, "secret", run, 1, "io", "Permission denied");
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    assert_eq!(fs::metadata(&file).unwrap().len(), 1000);
}

#[test]
fn file_modified_during_the_read_is_not_saved() {
    let cluster = CLUSTER.get();
    let path = files::random(&cluster.scratch(), "restless", 64 << 20, 4);
    let file = fs::File::options().write(true).open(&path).unwrap();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _end = StopOnDrop(&stop);
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                file.write_all_at(b"x", 1 << 20).unwrap();
            }
        });
        assert_refused(
            &cluster,
            "restless",
            save(&cluster, "restless", &path, &[]),
            1,
            "io",
            "changed while it was read",
        );
        // With `--move` the node reads the file and detects the change.
        let run = save(&cluster, "restless-moved", &path, &["--move"]);
        // The client detects it instead if the file changes before the move.
        let code = run.error()["code"].as_str().unwrap().to_owned();
        assert!(["internal", "io"].contains(&code.as_str()), "{code}");
        assert_refused(&cluster, "restless-moved", run, 1, &code, "changed while it was");
        assert_eq!(fs::metadata(&path).unwrap().len(), 64 << 20, "the file must stay in place");
    });
}

#[test]
fn file_that_keeps_growing_is_refused() {
    let cluster = CLUSTER.get();
    let path = files::random(&cluster.scratch(), "growing", 16 << 20, 5);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _end = StopOnDrop(&stop);
        scope.spawn(|| {
            let mut file = fs::File::options().append(true).open(&path).unwrap();
            while !stop.load(Ordering::Relaxed) {
                file.write_all(b"more").unwrap();
            }
        });
        let run = save(&cluster, "growing", &path, &[]);
        assert_refused(&cluster, "growing", run, 1, "io", "changed while it was read");
    });
}

#[test]
fn refused_save_leaves_its_source_unchanged() {
    let cluster = CLUSTER.get();
    let file = files::random(&cluster.scratch(), "kept", 3 * files::BLOCK, 6);
    fs::set_permissions(&file, Permissions::from_mode(0o604)).unwrap();
    let (digest, before) = (files::digest(&file), fs::metadata(&file).unwrap());
    // The cluster refuses these saves after the bytes are already in the spool.
    for more in [&["--if-version", "4"][..], &["--if-version", "4", "--move"], &["--replicas", "9", "--move"]] {
        let error = save(&cluster, "kept", &file, more);
        assert!([4, 7].contains(&error.code), "{error:?}");
        let after = fs::metadata(&file).unwrap();
        assert_eq!(files::digest(&file), digest);
        assert_eq!(after.permissions(), before.permissions());
        assert_eq!(after.modified().unwrap(), before.modified().unwrap());
    }
    assert_name_free(&cluster, "kept");
    // `--move` removes the source only when the save succeeds.
    save(&cluster, "kept", &file, &["--move"]).expect(0);
    assert!(!file.exists());
    let out = cluster.scratch().join("kept.out");
    let args = ["load".as_ref(), "kept".as_ref(), "--out".as_ref(), out.as_os_str()];
    cluster.cairn("n2", args).expect(0);
    assert_eq!(files::digest(&out), digest);
}
