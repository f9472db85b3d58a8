//! Shutdown signals: Ctrl-C, SIGTERM, and the hang-up of a closed terminal.

use cairn_client_protocol::hangup::Hangup;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// Handlers of the shutdown signals. Once they are installed, these signals no longer terminate the process.
pub(crate) struct Signals {
    int: Signal,
    term: Signal,
    hup: Hangup,
}

impl Signals {
    /// Installs the handlers. Must be called within a runtime.
    pub(crate) fn listen() -> Result<Self, Failure> {
        let listen = || {
            let (int, term) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
            Ok(Self { int, term, hup: Hangup::listen()? })
        };
        listen().map_err(Failure::io("cannot install signal handlers"))
    }

    /// Waits for the next signal and returns its conventional exit code.
    pub(crate) async fn next(&mut self) -> u8 {
        tokio::select! {
            () = self.hup.recv() => 129,
            _ = self.int.recv() => 130,
            _ = self.term.recv() => 143,
        }
    }
}
