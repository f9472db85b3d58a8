//! Renews a lease in the background, and reports each new term or the loss of the lease.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_client_protocol::api::agent::ReviveLease;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::lease::{RENEWALS, Term};
use cairn_client_requests::connection::Client;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::segment::Epoch;
use futures::FutureExt;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::agent::Agent;
use crate::host::{Clock, Host, StuckCheck};
use crate::machine::Event;

/// Shortest time-out of a renewal. The cluster remembers the reply a little longer (R6).
const RENEWAL_TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// Delay before a failed renewal is retried.
const RETRY_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(50));
/// Interval at which an agent that may not revive its lease checks the name.
const TAKEOVER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A lease that is renewed until this is dropped.
#[derive(Debug)]
pub(super) struct Keeper {
    /// Closes when the lease is lost.
    terms: watch::Receiver<Term>,
    /// The cluster's refusal of a renewal.
    refusal: Arc<OnceLock<Error>>,
    /// The registration that a revival names.
    segment: Arc<OnceLock<SegmentId>>,
    is_loss_reported: bool,
    task: AbortHandle,
}

impl Keeper {
    /// Starts renewing a lease that was just granted.
    pub(super) fn start(agent: &Agent<'_, impl Host>, epoch: Epoch, term: Term) -> Self {
        let host = agent.host;
        let (sender, mut terms) = watch::channel(term);
        // Report the initial term too.
        terms.mark_changed();
        // The time-out is short, because each attempt is a new request with a later term.
        let client = host.any_client((term.span() / RENEWALS).max(RENEWAL_TIMEOUT_MIN));
        let (refusal, clock) = (Arc::<OnceLock<Error>>::default(), host.clock());
        let refused = Arc::clone(&refusal);
        let is_stuck = host.stuck_check();
        let revives = agent.config.settings.freezes;
        let segment = Arc::default();
        let renewal = Renewal { client, name: agent.name().clone(), epoch, revives, segment: Arc::clone(&segment) };
        let renewing = async move {
            let error = renewal.repeat(&clock, &is_stuck, &sender).await;
            refused.get_or_init(|| error);
        };
        Self { terms, refusal, segment, is_loss_reported: false, task: host.spawn(renewing.boxed()) }
    }

    /// Records the registration that was claimed.
    pub(super) fn set_segment(&self, segment: SegmentId) {
        self.segment.get_or_init(|| segment);
    }

    /// Returns the terms for a guard, which thus gets them even while the driver is busy. `None` if the lease is lost.
    pub(super) fn terms(&self) -> Option<watch::Receiver<Term>> {
        self.refusal.get().is_none().then(|| self.terms.clone())
    }

    /// Waits for a renewal or the loss of the lease. Cancel-safe.
    pub(super) async fn next(&mut self) -> Event {
        if self.terms.changed().await.is_ok() && self.refusal.get().is_none() {
            return Event::Renewed((*self.terms.borrow_and_update()).into());
        }
        match self.refusal.get() {
            Some(error) if !std::mem::replace(&mut self.is_loss_reported, true) => {
                Event::LeaseLost(error.clone().into())
            }
            _ => std::future::pending().await,
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The requests that keep one lease.
struct Renewal {
    client: Client,
    name: Name,
    epoch: Epoch,
    /// Whether to revive the lease after it has expired.
    revives: bool,
    segment: Arc<OnceLock<SegmentId>>,
}

impl Renewal {
    /// Renews the lease until the name has another owner, and returns that error.
    async fn repeat(self, clock: &impl Clock, is_stuck: &StuckCheck, terms: &watch::Sender<Term>) -> Error {
        let mut backoff = RETRY_BACKOFF;
        loop {
            let term = *terms.borrow();
            clock.sleep_until(term.renew_at()).await;
            // Count the term from before the request is first sent (R5).
            let asked = clock.now();
            let is_over = self.revives && asked >= term.end();
            if is_stuck() {
                // A renewal would only keep the standbys waiting. A frozen command must still end after a takeover.
                if is_over && self.is_superseded().await {
                    return Error::new(Code::Conflict, "the name was claimed or removed while the disk hung");
                }
                sleep(if is_over { TAKEOVER_CHECK_INTERVAL } else { backoff.next_delay() }).await;
                continue;
            }
            match self.send(term.span(), is_over).await {
                Ok(span) => drop(terms.send_replace(Term::new(asked, span))),
                Err(error) if matches!(error.code, Code::Conflict | Code::NotFound) => return error,
                // A frozen command must not wait for a revoked key, or for a node that cannot revive leases.
                Err(error) if is_over && !error.retryable && matches!(error.code, Code::Denied | Code::Invalid) => {
                    return error;
                }
                Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    }

    async fn is_superseded(&self) -> bool {
        let shown = self.client.show_lagging(&self.name).await;
        shown.map_or_else(|error| error.code == Code::NotFound, |shown| shown.summary.epoch > self.epoch)
    }

    /// Sends a plain renewal while the term lasts, because every release knows that request.
    async fn send(&self, span: Duration, is_over: bool) -> Result<Duration, Error> {
        let Self { ref client, ref name, epoch, revives, ref segment } = *self;
        if !is_over {
            match client.renew(client.new_request(), name, epoch).await {
                Err(error) if revives && error.code == Code::Conflict => {}
                reply => return reply,
            }
        }
        let segment =
            *segment.get().ok_or_else(|| Error::new(Code::Conflict, "it has ended right after the claim"))?;
        let request = client.new_request();
        client.send(&ReviveLease { request, name: name.clone(), segment, epoch, span, wait: client.wait() }).await
    }
}
