//! Runs a command in namespaces of its own, or under `strace`. Namespaces require root.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::{Run, skipped};

/// A mount or network namespace, which ends when it is dropped and its last command has exited.
pub struct Namespace {
    /// The option of `unshare` and `nsenter`.
    kind: &'static str,
    /// A process that keeps the namespace alive until its input is closed.
    holder: Child,
}

impl Namespace {
    /// Creates a mount namespace and runs the shell script `setup` in it, in `dir`. If that fails, reports the test as
    /// skipped and returns `None`.
    pub fn of_mounts(dir: &Path, setup: &str) -> Option<Self> {
        Self::create("--mount", dir, setup)
    }

    /// Like [`Namespace::of_mounts`], for a network namespace.
    pub fn of_network(setup: &str) -> Option<Self> {
        Self::create("--net", Path::new("/"), setup)
    }

    fn create(kind: &'static str, dir: &Path, setup: &str) -> Option<Self> {
        let mut unshare = Command::new("unshare");
        unshare.args([kind, "sh", "-ec", &format!("{setup}\necho ready\nexec cat")]).current_dir(dir);
        let started = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let ready = started.ok().map(|holder| Self { kind, holder }).and_then(|mut namespace| {
            let line = BufReader::new(namespace.holder.stdout.take()?).lines().next()?.ok()?;
            (line == "ready").then_some(namespace)
        });
        if ready.is_none() {
            skipped(format_args!("cannot set up a namespace (needs root and util-linux): {setup}"));
        }
        ready
    }

    /// Returns the process id of a member of the namespace.
    pub fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Returns a command that runs `command` in the namespace.
    pub fn enter(&self, command: &Command) -> Command {
        wrapped(&["nsenter", self.kind, "--target", &self.pid().to_string()], command)
    }

    /// Returns the path by which the test reaches the namespace's absolute `path`.
    pub fn path(&self, path: &Path) -> PathBuf {
        let relative = path.strip_prefix("/").expect("an absolute path");
        Path::new("/proc").join(self.pid().to_string()).join("root").join(relative)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

/// Returns a command that passes `command`, with its environment, to the program and arguments in `wrapper`.
pub fn wrapped(wrapper: &[&str], command: &Command) -> Command {
    let mut outer = Command::new(wrapper[0]);
    outer.args(&wrapper[1..]).arg(command.get_program()).args(command.get_args());
    for (key, value) in command.get_envs() {
        match value {
            Some(value) => outer.env(key, value),
            None => outer.env_remove(key),
        };
    }
    outer
}

/// Returns whether `strace` works. If not, reports the test as skipped.
pub fn can_trace() -> bool {
    let works = Command::new("strace").args(["-o", "/dev/null", "true"]).status().is_ok_and(|end| end.success());
    if !works {
        skipped("strace is missing or not allowed to trace: run apt-get install strace");
    }
    works
}

/// Runs `command` under `strace` with `options`. Also returns one line for each system call, with the paths of its
/// descriptors.
pub fn traced(options: &[&str], command: &Command) -> (Run, String) {
    let trace = tempfile::NamedTempFile::new().expect("a temporary file");
    let path = trace.path().to_str().expect("a UTF-8 path");
    // A status filter keeps the calls of concurrent threads from being split into two lines.
    let strace = ["strace", "-f", "-y", "-o", path, "-e", "status=successful,failed"];
    let run = Run::of(&mut wrapped(&[strace.as_slice(), options].concat(), command));
    (run, std::fs::read_to_string(path).expect("the trace can be read"))
}
