//! A watch on any node reports every committed change in order and at least once. It also reports a gap in the
//! history.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

use cairn_tests::wait::WAIT_TIMEOUT;
use cairn_tests::{Cluster, Run, Shared, prepared, run};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

static CLUSTER: Shared = Shared::new(3, 0);

/// A running `cairn watch`.
struct Watcher {
    child: Child,
    lines: Receiver<String>,
}

impl Watcher {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child, lines }
    }

    /// Returns the next event and asserts that it has all keys.
    #[track_caller]
    fn next(&self) -> Value {
        let line = self.lines.recv_timeout(WAIT_TIMEOUT).unwrap();
        let event: Value = serde_json::from_str(&line).unwrap();
        let keys: Vec<&String> = event.as_object().unwrap().keys().collect();
        assert_eq!(keys, ["at", "epoch", "name", "owner", "revision", "type", "version"], "{line}");
        event
    }

    fn end(mut self) -> i32 {
        assert_eq!(
            self.lines.recv_timeout(WAIT_TIMEOUT),
            Err(RecvTimeoutError::Disconnected),
            "expected no further output"
        );
        self.child.wait().unwrap().code().unwrap()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn save(cluster: &Cluster, node: &str, name: &str, keep: &str) {
    let file = cluster.scratch().join(name.replace('/', "-"));
    fs::write(&file, name).unwrap();
    let args = ["--keep", keep, "--replicas", "1"];
    Run::of(cluster.command(node, ["save", name]).arg(file).args(args)).expect(0);
}

/// Formats an event without its revision and time.
fn short(event: &Value) -> String {
    let text = |key: &str| event[key].as_str().map_or_else(|| event[key].to_string(), str::to_owned);
    ["type", "name", "version", "epoch", "owner"].map(text).join(" ")
}

#[test]
fn watch_reports_every_change_in_order_and_replays_from_any_revision() {
    let cluster = CLUSTER.get();
    save(&cluster, "n1", "watched/a", "1");
    save(&cluster, "n1", "watched/a", "1");
    save(&cluster, "n1", "unwatched", "1");
    cluster.cairn("n1", ["pin", "watched/a", "--version", "2"]).expect(0);
    cluster.cairn("n1", ["unpin", "watched/a"]).expect(0);
    cluster.cairn("n2", ["claim", "watched/a"]).expect(0);
    cluster.cairn("n2", ["release", "watched/a", "--epoch", "2"]).expect(0);
    cluster.cairn("n3", ["rm", "watched/a", "--yes"]).expect(0);
    let watcher = Watcher::start(&mut cluster.command("n3", ["watch", "watched/", "--from", "1"]));
    let expected = [
        "created watched/a null 1 n1",
        "version watched/a 1 1 n1",
        "version watched/a 2 1 n1",
        "removed watched/a 1 1 n1",
        "pinned watched/a 2 1 n1",
        "unpinned watched/a 2 1 n1",
        "owner watched/a 2 2 n2",
        "owner watched/a 2 2 null",
        "removed watched/a null 2 null",
    ];
    let events: Vec<Value> = expected.iter().map(|_| watcher.next()).collect();
    assert_eq!(events.iter().map(short).collect::<Vec<_>>(), expected);
    let revisions: Vec<u64> = events.iter().map(|event| event["revision"].as_u64().unwrap()).collect();
    assert!(revisions.is_sorted());
    assert!(events.iter().all(|event| event["at"].as_str().unwrap().ends_with('Z')));
    // Replay on another node from a revision with two changes: both are repeated, and no earlier one.
    assert_eq!(revisions[2], revisions[3]);
    let again =
        Watcher::start(&mut cluster.command("n1", ["watch", "watched/", "--from", &revisions[2].to_string()]));
    for event in &events[2..] {
        assert_eq!(again.next(), *event);
    }
}

#[test]
fn watch_starts_at_the_current_revision_and_survives_the_loss_of_its_node() {
    let mut cluster = Cluster::start(3, 0);
    save(&cluster, "n2", "before", "2");
    let endpoints = ["n1", "n2"].map(|name| cluster.node(name).endpoint).join(",");
    let watcher = Watcher::start(&mut run::cairn(&endpoints, ["watch"]));
    let connected = |sent: &mut u64| {
        // Changes made before the watch has started are not reported.
        *sent += 1;
        save(&cluster, "n2", &format!("now-{sent}"), "2");
        watcher.lines.try_recv().ok()
    };
    let mut sent = 0;
    let first = cairn_tests::wait::until("the watch has started", || connected(&mut sent));
    assert!(!first.contains("before"), "{first}");
    cluster.kill("n1");
    save(&cluster, "n2", "after", "2");
    while watcher.next()["name"] != "after" {}
    assert_eq!(short(&watcher.next()), "version after 1 1 n2");
    // The exit code shows the interruption.
    kill_process(Pid::from_child(&watcher.child), Signal::INT).unwrap();
    assert_eq!(watcher.end(), 130);
    cluster.revive("n1");
}

#[test]
fn watch_from_a_compacted_revision_ends_with_relist() {
    let every = ["n1", "n2", "n3"].map(|node| (node, "raft.snapshot_every", "40"));
    let mut cluster = prepared::start(3, 0, &every);
    save(&cluster, "n1", "a", "2");
    for _ in 0..60 {
        cluster.cairn("n1", ["pin", "a", "--version", "1"]).expect(0);
        cluster.cairn("n1", ["unpin", "a"]).expect(0);
    }
    cluster.kill("n3");
    cluster.revive("n3");
    let watcher = Watcher::start(&mut cluster.command("n3", ["watch", "--from", "1"]));
    let relist = watcher.next();
    assert_eq!((&relist["type"], &relist["name"]), (&"relist".into(), &Value::Null), "{relist}");
    let next = relist["revision"].as_u64().unwrap();
    assert!(next > 120, "{relist}");
    assert_eq!(watcher.end(), 0);
    // A watch from the reported revision works, including on a node that was never down.
    cluster.cairn("n1", ["pin", "a", "--version", "1"]).expect(0);
    for node in ["n1", "n3"] {
        let watcher = Watcher::start(&mut cluster.command(node, ["watch", "--from", &next.to_string()]));
        assert_eq!(short(&watcher.next()), "pinned a 1 1 n1", "{node}");
    }
    // A future revision must come from a different history.
    let watcher = Watcher::start(&mut cluster.command("n1", ["watch", "--from", "1000000"]));
    assert_eq!(watcher.next()["type"], "relist");
}

#[test]
fn watch_exits_on_a_closed_pipe_and_rejects_invalid_arguments() {
    let cluster = CLUSTER.get();
    save(&cluster, "n1", "read/a", "2");
    let mut command = cluster.command("n1", ["watch", "read/", "--from", "1"]);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("created"), "{line}");
    // The watch detects the closed pipe without a further event.
    assert_eq!(child.wait().unwrap().code(), Some(0));
    for wrong in [["watch", "../x"], ["watch", "--from=yesterday"], ["watch", "--from=-1"]] {
        assert_eq!(cluster.cairn("n1", wrong).expect(2).error()["code"], "invalid", "{wrong:?}");
    }
    let silent = run::cairn("127.0.0.1:1", ["watch", "--timeout", "100ms"]).output().unwrap();
    assert_eq!(Run::from(silent).expect(5).error()["code"], "unavailable");
}
