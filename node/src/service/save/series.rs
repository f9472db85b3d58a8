//! The shortcut of a *frequent* name, one that is patched many times a second: a save without a linearizable look-up.
//!
//! A save that names its epoch and the version before it cannot commit anything else, because `apply` compares both.
//! This node's own state therefore suffices to start it. Only a refusal needs the cluster's current state.

use std::time::Duration;

use cairn_client_protocol::api::{Error, Saved};
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::segment::Ack;

use super::Save;
use crate::raft::View;

/// Time for which a save waits until this node has applied the previous one.
const APPLY_TIMEOUT: Duration = Duration::from_millis(20);

impl Save {
    /// Tries the save in this node's own state, and returns that with the result. `None` if it needs the look-up first.
    pub(super) async fn continue_series(&self) -> Option<(State, Result<Saved, Error>)> {
        let state = self
            .own_state()
            .await
            .filter(|state| self.committed(state).is_none() && self.refused(state).is_none())?;
        self.check_rights().and_then(|()| self.check(&state)).ok()?;
        let permit = self.permit().await.ok()?;
        let ended = self.attempt(&state, self.deadline(), permit).await;
        Some((state, ended))
    }

    /// Returns this node's state once it has the version before this save, if the save may take the shortcut.
    async fn own_state(&self) -> Option<State> {
        let Self { core, request, details, .. } = self;
        let is_plain = self.is_frequent && details.base.is_none() && request.ack != Ack::Global;
        let previous = request.if_version.filter(|_| is_plain && request.epoch.is_some())?;
        let mut view = core.cluster.view.clone();
        let has_previous =
            |view: &View| view.state.by_name(&request.name).is_some_and(|known| known.head >= previous);
        let view = core.env.timeout(APPLY_TIMEOUT, view.wait_for(has_previous)).await?.ok()?;
        (view.state.level >= Level::PATCHES && view.state.open_log(view.state.by_name(&request.name)?.id).is_none())
            .then(|| view.state.clone())
    }
}
