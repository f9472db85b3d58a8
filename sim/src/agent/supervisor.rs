//! The service manager of a machine: starts its agent at each boot, and restarts it whenever it exits.

use std::rc::Rc;
use std::time::Duration;

use cairn_client_agent::driver::{self, Orders};
use cairn_client_agent::machine::Order;
use cairn_store::id::ClusterId;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::host::SimHost;
use super::site::Site;
use crate::world::Action;

/// Shortest delay before an agent that has exited is restarted.
const RESTART_MIN: Duration = Duration::from_secs(1);
/// Longest random addition to that delay, in milliseconds.
const RESTART_MS_MAX: u64 = 5_000;

/// The signals to one agent.
struct Signals(mpsc::UnboundedReceiver<Order>);

impl Orders for Signals {
    fn next(&mut self) -> LocalBoxFuture<'_, Order> {
        Box::pin(async move {
            match self.0.recv().await {
                Some(order) => order,
                None => std::future::pending().await,
            }
        })
    }
}

/// Starts the agent, now and at each boot of its machine.
pub(super) fn install(site: &Rc<Site>) {
    let here = site.clone();
    site.machine.install(Rc::new(move || supervise(here.clone()).boxed_local()));
}

async fn supervise(site: Rc<Site>) {
    site.boot();
    let supervised = async {
        while !site.is_ending() {
            let signals = Signals(site.new_orders());
            tokio::select! {
                biased;
                () = site.killed.notified() => tracing::info!("agent killed"),
                () = site.agent_pause.hold(run_agent(&site, signals)) => {}
            }
            site.agent_pause.resume();
            let delay = sleep(RESTART_MIN + Duration::from_millis(site.rng.below(RESTART_MS_MAX)));
            if site.session.get().is_none() {
                delay.await;
                continue;
            }
            // The node of `--to` is a child of the agent.
            site.cluster.act(Action::Kill(vec![site.machine.name.clone()])).await;
            delay.await;
            if !site.is_ending() {
                site.cluster.act(Action::Respawn(site.machine.name.clone())).await;
            }
        }
    };
    site.machine_pause.hold(supervised).await;
}

async fn run_agent(site: &Rc<Site>, mut signals: Signals) {
    // As in `cairn run`, the state must not be touched while the command of an earlier agent exists.
    drop(site.guard.lock().await);
    if site.home.is_volatile() {
        site.ledger.outdated(&site.machine.name);
    }
    match site.session.get() {
        Some(session) => {
            session.run(site, &mut signals, async |cluster, orders| drive(site, cluster, orders).await).await
        }
        None => drive(site, ClusterId(Default::default()), &mut signals).await,
    }
}

async fn drive(site: &Rc<Site>, cluster: ClusterId, orders: &mut dyn Orders) {
    let host = match SimHost::new(site, cluster) {
        Ok(host) => host,
        Err(error) => return site.ledger.add_violation(error.to_string()),
    };
    let exit = driver::run(&host, site.config.clone(), orders).await;
    tracing::info!(?exit, "agent exited");
    site.ledger.exited(&site.machine.name, site.config.settings.restarts, &exit);
}
