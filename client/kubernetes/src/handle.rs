//! The driver's access to Kubernetes.

use std::sync::Arc;

use super::api::cache::Cache;
use super::api::{Api, Deletion, Error};
use super::events::{Event, Events, Subject};
use super::objects::{ObjectRef, Pod, Volume};

#[derive(Clone)]
pub(crate) struct Kubernetes {
    api: Api,
    events: Arc<Events>,
    volumes: Arc<Cache<Volume>>,
}

impl Kubernetes {
    pub(super) fn new(api: Api, host: &str) -> Self {
        let volumes = Arc::new(Cache::new(|volume: &Volume| volume.segment().is_some()));
        Self { events: Arc::new(Events::new(api.clone(), host)), api, volumes }
    }

    pub(super) fn api(&self) -> &Api {
        &self.api
    }

    pub(super) fn events(&self) -> &Events {
        &self.events
    }

    /// Returns Cairn's PersistentVolumes.
    pub(super) fn volumes(&self) -> &Cache<Volume> {
        &self.volumes
    }

    /// Queues an event for the claim that is bound to a segment.
    pub(super) fn on_volume(&self, segment: &str, event: Event) {
        self.events.report(Subject::Segment(segment.into()), event);
    }

    /// Queues an event for a claim.
    pub(super) fn on_claim(&self, claim: &ObjectRef, event: Event) {
        self.events.report(Subject::Claim(claim.clone()), event);
    }

    /// Queues an event for a pod.
    pub(super) fn on_pod(&self, pod: &ObjectRef, event: Event) {
        self.events.report(Subject::Pod(pod.clone()), event);
    }

    /// Deletes a pod gracefully, if it still exists.
    pub(super) async fn delete_pod(&self, pod: &ObjectRef) -> Result<(), Error> {
        self.api.delete::<Pod>(pod, Deletion::Graceful).await.map(drop)
    }
}
