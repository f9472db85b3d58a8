//! Lease keeper: renews a lease in time, and reports its new term or its loss.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use cairn_client::protocol::api::{Code, Error};
use cairn_client::protocol::lease::{Moment, RENEWALS, Term};
use cairn_store::segment::Epoch;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::guard::Order;
use super::site::Site;

/// Shortest time-out of a renewal.
const RENEWAL_TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// Delay before a failed renewal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// State of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Held {
    Until(Term),
    Lost(Error),
}

/// A lease that is renewed until this is dropped.
pub(super) struct Keeper {
    held: watch::Receiver<Held>,
    guard: Rc<RefCell<Option<mpsc::UnboundedSender<Order>>>>,
    task: JoinHandle<()>,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Keeper {
    /// Starts renewing a lease that was requested at `asked`.
    pub(super) fn start(site: &Rc<Site>, epoch: Epoch, asked: Duration) -> Self {
        let term = Term::new(Moment::at(asked), site.options.lease);
        let (updates, mut held) = watch::channel(Held::Until(term));
        // Report the initial term too.
        held.mark_changed();
        let guard = Rc::new(RefCell::new(None));
        let (here, to_guard, pause) = (site.clone(), Rc::clone(&guard), site.agent_pause.clone());
        let task = site.spawn(async move { pause.hold(keep(&here, epoch, term, &updates, &to_guard)).await });
        Self { held, guard, task }
    }

    /// Forwards all further renewals directly to `guard`, even while the agent is waiting for something else.
    pub(super) fn forward_to(&self, guard: Option<mpsc::UnboundedSender<Order>>) {
        if let (Some(guard), Held::Until(term)) = (&guard, &*self.held.borrow()) {
            // A guard that has exited needs no lease.
            let _ = guard.send(Order::Until(*term));
        }
        self.guard.replace(guard);
    }

    /// Waits until the lease is renewed or lost. Cancel-safe.
    pub(super) async fn changed(&mut self) -> Held {
        if self.held.changed().await.is_err() {
            // The renewal task has ended, so the lease will expire.
            std::future::pending::<()>().await;
        }
        self.held.borrow_and_update().clone()
    }
}

async fn keep(
    site: &Site,
    epoch: Epoch,
    mut term: Term,
    updates: &watch::Sender<Held>,
    guard: &RefCell<Option<mpsc::UnboundedSender<Order>>>,
) {
    let client = site.client_of_all((site.options.lease / RENEWALS).max(RENEWAL_TIMEOUT_MIN));
    loop {
        site.until(term.renew_at().since_boot()).await;
        // The lease counts from before the request is sent (R5).
        let asked = site.now();
        match client.renew(site.new_request(), &site.name, epoch).await {
            Ok(span) => {
                term = Term::new(Moment::at(asked), span);
                updates.send_replace(Held::Until(term));
                if let Some(guard) = &*guard.borrow() {
                    let _ = guard.send(Order::Until(term));
                }
            }
            Err(error) if matches!(error.code, Code::Conflict | Code::NotFound) => {
                updates.send_replace(Held::Lost(error));
                return;
            }
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
