//! Runs one seed in a child process, and kills the process if it hangs.

use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use anyhow::Context as _;

/// Time-out of one seed, in real time.
pub(crate) const SEED_MAX: Duration = Duration::from_secs(240);

/// Runs a process to completion. Returns its output and whether it was killed for exceeding [`SEED_MAX`].
pub(crate) fn watched(command: &mut Command) -> anyhow::Result<(Output, bool)> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().context("cannot start a process")?;
    let watchdog = Watchdog::over(&child);
    let output = child.wait_with_output()?;
    Ok((output, watchdog.ended()))
}

/// Kills a child process that hangs.
struct Watchdog {
    done: std::sync::mpsc::Sender<()>,
    thread: std::thread::JoinHandle<bool>,
}

impl Watchdog {
    fn over(child: &Child) -> Self {
        let (done, wait) = std::sync::mpsc::channel();
        let pid = i32::try_from(child.id()).ok().and_then(rustix::process::Pid::from_raw);
        let thread = std::thread::spawn(move || {
            let hung = wait.recv_timeout(SEED_MAX) == Err(std::sync::mpsc::RecvTimeoutError::Timeout);
            if let Some(pid) = pid.filter(|_| hung) {
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
            hung
        });
        Self { done, thread }
    }

    /// Stops the watchdog and returns whether it killed the child.
    fn ended(self) -> bool {
        let _ = self.done.send(());
        self.thread.join().unwrap_or(false)
    }
}
