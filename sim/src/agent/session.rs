//! The steps around an agent with `--to`: take the history, follow it with the mark, watch it, and release it.
//!
//! `client/host/src/bucket/session.rs` takes the same steps, and also upgrades an old node. The node and [`Lineage`] make the decisions.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use cairn_client_agent::driver::{Orders, REQUEST_MAX};
use cairn_client_agent::machine::{Lineage, Order};
use cairn_client_protocol::api::Code;
use cairn_client_protocol::api::history::{HistoryStatus, ShowHistory, TakeOptions, Taken};
use cairn_client_protocol::fault::Fault;
use cairn_store::id::ClusterId;
use cairn_store::segment::{Kind, Version};
use futures::future::LocalBoxFuture;
use rustix::process::Signal;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::site::Site;
use super::uploads::Uploads;

/// Time for which a start retries an unreachable store.
const TAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which the last upload is given up. The calls to a simulated store have no time-out of their own.
const RELEASE_MAX: Duration = Duration::from_secs(15);
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The bucket of one machine.
pub(super) struct Session {
    pub(super) uploads: Rc<Uploads>,
    /// Whether the operator has made the store unreachable since the last recovery.
    pub(super) has_outage: Cell<bool>,
    /// The history's newest version at the last take. `None` after a start without the store.
    taken: Cell<Option<Version>>,
    /// Number of steps with which the last command has started.
    pub(super) found: Cell<usize>,
}

/// The agent's orders, and the stop of an agent that has lost its history.
struct UntilLost<'a> {
    orders: &'a mut dyn Orders,
    lost: &'a Notify,
}

impl Orders for UntilLost<'_> {
    fn next(&mut self) -> LocalBoxFuture<'_, Order> {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.lost.notified() => Order::End(Signal::TERM.as_raw()),
                order = self.orders.next() => order,
            }
        })
    }
}

impl Session {
    pub(super) fn new(uploads: Rc<Uploads>) -> Self {
        Self { uploads, has_outage: Cell::default(), taken: Cell::default(), found: Cell::default() }
    }

    /// Runs `agent` while the machine has the history.
    pub(super) async fn run(
        &self,
        site: &Site,
        orders: &mut dyn Orders,
        agent: impl AsyncFnOnce(ClusterId, &mut dyn Orders),
    ) {
        let taken = tokio::select! {
            biased;
            () = async { while !matches!(orders.next().await, Order::End(_)) {} } => return,
            taken = self.take(site) => taken,
        };
        let Ok(taken) = taken.inspect_err(|fault| tracing::info!(%fault, "the history is not taken")) else { return };
        let lost = Notify::new();
        let mut orders = UntilLost { orders, lost: &lost };
        let watch = async {
            while !read_status(site).await.is_ok_and(|status| status.is_superseded) {
                sleep(STATUS_INTERVAL).await;
            }
            lost.notify_one();
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = agent(taken.cluster, &mut orders) => {}
            () = watch => {}
        }
        let released = timeout(RELEASE_MAX, release(site)).await;
        tracing::info!(?released, "the session has ended");
    }

    async fn take(&self, site: &Site) -> Result<Taken, Fault> {
        let standby = site.config.settings.standby;
        let before = site.home.read_lineage();
        let offline = before.map(|lineage| lineage.segment).filter(|_| !standby);
        let options = TakeOptions { create: Some(Kind::File), replace: true, standby, offline, ..Default::default() };
        let client = site.client(1, TAKE_TIMEOUT);
        // A take that has begun in an outage may end after it.
        let had_outage = self.has_outage.get();
        let taken = loop {
            match client.take_history(&site.config.name, options, None, drop).await {
                Ok(Some(taken)) => break taken,
                Err(error) if !standby || error.code != Code::Unavailable => return Err(error.into()),
                Ok(None) | Err(_) => sleep(STATUS_INTERVAL).await,
            }
        };
        tracing::info!(?taken, "the history is taken");
        let is_offline = taken.stored.is_none() && (had_outage || self.has_outage.get()) && !standby;
        self.taken.set(self.uploads.newest().map(|(version, _)| version).filter(|_| !is_offline));
        let lineage = Lineage::from(&taken);
        if let Some(mark) = lineage.follow(site.home.read_mark(), before) {
            site.home.write_mark(&mark)?;
        }
        site.home.write_lineage(&lineage).map(|()| taken)
    }

    /// Records and checks the start of a command.
    pub(super) fn began(&self, machine: &str, found: &[u64]) {
        self.found.set(found.len());
        if let Some(taken) = self.taken.get() {
            self.uploads.check_start(machine, found, taken);
        }
    }
}

/// Returns the node's view of the history, and records its newest version beside the mark.
async fn read_status(site: &Site) -> Result<HistoryStatus, Fault> {
    let status = site.client(1, REQUEST_MAX).send(&ShowHistory { name: site.config.name.clone() }).await?;
    if let Some(mut lineage) = site.home.read_lineage().filter(|lineage| lineage.head != status.head) {
        lineage.head = status.head;
        site.home.write_lineage(&lineage)?;
    }
    Ok(status)
}

async fn release(site: &Site) -> Result<(), Fault> {
    let keeps_head = read_status(site).await?.is_claimed;
    Ok(site.client(1, site.config.settings.last_save).release_history(&site.config.name, keeps_head, None).await?)
}
