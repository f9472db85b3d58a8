//! Global storage in a directory whose file system has no hard links, like an SMB share. `strace` fails the calls.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use cairn_tests::store::{self, Tiered};
use cairn_tests::wait::until;
use cairn_tests::{files, skipped};

use crate::global::s3::{SMALL, file, save};

/// An attached `strace`. Dropping it ends the tracing.
struct Tracer(Child);

impl Drop for Tracer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Attaches to all threads of a process. `None` if `strace` is missing or not permitted to attach.
fn attach(command: &mut Command, pid: i32) -> Option<Tracer> {
    command.args(["-f", "-p", &pid.to_string()]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut tracer = Tracer(command.spawn().ok()?);
    let mut lines = BufReader::new(tracer.0.stderr.take()?).lines().map_while(Result::ok);
    lines.find(|line| line.contains("attached"))?;
    // `strace` goes on to report new threads.
    std::thread::spawn(move || lines.for_each(drop));
    Some(tracer)
}

fn assert_archives_despite(faults: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let (tier, trace) = (dir.path().join("tier"), dir.path().join("trace"));
    let url = store::url_of(&tier);
    // A storage-only node needs no hard links for its own copies.
    let cluster = Tiered { nodes: 1, having: &["s1"], ..Tiered::at(&url) }.start();
    let mut strace = Command::new("strace");
    strace.arg("-o").arg(&trace).args(["-e", "trace=linkat,renameat2"]);
    strace.args(faults.iter().map(|fault| format!("--inject={fault}")));
    let Some(_tracer) = attach(&mut strace, cluster.node("s1").pid) else {
        return skipped("strace is missing or not permitted to attach: apt-get install strace, and run as root");
    };
    std::fs::create_dir(&tier).unwrap();
    store::until_reached(&cluster, "n1", 1);
    let file = file(&cluster, "app/state", SMALL, 1);
    save(&cluster, "app/state", &file, &["--ack", "global"]).expect(0);
    files::same(&tier.join(store::until_archived(&cluster, "n1", "app/state", 1)), &file);
    until("no temporary file remains", || store::below(&tier).iter().all(|name| !name.contains('#')).then_some(()));
    // Each fault meets the mark and the manifest.
    let trace = std::fs::read_to_string(trace).unwrap();
    assert!(trace.matches("(INJECTED)").count() >= 2 * faults.len(), "{trace}");
}

#[test]
fn versions_are_archived_without_hard_links() {
    assert_archives_despite(&["linkat:error=EOPNOTSUPP"]);
}

#[test]
fn versions_are_archived_without_hard_links_and_exclusive_renames() {
    assert_archives_despite(&["linkat:error=EPERM", "renameat2:error=EINVAL"]);
}
