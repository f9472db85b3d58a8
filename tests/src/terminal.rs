//! Runs a command on its own pseudo-terminal, using `script` from util-linux.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use crate::wait::until;

/// A shell command that is running on a terminal.
pub struct Terminal {
    child: Child,
    shown: Arc<Mutex<Vec<u8>>>,
    reader: Option<std::thread::JoinHandle<()>>,
}

impl Terminal {
    /// Starts the shell command `line`. Output that is not redirected goes to the terminal.
    pub fn start(line: &str) -> Self {
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--flush", "--command"]).arg(format!("stty cols 120; exec {line}"));
        command.arg("/dev/null").env("TERM", "xterm").env("SHELL", "/bin/sh");
        // Keep stdin open while the command runs: `script` would forward its end to the terminal.
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("script starts");
        let mut output = child.stdout.take().expect("stdout is piped");
        let shown = Arc::<Mutex<Vec<u8>>>::default();
        let into = Arc::clone(&shown);
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                into.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(&buffer[..length]);
            }
        });
        Self { child, shown, reader: Some(reader) }
    }

    /// Returns the output so far, including terminal control sequences.
    pub fn shown(&self) -> String {
        String::from_utf8_lossy(&self.shown.lock().unwrap_or_else(PoisonError::into_inner)).into_owned()
    }

    /// Waits until the output contains `part`.
    #[track_caller]
    pub fn until_shown(&self, part: &str) {
        until(&format!("the terminal shows {part:?}"), || self.shown().contains(part).then_some(()));
    }

    /// Types a line.
    pub fn type_line(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("stdin is piped");
        input.write_all(format!("{line}\n").as_bytes()).expect("script reads");
    }

    /// Waits for the command to exit, and returns its exit code and all output.
    pub fn end(mut self) -> (i32, String) {
        let status = self.child.wait().expect("script exits");
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
        (status.code().unwrap_or(-1), self.shown())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
