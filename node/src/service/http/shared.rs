//! The state that the handlers of HTTP requests share.

use std::sync::Arc;

use cairn_client_protocol::api::HealthReport;
use tokio::sync::Mutex;

use crate::core::Core;
use crate::service::Service;
use crate::support::together::Together;

/// The handlers' state, for the clients on loopback or for all others.
#[derive(Clone)]
pub(super) struct HttpState {
    pub(super) core: Arc<Core>,
    /// Locks that each allow one scan of all segments at a time: for the page, and for `/v1`. A request of the latter
    /// holds its lock while it waits for a quorum.
    pub(super) rendering: Arc<Mutex<()>>,
    pub(super) browsing: Arc<Mutex<()>>,
    /// The running health checks, with the names of segments and without them.
    health: Arc<[Together<HealthReport>; 2]>,
    is_local: bool,
}

impl HttpState {
    /// Returns the states for the clients on loopback and for all others.
    pub(super) fn pair(core: &Arc<Core>) -> [Self; 2] {
        let (rendering, browsing) = (Arc::default(), Arc::default());
        let local = Self { core: core.clone(), rendering, browsing, health: Arc::default(), is_local: true };
        [local.clone(), local.into_remote()]
    }

    /// Returns the state for a client that is not on loopback.
    pub(super) fn into_remote(self) -> Self {
        Self { is_local: false, ..self }
    }

    pub(super) fn service(&self) -> Service {
        Service { core: self.core.clone(), caller: self.core.gate.internal().into() }
    }

    /// Whether the client may see the names of segments.
    pub(super) fn sees_names(&self) -> bool {
        self.is_local || self.core.limits.http_names || !self.core.cluster.links.is_closed()
    }

    /// Returns the result of `cairn cluster health`.
    pub(super) async fn health(&self) -> HealthReport {
        let [with_names, without_names] = &*self.health;
        let sees_names = self.sees_names();
        let check = if sees_names { with_names } else { without_names };
        check.get(async { self.service().cluster_health(sees_names).await }).await
    }
}
