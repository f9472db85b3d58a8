//! A data directory on a read-only or full disk: the errors that `cairnd start` reports, and the files that it leaves
//! unchanged.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use cairn_client::{Client, ErrorKind, LoadOptions, Patch, SaveOptions, Source};
use cairn_tests::agent::{Agent, words};
use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, ports, run, tied};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Disk size in bytes: enough for one node and little more.
const DISK: u64 = 96 << 20;

/// A single-node cluster. Its data directory is `data` in `dir`.
struct SingleNode {
    dir: TempDir,
    config: PathBuf,
    endpoint: String,
}

impl SingleNode {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut ports = ports::reserve(3);
        let mut address = || format!("127.0.0.1:{}", ports.next().unwrap());
        let (rpc, data, http) = (address(), address(), address());
        let config = dir.path().join("cairnd.toml");
        let text = format!(
            "[node]\nname = \"alone\"\ndir = \"data\"\n[listen]\nrpc = \"{rpc}\"\ndata = \"{data}\"\nhttp = \"{http}\"\n"
        );
        fs::write(&config, text).unwrap();
        Self { dir, config, endpoint: rpc }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn cairnd(&self, verb: &str) -> Command {
        let mut command = Command::new(bins::cairnd());
        command.arg(verb).arg("--config").arg(&self.config);
        command
    }

    /// Asserts that the node fails to start and that its error contains all of `words`.
    #[track_caller]
    fn assert_start_fails(&self, words: &[&str]) {
        let stderr = Run::of(&mut self.cairnd("start")).expect(1).stderr;
        let last = stderr.find("error: ").map(|at| &stderr[at..]).unwrap_or_default();
        for word in words {
            assert!(last.contains(word), "{word:?} in {stderr}");
        }
    }

    /// Runs the node until it replies, then stops it with `signal`.
    fn run(&self, signal: Signal) {
        let mut node = self.start();
        kill_process(Pid::from_child(&node.0), signal).unwrap();
        node.0.wait().unwrap();
    }

    /// Starts the node and waits until it replies.
    fn start(&self) -> Running {
        let log = fs::File::create(self.dir.path().join("log")).unwrap();
        let mut node = Running(self.cairnd("start").stdout(Stdio::null()).stderr(log).spawn().unwrap());
        until("the node replies", || {
            assert!(
                node.0.try_wait().unwrap().is_none(),
                "{}",
                fs::read_to_string(self.dir.path().join("log")).unwrap()
            );
            (Run::of(&mut run::cairn(&self.endpoint, ["node", "ls", "--timeout", "2s"])).code == 0).then_some(())
        });
        node
    }
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    entries
}

#[test]
fn read_only_data_directory_is_reported_and_left_unchanged() {
    let node = SingleNode::new();
    Run::of(&mut node.cairnd("init")).expect(0);
    let data = node.data();
    let Some(_mounted) = Mount::read_only(&data, &data) else { return };
    let before = entries(&data.join("log"));
    node.assert_start_fails(&["Read-only file system", "hint: make the file system writable", "nothing was changed"]);
    assert_eq!(entries(&data.join("log")), before);
}

#[test]
fn full_disk_fails_the_first_start_but_not_a_restart() {
    let node = SingleNode::new();
    let data = node.data();
    let Some(disk) = Mount::small(&data, DISK) else { return };
    Run::of(&mut node.cairnd("init")).expect(0);
    let filler = disk.fill("filler", 0);
    node.assert_start_fails(&["No space left on device", "hint: free some disk space"]);
    fs::remove_file(&filler).unwrap();
    node.run(Signal::TERM);

    // The log's reserved space is enough to open it, so an operator can then use the node to free space.
    disk.fill("filler", 0);
    node.run(Signal::TERM);
    node.run(Signal::KILL);
    node.run(Signal::TERM);
}

#[test]
fn node_exits_when_its_data_directory_disappears() {
    let node = SingleNode::new();
    Run::of(&mut node.cairnd("init")).expect(0);
    let mut running = node.start();
    fs::rename(node.data(), node.dir.path().join("moved")).unwrap();
    let status = until("the node exits", || running.0.try_wait().unwrap());
    assert_eq!(status.code(), Some(1));
    let log = fs::read_to_string(node.dir.path().join("log")).unwrap();
    assert!(log.contains("data has disappeared"), "{log}");
}

#[test]
fn agent_reports_a_full_disk_and_saves_once_space_is_freed() {
    let node = SingleNode::new();
    let Some(disk) = Mount::small(&node.data(), DISK) else { return };
    Run::of(&mut node.cairnd("init")).expect(0);
    let _running = node.start();
    let state = node.dir.path().join("state");
    // Each new state fits on the disk, but not in the space that the filler leaves.
    let script = r#"
        trap 'exit 0' TERM
        trap 'head -c 4000000 /dev/urandom > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"' USR2
        echo small > "$CAIRN_STATE"; echo ready
        while :; do sleep 0.1; done
    "#;
    let more = ["--every", "200ms", "--replicas", "0", "--keep", "1"];
    let mut agent = Agent::start(run::cairn(&node.endpoint, words("app", &state, &more, script)));
    agent.until("saved");
    let filler = disk.fill("filler", 2 << 20);
    agent.signal(Signal::USR2);
    let failed = agent.until("save_failed");
    assert!(failed["message"].as_str().unwrap().contains("no space for 4000000 bytes (free space"), "{failed}");
    fs::remove_file(&filler).unwrap();
    assert_eq!(agent.until("saved")["version"], 2);
    assert_eq!((agent.count("started"), agent.count("ended")), (1, 0), "{:?}", agent.all());
    agent.signal(Signal::TERM);
    agent.end().expect(0);
}

#[test]
fn full_disk_postpones_a_compaction_and_then_refuses_patches() {
    const MIB: u64 = 1 << 20;
    let node = SingleNode::new();
    let Some(disk) = Mount::small(&node.data(), DISK + 32 * MIB) else { return };
    Run::of(&mut node.cairnd("init")).expect(0);
    let (_running, runtime) = (node.start(), tokio::runtime::Runtime::new().unwrap());
    let (client, mut state) = (Client::new([node.endpoint.clone()]), vec![1; 8 * MIB as usize]);
    let save = |source| runtime.block_on(client.save_with("state", source, SaveOptions::new().replicas(0).keep(1)));
    let mut digest = save(Source::bytes(state.clone())).unwrap().digest();
    let mut write = |byte: u8, length: u64| {
        let patch = Patch::new(digest, 8 * MIB).write(0, vec![byte; length as usize]);
        digest = save(Source::patch(patch)).map_err(|error| error.kind())?.digest();
        state[..length as usize].fill(byte);
        assert!(runtime.block_on(client.load_bytes("state", LoadOptions::new())).unwrap().1 == state);
        Ok(())
    };
    let until_logged = |text| {
        until(text, || fs::read_to_string(node.dir.path().join("log")).unwrap().contains(text).then_some(()));
    };

    // Beyond the reserve of 64 MiB, the patches fit but a new base does not.
    let filler = disk.fill("filler", (64 + 11) * MIB);
    assert_eq!([write(2, 3 * MIB), write(3, 2 * MIB)], [Ok(()), Ok(())]);
    until_logged("failed to compact a stack");
    assert_eq!(write(4, 4 * MIB), Err(ErrorKind::Durability));
    fs::remove_file(filler).unwrap();
    assert_eq!(write(5, 1), Ok(()));
    until_logged("compacted a stack");
    assert_eq!(write(6, 9), Ok(()));
}

#[test]
fn follower_catches_up_after_its_disk_loses_acknowledged_log_entries() {
    let mut cluster = Cluster::start(3, 0);
    let leader = cluster.leader("n1");
    let followers: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != leader).collect();
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    let save = |cluster: &Cluster, name: &str| {
        let mut command = cluster.command(&leader, ["save", name, "--replicas", "0"]);
        Run::of(command.arg(&file)).expect(0);
    };
    save(&cluster, "app/one");
    cluster.show(followers[0], "app/one");
    cluster.kill(followers[0]);
    // Simulate a disk that acknowledges writes before they are durable.
    let log = cluster.node(followers[0]).dir.join("log");
    let chunks = fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path());
    let newest = chunks.filter(|path| path.extension().is_some_and(|ext| ext == "wal")).max().unwrap();
    let newest = fs::File::options().write(true).open(newest).unwrap();
    newest.set_len(newest.metadata().unwrap().len() - 500).unwrap();
    cluster.revive(followers[0]);

    // The quorum now depends on this follower, which must have all entries.
    cluster.kill(followers[1]);
    save(&cluster, "app/two");
    assert_eq!(cluster.leader(followers[0]), leader);
    for name in ["app/one", "app/two"] {
        cluster.show(followers[0], name);
    }
}

#[test]
fn node_keeps_running_when_its_log_output_cannot_be_written() {
    let cluster = Cluster::start(1, 0);
    cluster.kill("n1");
    let full = || fs::File::options().write(true).open("/dev/full").unwrap();
    let mut start = Command::new(bins::cairnd());
    start.args(["start", "--set", "log.level=debug", "--config"]).arg(cluster.dir().join("n1/cairnd.toml"));
    start.stdin(Stdio::null()).stdout(full()).stderr(full());
    let mut node = tied::spawn(start);
    let state = files::random(&cluster.scratch(), "state", 1000, 1);
    Run::of(cluster.command("n1", ["save", "app", "--replicas", "0"]).arg(&state)).expect(0);
    kill_process(Pid::from_child(&node), Signal::TERM).unwrap();
    assert!(node.wait().unwrap().success());
    // A command whose purpose is to print must still fail.
    let printed = Command::new(bins::cairnd()).args(["config", "default"]).stdout(full()).output().unwrap();
    assert_eq!(printed.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&printed.stderr).contains("No space left"), "{printed:?}");
}
