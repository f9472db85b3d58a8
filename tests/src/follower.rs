//! A running `cairn follow`.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use serde_json::Value;

use crate::wait::WAIT_TIMEOUT;

/// A `cairn follow` process and its output. Dropping it kills the process.
pub struct Follower {
    child: Child,
    versions: Receiver<String>,
    stderr_lines: Receiver<String>,
}

impl Follower {
    /// Starts `command`.
    pub fn start(mut command: Command) -> Self {
        let started = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = started.expect("cairn starts");
        let versions = lines(child.stdout.take().expect("stdout is piped"));
        let stderr_lines = lines(child.stderr.take().expect("stderr is piped"));
        Self { child, versions, stderr_lines }
    }

    /// Waits for the next line on stdout and parses it as JSON.
    #[track_caller]
    pub fn next(&self) -> Value {
        let line = self.versions.recv_timeout(WAIT_TIMEOUT).expect("a version is printed");
        serde_json::from_str(&line).expect("a line is JSON")
    }

    /// Waits for the next line on stderr.
    #[track_caller]
    pub fn next_stderr_line(&self) -> String {
        self.stderr_lines.recv_timeout(WAIT_TIMEOUT).expect("a line is printed on stderr")
    }

    /// Returns the lines on stderr that have not been returned yet.
    pub fn stderr_lines(&self) -> Vec<String> {
        self.stderr_lines.try_iter().collect()
    }

    /// Waits for the line that reports `version`. Earlier versions may be skipped.
    #[track_caller]
    pub fn until(&self, version: u64) -> Value {
        let mut last = 0;
        loop {
            let line = self.next();
            let now = line["version"].as_u64().expect("a version");
            assert!(now > last, "{line}");
            last = now;
            if now == version {
                return line;
            }
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn lines(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (send, lines) = channel();
    std::thread::spawn(move || {
        let mut read = BufReader::new(pipe).lines().map_while(Result::ok);
        while read.next().is_some_and(|line| send.send(line).is_ok()) {}
    });
    lines
}
