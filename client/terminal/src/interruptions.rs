//! The signals that interrupt a command.

use cairn_client_protocol::hangup::Hangup;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::report::Report;

/// Waits for SIGHUP, SIGINT or SIGTERM.
pub async fn interrupted() -> Report {
    Interruptions::next(Interruptions::listen()).await
}

/// Handlers of the signals that terminate this process.
pub struct Interruptions {
    hup: Hangup,
    int: Signal,
    term: Signal,
}

impl Interruptions {
    /// Installs the handlers. Returns `None` if that fails.
    pub fn listen() -> Option<Self> {
        let (int, term) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
        Some(Self { hup: Hangup::listen().ok()?, int: int.ok()?, term: term.ok()? })
    }

    /// Waits for the first signal. Never returns if `signals` is `None`.
    pub async fn next(signals: Option<Self>) -> Report {
        let Some(Self { mut hup, mut int, mut term }) = signals else { return std::future::pending().await };
        tokio::select! {
            () = hup.recv() => Report::interrupted(129),
            _ = int.recv() => Report::interrupted(130),
            _ = term.recv() => Report::interrupted(143),
        }
    }
}
