//! A cluster of `cairnd` processes, started with `cairnd dev` as a user would start it.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use cairn_store::digest::Digest;
use cairn_store::disk::{Disk, Found};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::run::Run;
use crate::wait::{WAIT_TIMEOUT, until};
use crate::{bins, ports, run, tied};

/// A node, as listed in `cluster.json`.
#[derive(Clone, Debug)]
pub struct NodeProcess {
    /// Node name.
    pub name: String,
    /// Process id from the most recent start.
    pub pid: i32,
    /// `HOST:PORT` of the RPC service.
    pub endpoint: String,
    /// `HOST:PORT` of the data plane.
    pub data: String,
    /// `HOST:PORT` for health and metrics.
    pub http: String,
    /// Data directory.
    pub dir: PathBuf,
}

/// A running cluster. Dropping it kills all its processes and removes its directory.
pub struct Cluster {
    dev: Child,
    revived: Vec<Child>,
    dir: TempDir,
    /// Additional environment variables for the cluster's processes.
    env: Vec<(String, String)>,
}

impl Cluster {
    /// Starts `nodes` executors and `storage` storage-only nodes, and waits until they are ready.
    pub fn start(nodes: u32, storage: u32) -> Self {
        Self::start_in(tempfile::tempdir().expect("a temporary directory"), nodes, storage)
    }

    /// Like [`Cluster::start`], but in a directory that the test has prepared.
    pub fn start_in(dir: TempDir, nodes: u32, storage: u32) -> Self {
        Self::start_with(dir, nodes, storage, Vec::new())
    }

    /// Like [`Cluster::start_in`], with additional environment variables.
    pub fn start_with(dir: TempDir, nodes: u32, storage: u32, env: Vec<(String, String)>) -> Self {
        let dev = spawn_dev(&bins::cairnd(), dir.path(), nodes, storage, &env);
        Self { dev, revived: Vec::new(), dir, env }
    }

    /// Like [`Cluster::start_in`], with the `cairnd` of another release.
    pub fn start_by(cairnd: &Path, dir: TempDir, nodes: u32, storage: u32) -> Self {
        let dev = spawn_dev(cairnd, dir.path(), nodes, storage, &[]);
        Self { dev, revived: Vec::new(), dir, env: Vec::new() }
    }

    /// Sets the additional environment variables for processes that are started from now on.
    pub fn set_env(&mut self, env: Vec<(String, String)>) {
        self.env = env;
    }

    /// Returns a scratch directory for the test, next to the data directories.
    pub fn scratch(&self) -> PathBuf {
        let path = self.dir.path().join("scratch");
        std::fs::create_dir_all(&path).expect("the scratch directory is writable");
        path
    }

    /// Returns the directory that was passed to `cairnd dev`.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns all nodes.
    pub fn nodes(&self) -> Vec<NodeProcess> {
        let text = std::fs::read_to_string(self.dir.path().join("cluster.json")).expect("cluster.json");
        let json: Value = serde_json::from_str(&text).expect("cluster.json is JSON");
        let text =
            |node: &Value, key: &str| node[key].as_str().unwrap_or_else(|| panic!("no {key}: {node}")).to_owned();
        let node = |node: &Value| {
            let name = text(node, "name");
            let revived = self.revived_pid(&name);
            NodeProcess {
                // A node that has exited has no pid.
                pid: revived.unwrap_or_else(|| i32::try_from(node["pid"].as_i64().unwrap_or(0)).expect("a pid")),
                endpoint: text(node, "endpoint"),
                data: text(node, "data_endpoint"),
                http: text(node, "http"),
                dir: text(node, "dir").into(),
                name,
            }
        };
        json["nodes"].as_array().expect("nodes").iter().map(node).collect()
    }

    /// Returns the node named `name`.
    #[track_caller]
    pub fn node(&self, name: &str) -> NodeProcess {
        self.nodes().into_iter().find(|node| node.name == name).unwrap_or_else(|| panic!("no node {name}"))
    }

    /// Runs `cairn` against one node, with `-o json`.
    #[track_caller]
    pub fn cairn(&self, node: &str, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Run {
        Run::of(&mut self.command(node, args))
    }

    /// Returns the command that [`Cluster::cairn`] would run.
    #[track_caller]
    pub fn command(&self, node: &str, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        run::cairn(&self.node(node).endpoint, args)
    }

    /// Waits until `node` reports a leader, and returns the leader's name.
    pub fn leader(&self, node: &str) -> String {
        until("there is a leader", || {
            let status = self.cairn(node, ["cluster", "status"]);
            (status.code == 0).then(|| status.json()["leader"].as_str().map(str::to_owned)).flatten()
        })
    }

    /// Kills a node with SIGKILL and waits for it to exit.
    pub fn kill(&self, name: &str) {
        let pid = self.node(name).pid;
        let process = Pid::from_raw(pid).expect("a pid");
        kill_process(process, Signal::KILL).expect("the node was running");
        until("the node has exited", || gone(pid).then_some(()));
    }

    /// Sends a signal to a node.
    pub fn signal(&self, name: &str, signal: Signal) {
        let process = Pid::from_raw(self.node(name).pid).expect("the node is running");
        kill_process(process, signal).expect("the node is running");
    }

    /// Restarts a killed node and waits until it replies.
    pub fn revive(&mut self, name: &str) {
        self.revive_by(&bins::cairnd(), name);
    }

    /// Like [`Cluster::revive`], with the `cairnd` of another release.
    pub fn revive_by(&mut self, cairnd: &Path, name: &str) {
        self.spawn_node(cairnd, name);
        until("the restarted node replies", || (self.cairn(name, ["node", "ls"]).code == 0).then_some(()));
    }

    /// Starts a node's process without waiting for it.
    pub fn spawn_node(&mut self, cairnd: &Path, name: &str) {
        let config = self.dir.path().join(name).join("cairnd.toml");
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join(name).join("revived.log"))
            .expect("a log file");
        let mut command = Command::new(cairnd);
        command.arg("start").arg("--config").arg(&config).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        command.args(down_after_flags(&config)).envs(variables(&self.env));
        let child = tied::spawn(command);
        std::fs::write(self.dir.path().join(name).join("revived.pid"), child.id().to_string()).expect("a pid file");
        self.revived.push(child);
    }

    /// Waits until `node ls` on node `at` shows `name` in `state`.
    pub fn until_state(&self, at: &str, name: &str, state: &str) {
        until(&format!("{name} is {state}"), || {
            let listed = self.cairn(at, ["node", "ls"]);
            let is = |node: &Value| node["name"] == name && node["state"] == state;
            (listed.code == 0 && listed.json()["nodes"].as_array().is_some_and(|all| all.iter().any(is)))
                .then_some(())
        });
    }

    /// Returns the output of `cairn show` for a segment.
    #[track_caller]
    pub fn show(&self, node: &str, name: &str) -> Value {
        self.cairn(node, ["show", name]).expect(0).json()
    }

    /// Returns the holders of the newest version and the states of their copies, as reported by `node`.
    #[track_caller]
    pub fn holders(&self, node: &str, name: &str) -> Vec<(String, String)> {
        let text = |value: &Value| value.as_str().expect("a string").to_owned();
        let shown = self.show(node, name);
        let holders = shown["holders"].as_array().expect("holders");
        holders.iter().map(|h| (text(&h["node"]), text(&h["state"]))).collect()
    }

    /// Returns the names of the files that applications or commands left in a node's spool.
    pub fn spooled(&self, node: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.node(node).dir.join("spool")).expect("a spool");
        let names = entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned());
        names.filter(|name| name != ".node").collect()
    }

    /// Returns the parts of a node's journal.
    pub fn journal(&self, node: &str) -> Vec<PathBuf> {
        let entries =
            std::fs::read_dir(self.node(node).dir.join("segments")).expect("the node's directory of copies");
        let paths = entries.flatten().map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "journal")).collect()
    }

    /// Waits until no running node has a journal. After a kill, it would bring back small copies that were damaged or
    /// deleted.
    pub fn until_journals_are_empty(&self) {
        let is_empty = |node: &NodeProcess| gone(node.pid) || self.journal(&node.name).is_empty();
        until("the journals are empty", || self.nodes().iter().all(is_empty).then_some(()));
    }

    /// Returns the paths of all plain copies on a node, including partial ones.
    pub fn copies(&self, node: &str) -> Vec<PathBuf> {
        fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                let path = entry.path();
                match path.is_dir() {
                    true => walk(&path, found),
                    false if path.extension().is_some_and(|e| e == "seg") => found.push(path),
                    false => {}
                }
            }
        }
        let mut found = Vec::new();
        walk(&self.node(node).dir.join("segments"), &mut found);
        found
    }

    /// Returns whether `node` has a plain or patched copy whose bytes have this digest.
    pub fn holds(&self, node: &str, digest: &str) -> bool {
        let (disk, mut holds) = (Disk::unchecked(&self.node(node).dir), false);
        let read = |copy| {
            let content = disk.open_to_verify(copy).ok()?.content;
            let mut bytes = vec![0; usize::try_from(content.size()).ok()?];
            content.read_exact_at(&mut bytes, 0).ok().map(|()| Digest::of(&bytes).to_string())
        };
        let surveyed = disk.survey(&mut |found| {
            holds |= matches!(found, Found::Copy(info) if read(info.copy).is_some_and(|read| read == digest));
            Ok(())
        });
        surveyed.is_ok() && holds
    }

    /// Returns the path of the plain copy on `node` whose bytes have this digest.
    pub fn copy_on(&self, node: &str, digest: &str) -> Option<PathBuf> {
        // Skip files that are deleted during the search.
        let is = |path: &PathBuf| crate::files::digest_of(path).is_ok_and(|found| found == digest);
        self.copies(node).into_iter().find(is)
    }

    fn revived_pid(&self, name: &str) -> Option<i32> {
        std::fs::read_to_string(self.dir.path().join(name).join("revived.pid")).ok()?.parse().ok()
    }

    /// Kills all processes at the same time and restarts the cluster.
    pub fn crash_all_and_restart(&mut self, nodes: u32, storage: u32) {
        self.crash_all();
        self.dev = spawn_dev(&bins::cairnd(), self.dir.path(), nodes, storage, &self.env);
    }

    /// Kills all processes at the same time. Nodes can then be restarted individually with [`Cluster::revive`].
    pub fn crash_all(&mut self) {
        for node in self.nodes() {
            if let Some(process) = Pid::from_raw(node.pid) {
                let _ = kill_process(process, Signal::KILL);
            }
        }
        self.end();
        for node in self.nodes() {
            let _ = std::fs::remove_file(self.dir.path().join(&node.name).join("revived.pid"));
        }
    }

    fn end(&mut self) {
        let _ = self.dev.kill();
        let _ = self.dev.wait();
        for mut child in self.revived.drain(..) {
            let _ = child.kill();
            let _ = child.wait();
        }
        for node in self.nodes() {
            until("every process has exited", || gone(node.pid).then_some(()));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.nodes() {
                let log =
                    std::fs::read_to_string(self.dir.path().join(&node.name).join("cairnd.log")).unwrap_or_default();
                let tail: Vec<&str> = log.lines().rev().take(15).collect();
                let tail: Vec<&str> = tail.into_iter().rev().collect();
                eprintln_lines(&node.name, &tail);
            }
            let _ = self.dev.kill();
            let _ = self.dev.wait();
            self.revived.iter_mut().for_each(|child| drop(child.kill()));
        } else {
            self.end();
        }
    }
}

#[allow(clippy::print_stderr, reason = "prints the end of the node logs when a test fails")]
fn eprintln_lines(name: &str, lines: &[&str]) {
    for line in lines {
        eprintln!("{name}: {line}");
    }
}

/// Returns whether a process has exited. A zombie counts as exited.
pub fn gone(pid: i32) -> bool {
    let Some(process) = Pid::from_raw(pid) else { return true };
    if test_kill_process(process).is_err() {
        return true;
    }
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let zombie = stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('Z')) || stat.is_empty();
    // The ports and locks of a process stay held until its last thread has exited.
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    zombie && threads <= 1
}

fn variables(env: &[(String, String)]) -> impl Iterator<Item = (&String, &String)> {
    env.iter().map(|(key, value)| (key, value))
}

/// Returns flags that raise `limits.down_after`. `cairnd dev` sets it to two seconds, which a single fsync can take
/// on a busy disk. A configuration that the test wrote is not overridden.
fn down_after_flags(config: &Path) -> &'static [&'static str] {
    let is_ours = std::fs::read_to_string(config).is_ok_and(|text| !text.starts_with("# Made by `cairnd dev`"));
    if is_ours { &[] } else { &["--set", "limits.down_after=5s"] }
}

fn spawn_dev(cairnd: &Path, dir: &Path, nodes: u32, storage: u32, env: &[(String, String)]) -> Child {
    let mut command = Command::new(cairnd);
    command.envs(variables(env));
    // An existing cluster keeps its ports.
    let is_new = !dir.join("cluster.json").exists() && !dir.join("n1").exists();
    let ports = u16::try_from(3 * (nodes + storage)).expect("a small cluster");
    let base = if is_new { ports::reserve(ports).start } else { 0 };
    command.arg("dev").arg("--dir").arg(dir).args(["--base-port", &base.to_string()]);
    command.args(["--nodes", &nodes.to_string(), "--storage-nodes", &storage.to_string()]);
    command.args(down_after_flags(&dir.join("n1/cairnd.toml")));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut dev = tied::spawn(command);
    let stdout = dev.stdout.take().expect("stdout is piped");
    let (notify, ready) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if line == "ready" {
                let _ = notify.send(());
            }
        }
    });
    let stderr = dev.stderr.take().expect("stderr is piped");
    let errors = std::thread::spawn(move || {
        let mut text = String::new();
        let _ = BufReader::new(stderr).read_to_string(&mut text);
        text
    });
    if ready.recv_timeout(WAIT_TIMEOUT).is_err() {
        let _ = dev.kill();
        let _ = dev.wait();
        panic!("dev did not become ready: {}", errors.join().unwrap_or_default());
    }
    dev
}
