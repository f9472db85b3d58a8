//! The pace of a periodic task whose work follows the replicated state.

use std::time::Duration;

use tokio::sync::watch;

use super::Core;
use crate::env::Env;
use crate::raft::View;

/// Further time for which a task rests while the state does not change.
const IDLE_REST: Duration = Duration::from_secs(4);

/// The rests of one task.
pub struct Pace {
    env: Env,
    view: watch::Receiver<View>,
}

impl Pace {
    /// Begins at the current state.
    pub fn new(core: &Core) -> Self {
        Self { env: core.env.clone(), view: core.cluster.view.clone() }
    }

    /// Rests for about `span`, and for longer if the state has not changed since the last rest.
    pub async fn rest(&mut self, span: Duration) {
        self.env.rest(span).await;
        self.env.rest_unless(IDLE_REST, self.view.changed()).await;
    }
}
