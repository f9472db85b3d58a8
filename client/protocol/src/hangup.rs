//! Handling of SIGHUP, which a process receives when its terminal is closed.

use std::io;

use cairn_store::proc::{self, Process};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A listener for SIGHUP. It never fires if the process was started with the signal ignored, as under `nohup`.
pub struct Hangup(Option<Signal>);

impl Hangup {
    /// Installs the handler, so that SIGHUP no longer terminates the process. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The signal handler could not be installed.
    pub fn listen() -> io::Result<Self> {
        // Installing a handler for an ignored signal would stop child processes from inheriting the ignored state.
        Ok(Self(if is_ignored() { None } else { Some(signal(SignalKind::hangup())?) }))
    }

    /// Waits for the next signal. The future can be dropped at any point.
    pub async fn recv(&mut self) {
        match &mut self.0 {
            Some(signal) => drop(signal.recv().await),
            None => std::future::pending().await,
        }
    }
}

fn is_ignored() -> bool {
    // In the kernel's mask, signal N is bit N - 1.
    let status = Process::own().read("status").unwrap_or_default();
    let ignored = proc::field(&status, "SigIgn");
    ignored.and_then(|mask| u64::from_str_radix(mask, 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
