//! Turns signals into orders for the agent.

use std::io;
use std::sync::Arc;

use cairn_client_agent::driver::Orders;
use cairn_client_agent::machine::Order;
use cairn_client_protocol::hangup::Hangup;
use futures::future::LocalBoxFuture;
use rustix::process::Signal as Number;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

/// The agent's signal handlers. Once they are installed, these signals no longer terminate the process.
pub(super) struct Signals {
    int: Signal,
    term: Signal,
    usr1: Signal,
    usr2: Signal,
    hup: Hangup,
    quit: Signal,
    stop: Arc<Notify>,
    /// Whether SIGINT or SIGTERM has arrived.
    pub(super) has_ended: bool,
}

impl Signals {
    /// Must be called within a runtime.
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self {
            int: signal(SignalKind::interrupt())?,
            term: signal(SignalKind::terminate())?,
            usr1: signal(SignalKind::user_defined1())?,
            usr2: signal(SignalKind::user_defined2())?,
            hup: Hangup::listen()?,
            quit: signal(SignalKind::quit())?,
            stop: Arc::default(),
            has_ended: false,
        })
    }

    /// Returns a way to stop the agent as SIGTERM would.
    pub(super) fn stopper(&self) -> Arc<Notify> {
        Arc::clone(&self.stop)
    }

    /// Drops such a stop if it has come too late.
    pub(super) fn forget_stopper(&mut self) {
        self.stop = Arc::default();
    }

    /// Waits for SIGINT or SIGTERM.
    pub(super) async fn end(&mut self) {
        while !matches!(self.next().await, Order::End(_)) {}
    }
}

impl Orders for Signals {
    fn next(&mut self) -> LocalBoxFuture<'_, Order> {
        Box::pin(async move {
            let order = tokio::select! {
                () = self.stop.notified() => return Order::End(Number::TERM.as_raw()),
                _ = self.int.recv() => Order::End(Number::INT.as_raw()),
                _ = self.term.recv() => Order::End(Number::TERM.as_raw()),
                _ = self.usr1.recv() => Order::Save,
                _ = self.usr2.recv() => Order::Pass(Number::USR2.as_raw()),
                () = self.hup.recv() => Order::Pass(Number::HUP.as_raw()),
                _ = self.quit.recv() => Order::Pass(Number::QUIT.as_raw()),
            };
            self.has_ended |= matches!(order, Order::End(_));
            order
        })
    }
}
