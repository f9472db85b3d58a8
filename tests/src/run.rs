//! Runs a program and captures its exit code and output.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::released::{self, RELEASES, Release};

/// Exit code and output of a program.
#[derive(Debug)]
pub struct Run {
    /// Command line, if this is a Cairn program that was run with `-o json`.
    call: Option<String>,
    /// The releases whose JSON keys the program must print.
    releases: &'static [Release],
    /// Exit code, or 128 plus the number of the signal that killed the program.
    pub code: i32,
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: String,
}

impl Run {
    /// Runs a command to completion, with empty input.
    pub fn of(command: &mut Command) -> Self {
        let output = command.stdin(Stdio::null()).output().expect("the program starts");
        Self { call: released::json_call(command), releases: released::binding(command), ..output.into() }
    }

    /// Returns standard output as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Parses standard output as JSON, and asserts that it has every key that a release printed.
    #[track_caller]
    pub fn json(&self) -> Value {
        let document = serde_json::from_slice(&self.stdout).unwrap_or_else(|e| panic!("not JSON ({e}): {self:?}"));
        if let Some(call) = &self.call {
            released::assert_keys_of(self.releases, call, &document);
        }
        document
    }

    /// Returns the error that the program printed with `-o json`.
    pub fn error(&self) -> Value {
        let line = self.stderr.lines().find(|line| line.starts_with('{'));
        let error: Value = serde_json::from_str(line.unwrap_or_default())
            .unwrap_or_else(|e| panic!("no error in JSON ({e}): {self:?}"));
        released::assert_keys_of(self.releases, "error", &error);
        error["error"].clone()
    }

    /// Asserts that the exit code is `code`.
    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "stdout: {}\nstderr: {}", self.text(), self.stderr);
        self
    }
}

impl From<Output> for Run {
    fn from(output: Output) -> Self {
        use std::os::unix::process::ExitStatusExt;
        let status = output.status;
        Self {
            call: None,
            releases: &RELEASES,
            code: status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Returns a `cairn` command for `endpoint`, with `-o json`.
pub fn cairn(endpoint: &str, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    cairn_by(&crate::bins::cairn(), endpoint, args)
}

/// Like [`cairn()`], with the executable of another release.
pub fn cairn_by(cairn: &Path, endpoint: &str, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    let mut command = Command::new(cairn);
    command.env_remove("CAIRN_ENDPOINTS").env_remove("CAIRN_EPOCH").env("NO_COLOR", "1");
    command.args(["-o", "json", "--endpoint", endpoint]).args(args);
    command
}

/// Returns the peak resident memory of a process, in KiB.
pub fn peak_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the kernel reports VmHWM");
    line.trim().strip_suffix(" kB").and_then(|peak| peak.parse().ok()).expect("a number of KiB")
}
