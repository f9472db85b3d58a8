//! Helpers shared by the tests.

use std::fs;
use std::io::{BufRead, BufReader};
use std::mem::ManuallyDrop;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use tokio::net::TcpSocket;

/// Time-out of every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn cairnd(words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairnd"));
    command.args(words).env_remove("CAIRN_LOG_LEVEL");
    command
}

pub(crate) fn run(words: &[&str]) -> Output {
    cairnd(words).output().unwrap()
}

/// Returns the exit code and stderr.
pub(crate) fn code_and_stderr(output: &Output) -> (i32, String) {
    (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Asserts the exit code, and that stderr has an error, a hint and all of `words`.
pub(crate) fn refused(output: &Output, exit: i32, words: &[&str]) {
    let (code, text) = code_and_stderr(output);
    assert_eq!(code, exit, "{text}");
    assert!(text.contains("error: ") && text.contains("hint: "), "{text}");
    for word in words {
        assert!(text.contains(word), "{word} is not in: {text}");
    }
}

/// Reserves a free port until this process exits. The socket does not listen, so a node can bind the port beside it.
/// A listener would block the port even after its drop, while a child of another thread has yet to execute its program.
fn reserve_address() -> SocketAddr {
    let socket = ManuallyDrop::new(TcpSocket::new_v4().unwrap());
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.local_addr().unwrap()
}

/// Writes a configuration with three reserved ports.
pub(crate) fn config(dir: &Path, more: &str) -> PathBuf {
    let address = [(); 3].map(|()| reserve_address());
    let file = dir.join("c.toml");
    let text = format!(
        "[node]\nname = \"n1\"\ndir = \"data\"\n{more}\n[listen]\nrpc = \"{}\"\ndata = \"{}\"\nhttp = \"{}\"\n",
        address[0], address[1], address[2]
    );
    fs::write(&file, text).unwrap();
    file
}

pub(crate) fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !done() {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A running `cairnd dev`, killed on drop.
pub(crate) struct Dev {
    process: Child,
}

impl Dev {
    pub(crate) fn start(dir: &Path) -> Self {
        let words = ["dev", "--nodes", "1", "--storage-nodes", "1", "--base-port", "0", "--dir"];
        Self::spawn(cairnd(&words).arg(dir))
    }

    pub(crate) fn spawn(command: &mut Command) -> Self {
        let process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut dev = Self { process };
        let lines = BufReader::new(dev.process.stdout.take().unwrap()).lines();
        assert!(lines.map_while(Result::ok).any(|line| line == "ready"), "dev exited before it was ready");
        dev
    }

    pub(crate) fn end(mut self, signal: rustix::process::Signal) -> Option<i32> {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.process), signal).unwrap();
        self.process.wait().unwrap().code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) fn nodes(dir: &Path) -> Vec<serde_json::Value> {
    let text = fs::read_to_string(dir.join("cluster.json")).unwrap();
    let record: serde_json::Value = serde_json::from_str(&text).unwrap();
    record["nodes"].as_array().unwrap().clone()
}

/// Whether the process has exited. A zombie counts as exited.
pub(crate) fn gone(pid: &serde_json::Value) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('Z'))
}

/// Initialises a data directory and returns the path of its configuration.
pub(crate) fn initialised(dir: &Path) -> PathBuf {
    let file = config(dir, "");
    assert!(run(&["init", "--config", file.to_str().unwrap()]).status.success());
    file
}

/// A node that runs until this is dropped.
pub(crate) struct Running(Child);

impl Running {
    pub(crate) fn start(command: &mut Command, log: &Path, socket: &Path) -> Self {
        let mut running = Self(command.stderr(fs::File::create(log).unwrap()).stdout(Stdio::null()).spawn().unwrap());
        wait_until("the start", || {
            assert!(running.0.try_wait().unwrap().is_none(), "{}", fs::read_to_string(log).unwrap());
            socket.exists() && fs::read_to_string(log).unwrap().split([' ', '"']).any(|word| word == "ready")
        });
        running
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
