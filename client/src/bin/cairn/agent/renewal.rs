//! Renews a lease in the background, and reports each new term or the loss of the lease.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client::connection::Client;
use cairn_client::connection::backoff::Backoff;
use cairn_client::protocol::api::{Code, Error};
use cairn_client::protocol::lease::{Alarm, Moment, Term};
use cairn_client::protocol::request_id;
use cairn_store::name::Name;
use cairn_store::segment::Epoch;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::process::messages::Orders;

/// Delay before a failed renewal is retried.
const RETRY_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(50));

/// The known state of the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LeaseState {
    /// The lease is valid for this term, unless it is renewed.
    Until(Term),
    /// The cluster refused a renewal.
    Lost(Error),
}

/// A lease that is renewed until this is dropped.
#[derive(Debug)]
pub(super) struct Keeper {
    updates: watch::Receiver<LeaseState>,
    guard: Arc<Mutex<Option<Orders>>>,
    task: JoinHandle<io::Result<()>>,
}

impl Keeper {
    /// Starts renewing a claimed lease. `client` should have a short time-out, because each attempt is a new request.
    pub(super) fn start(client: Client, name: Name, epoch: Epoch, term: Term) -> Self {
        let (sender, mut updates) = watch::channel(LeaseState::Until(term));
        // Report the initial term too.
        updates.mark_changed();
        let guard = Arc::default();
        let renewal = Renewal { client, name, epoch, sender, guard: Arc::clone(&guard) };
        Self { updates, guard, task: tokio::spawn(keep(renewal, term)) }
    }

    /// Sets the guard to which renewals are sent directly, so that they arrive even while the agent is busy.
    pub(super) fn set_guard(&self, guard: Option<Orders>) {
        *self.guard.lock().unwrap_or_else(PoisonError::into_inner) = guard;
    }

    /// Returns the current term, or `None` if the lease is lost.
    pub(super) fn term(&self) -> Option<Term> {
        match &*self.updates.borrow() {
            LeaseState::Until(term) => Some(*term),
            LeaseState::Lost(_) => None,
        }
    }

    /// Waits for a renewal or the loss of the lease. Cancel-safe.
    pub(super) async fn changed(&mut self) -> LeaseState {
        if self.updates.changed().await.is_err() {
            // The renewing task has ended, so the lease runs out.
            std::future::pending::<()>().await;
        }
        self.updates.borrow_and_update().clone()
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// State of the renewal task.
struct Renewal {
    client: Client,
    name: Name,
    epoch: Epoch,
    sender: watch::Sender<LeaseState>,
    guard: Arc<Mutex<Option<Orders>>>,
}

async fn keep(renewal: Renewal, mut term: Term) -> io::Result<()> {
    let Renewal { client, name, epoch, sender, guard } = renewal;
    let alarm = Alarm::new()?;
    let mut backoff = RETRY_BACKOFF;
    loop {
        alarm.set(term.renew_at())?;
        alarm.ring().await?;
        // Count the term from before the request is first sent (R5).
        let asked = Moment::now();
        match client.renew(request_id::new_id(), &name, epoch).await {
            Ok(span) => {
                term = Term::new(asked, span);
                sender.send_replace(LeaseState::Until(term));
                let guard = guard.lock().unwrap_or_else(PoisonError::into_inner).clone();
                if let Some(guard) = guard {
                    guard.extend(term).await;
                }
            }
            // Only these errors mean that the name has another owner.
            Err(error) if matches!(error.code, Code::Conflict | Code::NotFound) => {
                sender.send_replace(LeaseState::Lost(error));
                return Ok(());
            }
            Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}
