//! The guard of a command (R5). If the lease is not renewed in time, the guard asks the command to exit and then
//! kills it, whatever the agent does. With `freezes`, it keeps the command from running instead. If the agent exits,
//! the guard kills the command immediately.

use std::rc::Rc;

use cairn_client_agent::host::{Clock, GuardMessage, GuardedCommand};
use cairn_client_agent::machine::Ended;
use cairn_client_protocol::lease::Term;
use cairn_store::segment::Epoch;
use rustix::process::Signal;
use tokio::sync::{mpsc, watch};

use super::application::{Application, signalled};
use super::site::{Running, Site, SpoolSpace};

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
    signals: mpsc::UnboundedSender<i32>,
    reports: mpsc::UnboundedReceiver<GuardMessage>,
}

impl Guard {
    /// Starts the guard, which starts the command.
    pub(super) fn start(site: &Rc<Site>, epoch: Epoch, terms: watch::Receiver<Term>) -> Self {
        let (signals, inbox) = mpsc::unbounded_channel();
        let (sender, reports) = mpsc::unbounded_channel();
        let here = site.clone();
        site.spawn(async move {
            let ended = guard(&here, epoch, terms, inbox, &sender).await;
            // The agent may already have exited.
            let _ = sender.send(GuardMessage::Ended(ended));
        });
        Self { signals, reports }
    }
}

impl GuardedCommand for Guard {
    async fn next(&mut self) -> GuardMessage {
        match self.reports.recv().await {
            Some(report) => report,
            None => std::future::pending().await,
        }
    }

    async fn signal(&self, number: i32) {
        // The guard may already have exited.
        let _ = self.signals.send(number);
    }

    async fn kill(&self) {
        self.signal(Signal::KILL.as_raw()).await;
    }

    fn guard_failure(&self) -> Option<&'static str> {
        None
    }
}

async fn guard(
    site: &Rc<Site>,
    epoch: Epoch,
    mut terms: watch::Receiver<Term>,
    mut orders: mpsc::UnboundedReceiver<i32>,
    reports: &mpsc::UnboundedSender<GuardMessage>,
) -> Ended {
    // Wait for the command of an earlier agent on this machine to exit.
    let _lock = site.guard.lock().await;
    let (clock, kill) = (site.clock(), Signal::KILL.as_raw());
    // Never start on an expired lease: another node may own the name.
    let mut term = tokio::select! {
        biased;
        _ = orders.recv() => return Ended::default(),
        Ok(term) = terms.wait_for(|term| clock.now() < term.stop_at()) => *term,
    };
    let found = site.content();
    site.ledger.began(&site.machine.name, epoch, &found);
    if let Some(session) = site.session.get() {
        session.began(&site.machine.name, &found.steps);
    }
    if site.spool.get() == SpoolSpace::Full {
        site.spool.set(SpoolSpace::Free);
    }
    let running = Running {
        epoch,
        lease_end: term.end().since_boot(),
        is_frozen: false,
        began: site.now(),
        whole: found.whole,
    };
    let _visible = Visible::new(site, running);
    let _ = reports.send(GuardMessage::Started { pid: 1 });
    let (signals, inbox) = mpsc::unbounded_channel();
    let signal = |number| {
        // A signal ends a pause.
        site.command_pause.resume();
        let _ = signals.send(number);
    };
    let ended = {
        let mut running = std::pin::pin!(site.command_pause.hold(Application::new(site.clone()).run(inbox)));
        let (mut asked, mut is_frozen) = (false, false);
        let mut may_freeze = site.config.settings.freezes;
        loop {
            site.running.borrow_mut().iter_mut().for_each(|running| running.is_frozen = is_frozen);
            tokio::select! {
                biased;
                order = orders.recv() => match order.filter(|number| *number != kill && !is_frozen) {
                    Some(number) => {
                        may_freeze = false;
                        signal(number);
                    }
                    None => break signalled(kill),
                },
                Ok(()) = terms.changed() => {
                    (term, asked) = (*terms.borrow_and_update(), false);
                    if let Some(running) = &mut *site.running.borrow_mut() {
                        running.lease_end = term.end().since_boot();
                    }
                    if clock.now() < term.stop_at() && std::mem::take(&mut is_frozen) {
                        let _ = reports.send(GuardMessage::Thawed);
                    }
                }
                () = clock.sleep_until(term.kill_at()), if !is_frozen => break signalled(kill),
                () = clock.sleep_until(term.stop_at()), if may_freeze && !is_frozen => {
                    is_frozen = true;
                    let _ = reports.send(GuardMessage::Frozen);
                }
                () = clock.sleep_until(term.stop_at()), if !may_freeze && !asked => {
                    asked = true;
                    let _ = reports.send(GuardMessage::Stopping);
                    signal(Signal::TERM.as_raw());
                }
                ended = &mut running, if !is_frozen => break ended,
            }
        }
    };
    tracing::info!(?ended, "command ended");
    site.ledger.left(&site.machine.name, site.content());
    ended
}
