//! The guard of a command (R5). If the lease is not renewed in time, the guard asks the command to exit and then
//! kills it, whatever the agent does. If the agent exits, the guard kills the command immediately.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use cairn_client::agent::machine::Ended;
use cairn_client::protocol::lease::Term;
use cairn_store::segment::Epoch;
use rustix::process::Signal;
use tokio::sync::mpsc;

use super::application::{Application, signalled};
use super::site::Site;

/// A message from the agent to its guard.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    /// The current lease term.
    Until(Term),
    Signal(i32),
    Kill,
}

/// A message from the guard to its agent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Report {
    Started,
    /// The lease was not renewed in time, and the command was asked to exit.
    Stopping,
    Ended(Ended),
}

/// A running command, as the checkers see it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Running {
    pub(super) epoch: Epoch,
    /// Expiry of the lease, on the machine's clock.
    pub(super) lease_end: Duration,
    pub(super) began: Duration,
    /// Whether the command started with a complete state.
    pub(super) whole: bool,
}

/// Makes a command visible to the checkers until it is dropped, which also happens when the machine crashes.
struct Visible(Rc<Site>);

impl Visible {
    fn new(site: &Rc<Site>, running: Running) -> Self {
        site.running.replace(Some(running));
        Self(site.clone())
    }
}

impl Drop for Visible {
    fn drop(&mut self) {
        self.0.running.take();
    }
}

/// The agent's handle to a guard. Dropping it kills the command.
pub(super) struct Guard {
    pub(super) orders: mpsc::UnboundedSender<Order>,
    reports: mpsc::UnboundedReceiver<Report>,
    /// Whether the application has stopped replying to health checks.
    pub(super) hung: Rc<Cell<bool>>,
}

impl Guard {
    /// Starts the guard, which starts the command once it has received a lease.
    pub(super) fn start(site: &Rc<Site>, epoch: Epoch) -> Self {
        let (orders, inbox) = mpsc::unbounded_channel();
        let (sender, reports) = mpsc::unbounded_channel();
        let (here, hung) = (site.clone(), Rc::default());
        let application = Application::new(site.clone(), Rc::clone(&hung));
        site.spawn(async move {
            let ended = guard(&here, epoch, application, inbox, &sender).await;
            // The agent may already have exited.
            let _ = sender.send(Report::Ended(ended));
        });
        Self { orders, reports, hung }
    }

    /// Waits for the next report. Cancel-safe.
    pub(super) async fn next(&mut self) -> Report {
        match self.reports.recv().await {
            Some(report) => report,
            None => std::future::pending().await,
        }
    }
}

async fn guard(
    site: &Rc<Site>,
    epoch: Epoch,
    application: Application,
    mut orders: mpsc::UnboundedReceiver<Order>,
    sender: &mpsc::UnboundedSender<Report>,
) -> Ended {
    // Wait for the command of an earlier agent on this machine to exit.
    let _lock = site.guard.clone().lock_owned().await;
    let mut term = loop {
        match orders.recv().await {
            // Never start on an expired lease: another node may own the name.
            Some(Order::Until(new)) if site.now() < new.stop_at().since_boot() => break new,
            Some(Order::Until(_)) => {}
            Some(Order::Signal(_) | Order::Kill) | None => return Ended::default(),
        }
    };
    let found = site.home.content();
    site.ledger.began(site, epoch, &found);
    let _visible = Visible::new(
        site,
        Running { epoch, lease_end: term.end().since_boot(), began: site.now(), whole: found.whole },
    );
    let _ = sender.send(Report::Started);
    let (signals, inbox) = mpsc::unbounded_channel();
    let ended = {
        let mut running = std::pin::pin!(application.run(inbox));
        let mut asked = false;
        loop {
            tokio::select! {
                biased;
                order = orders.recv() => match order {
                    Some(Order::Until(new)) => {
                        (term, asked) = (new, false);
                        if let Some(running) = &mut *site.running.borrow_mut() {
                            running.lease_end = term.end().since_boot();
                        }
                    }
                    Some(Order::Signal(number)) => drop(signals.send(number)),
                    Some(Order::Kill) | None => break signalled(Signal::KILL.as_raw()),
                },
                () = site.until(term.kill_at().since_boot()) => break signalled(Signal::KILL.as_raw()),
                () = site.until(term.stop_at().since_boot()), if !asked => {
                    asked = true;
                    let _ = sender.send(Report::Stopping);
                    let _ = signals.send(Signal::TERM.as_raw());
                }
                ended = &mut running => break ended,
            }
        }
    };
    site.ledger.ended(site, &ended);
    ended
}
