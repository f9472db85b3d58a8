//! Lets a live owner renew its lease first after an outage of the store (R24).
//!
//! An unchanged head proves nothing about its owner if the store was unreachable. A node whose own take has failed
//! therefore waits until the store has been reachable for one whole lease, counted from its next successful write. A
//! further outage pauses that wait, because a line may drop within every lease.
//!
//! A service manager restarts a failed agent, so the data directory records the outage too.

use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_node_history::host::Tag;
use cairn_store::disk::Disk;
use cairn_store::name::Name;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

use super::Histories;

/// This node's knowledge of the last outage. `None` until the data directory has been read.
#[derive(Default)]
pub(super) struct OutageRecord(Mutex<Option<Outage>>);

struct Outage {
    contact: Contact,
    is_on_disk: bool,
    /// A head that has stayed unchanged for a whole wait. A later failure does not revive its lease.
    expired: Option<Tag>,
}

enum Contact {
    /// No outage is known, or an owner has renewed its lease since.
    Steady,
    /// The store has accepted no write since a failure, which may have paused a wait.
    Lost(Option<Wait>),
    /// The store has accepted one.
    Regained(Wait),
}

/// The wait for the owner of one head.
#[derive(Clone)]
struct Wait {
    name: Name,
    tag: Tag,
    /// The time for which the store has been reachable, up to `checked_at`.
    elapsed: Duration,
    checked_at: Duration,
}

impl Histories {
    /// Records that a take has failed for lack of the store. If it could read the tip, a running wait goes
    /// on, or a store that fails some writes would prevent every takeover.
    pub(crate) async fn record_outage(&self, could_read: bool) {
        let mut outage = self.outage().await;
        match &outage.contact {
            Contact::Steady => outage.contact = Contact::Lost(None),
            Contact::Regained(wait) if !could_read => outage.contact = Contact::Lost(Some(wait.clone())),
            _ => {}
        }
        if !outage.is_on_disk {
            match self.env.on_disk(Disk::mark_outage).await {
                Ok(()) => outage.is_on_disk = true,
                Err(error) => tracing::error!(%error, "failed to record an outage of global storage"),
            }
        }
    }

    /// Returns the time for which the owner of a head with this tag may still be recovering from an outage.
    pub(crate) async fn rest_after_outage(&self, name: &Name, tag: &Tag, lease: Duration) -> Result<Duration, Error> {
        let mut outage = self.outage().await;
        if outage.expired.as_ref() == Some(tag) {
            return Ok(Duration::ZERO);
        }
        if let Contact::Lost(paused) = &outage.contact {
            let paused = paused.as_ref().filter(|wait| wait.name == *name && wait.tag == *tag);
            let elapsed = paused.map_or(Duration::ZERO, |wait| wait.elapsed);
            // A store that can only be read renews no lease.
            self.probe(name).await?;
            let wait = Wait { name: name.clone(), tag: tag.clone(), elapsed, checked_at: self.env.clock.now() };
            outage.contact = Contact::Regained(wait);
        }
        let Contact::Regained(wait) = &mut outage.contact else { return Ok(Duration::ZERO) };
        let now = self.env.clock.now();
        wait.elapsed += now.saturating_sub(std::mem::replace(&mut wait.checked_at, now));
        let rest = lease.saturating_sub(wait.elapsed);
        if wait.name == *name && wait.tag != *tag {
            outage.contact = Contact::Steady;
            drop(outage);
            self.end_outage().await;
            return Ok(Duration::ZERO);
        }
        if rest.is_zero() && wait.tag == *tag {
            outage.expired = Some(tag.clone());
        }
        Ok(rest)
    }

    /// Spares later processes the wait, once a head has been replaced since the outage.
    pub(super) async fn end_outage(&self) {
        let mut outage = self.outage().await;
        // A mark that stays only delays one takeover.
        if outage.is_on_disk && self.env.on_disk(Disk::remove_outage_mark).await.is_ok() {
            outage.is_on_disk = false;
        }
    }

    async fn outage(&self) -> MappedMutexGuard<'_, Outage> {
        let known = self.outage.0.lock().await;
        let is_on_disk = known.is_none() && self.env.on_disk(Disk::has_outage_mark).await.unwrap_or(true);
        let contact = if is_on_disk { Contact::Lost(None) } else { Contact::Steady };
        MutexGuard::map(known, |known| known.get_or_insert(Outage { contact, is_on_disk, expired: None }))
    }
}
