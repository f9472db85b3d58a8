//! Events, which `kubectl describe` shows.
//!
//! An object has one Event for each reason, whichever host reports it: a repetition raises its count and replaces its
//! message. `outbox` limits the rate, and keeps events while the API server is unreachable.

mod outbox;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use cairn_client_terminal::report::Report;
use serde_json::json;

use self::outbox::Outbox;
use super::api::{Api, Error};
use super::message::describe;
use super::names;
use super::objects::{Claim, ObjectRef, StoredEvent, Volume};

/// Longest message, in characters.
const MESSAGE_CHARS_MAX: usize = 1024;
/// Shortest time between two events of one host.
const SEND_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Time for the remaining events before the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which an unchanged event is not repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    kind: &'static str,
    reason: &'static str,
    message: String,
}

impl Event {
    pub(crate) fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { kind: "Normal", reason, message: message.into().chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    pub(crate) fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self { kind: "Warning", ..Self::normal(reason, message) }
    }

    /// Returns a warning with an error's message and hint.
    pub(super) fn failure(reason: &'static str, report: &Report) -> Self {
        Self::warning(reason, describe(report))
    }
}

/// The object that an event is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Claim(ObjectRef),
    Host(ObjectRef),
    Pod(ObjectRef),
    Volume(ObjectRef),
    /// The claim that is bound to this segment.
    Segment(String),
}

impl Subject {
    fn name(&self) -> &str {
        match self {
            Self::Claim(object) | Self::Host(object) | Self::Pod(object) | Self::Volume(object) => &object.name,
            Self::Segment(name) => name,
        }
    }
}

pub(super) struct Events {
    api: Api,
    host: String,
    outbox: Mutex<Outbox>,
}

impl Events {
    pub(super) fn new(api: Api, host: &str) -> Self {
        Self { api, host: host.into(), outbox: Mutex::default() }
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    /// Logs and queues an event, unless it repeats a recent one.
    pub(super) fn report(&self, subject: Subject, event: Event) {
        if self.outbox().add(&subject, &event, Instant::now()) {
            tracing::info!(object = subject.name(), reason = event.reason, "{}", event.message);
        }
    }

    /// Keeps sending the queued events.
    pub(super) async fn deliver(&self) -> ! {
        loop {
            if let Err(error) = self.send_next().await {
                tracing::warn!(%error, "cannot send an event");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            tokio::time::sleep(SEND_INTERVAL).await;
        }
    }

    /// Sends the events that are due. Those that fail are still in the log.
    pub(super) async fn flush(&self) {
        let all = async { while matches!(self.send_next().await, Ok(true)) {} };
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, all).await;
    }

    /// Sends one event. Returns `false` if none is due.
    async fn send_next(&self) -> Result<bool, Error> {
        let Some((subject, event, reported)) = self.outbox().next(Instant::now()) else { return Ok(false) };
        match self.send(&subject, &event, SystemTime::now() - reported.elapsed()).await {
            // For example, the namespace is being deleted.
            Err(error) if error.is_final() => tracing::warn!(%error, "dropping an event"),
            sent => sent?,
        }
        self.outbox().mark_sent(&subject, &event);
        Ok(true)
    }

    async fn send(&self, subject: &Subject, event: &Event, time: SystemTime) -> Result<(), Error> {
        match subject {
            Subject::Claim(claim) => self.store("PersistentVolumeClaim", claim, event, time).await,
            Subject::Host(host) => self.store("Node", host, event, time).await,
            Subject::Pod(pod) => self.store("Pod", pod, event, time).await,
            Subject::Volume(volume) => self.store("PersistentVolume", volume, event, time).await,
            Subject::Segment(segment) => {
                for claim in self.claims_of(segment).await? {
                    self.store("PersistentVolumeClaim", &claim, event, time).await?;
                }
                Ok(())
            }
        }
    }

    async fn claims_of(&self, segment: &str) -> Result<Vec<ObjectRef>, Error> {
        if let Some((namespace, name)) = names::claim_of(segment)
            && let Some(claim) = self.api.get::<Claim>(namespace, name).await?
            && claim.metadata.reference().segment() == segment
        {
            return Ok(vec![claim.metadata.reference()]);
        }
        // The volume is static, or was bound to another claim since.
        let (volumes, _) = self.api.list("", &[], |volume: &Volume| volume.segment() == Some(segment)).await?;
        Ok(volumes.iter().filter_map(Volume::bound_claim).cloned().collect())
    }

    /// Creates or updates the Event. If another host does so at the same time, its message stands.
    async fn store(&self, kind: &str, object: &ObjectRef, event: &Event, time: SystemTime) -> Result<(), Error> {
        let namespace = if object.namespace.is_empty() { "default" } else { &object.namespace };
        let name = format!("cairn.{}.{}", object.uid, event.reason.to_lowercase());
        let stamp = humantime::format_rfc3339_seconds(time).to_string();
        let source = json!({ "component": names::DRIVER, "host": self.host });
        let Some(stored) = self.api.get::<StoredEvent>(namespace, &name).await? else {
            let first = json!({
                "metadata": { "name": name },
                "involvedObject": {
                    "apiVersion": "v1",
                    "kind": kind,
                    "namespace": object.namespace,
                    "name": object.name,
                    "uid": object.uid,
                },
                "type": event.kind,
                "reason": event.reason,
                "message": event.message,
                "source": source,
                "count": 1,
                "firstTimestamp": stamp,
                "lastTimestamp": stamp,
            });
            return self.api.create::<StoredEvent>(namespace, &first).await.map(drop);
        };
        let last = stored.last_timestamp.as_deref().and_then(|last| humantime::parse_rfc3339(last).ok());
        if stored.message == event.message && last.is_some_and(|last| time < last + REPEAT_AFTER) {
            return Ok(());
        }
        let repeated = json!({
            "type": event.kind,
            "message": event.message,
            "source": source,
            "count": stored.count.saturating_add(1),
            "lastTimestamp": stamp,
        });
        self.api.patch(&stored, repeated).await.map(drop)
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
