//! Other people's programs that run beside a cluster.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::skipped;

/// A running program. Dropping it kills its process group.
pub struct Peer(pub(crate) Child);

impl Peer {
    /// Returns a command for `program`, or reports that the test is skipped because it is not installed.
    pub fn command(program: &str) -> Option<Command> {
        let found = Command::new("sh").args(["-c", "command -v \"$0\"", program]).stdout(Stdio::null()).status();
        if !found.is_ok_and(|status| status.success()) {
            skipped(format!("{program} is not installed"));
            return None;
        }
        Some(Command::new(program))
    }

    /// Starts the program.
    pub fn start(command: &mut Command) -> Self {
        Self(command.process_group(0).stderr(Stdio::null()).spawn().expect("the program starts"))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}
