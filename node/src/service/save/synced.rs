//! The saves of other processes while an agent with `--sync` owns the name (R23).
//!
//! The node cannot know when a client has read its files, so their content may lack a write whose fsync has returned
//! since. Such a client can only save a copy of the newest version.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::agent::is_synced_in;
use cairn_client_protocol::api::{Code, Error};
use cairn_store::disk::empty_patch_file;
use cairn_store::meta::State;

use super::Save;
use super::content::{SpoolFile, source_failed};
use super::patcher::Prepared;
use crate::service::errors::no_such_name;
use crate::transfer::small::Small;

impl Save {
    /// Refuses new content that does not come from the agent. The commit compares the newest version with that of
    /// `state`, so the agent cannot save in between.
    pub(super) fn check_synced(&self, state: &State) -> Result<(), Error> {
        let Self { request, details, .. } = self;
        let Some((segment, epoch)) = state.by_name(&request.name).zip(request.epoch) else { return Ok(()) };
        let is_copy = details.copies_newest && details.parent.is_some();
        if !is_synced_in(&segment.labels, epoch) || is_synced_in(&request.labels, epoch) || is_copy {
            return Ok(());
        }
        let message = format!("{} runs with --sync, and this save could replace a newer synced write", segment.name);
        let hint = r#"save "$CAIRN_STATE" with Cairn 0.4.0 or newer, or run `sync "$CAIRN_STATE"` instead"#;
        Err(Error::new(Code::Conflict, message).hint(hint))
    }

    /// Closes the name's commit log if nothing else refuses this save, and returns the state afterwards (R25).
    pub(super) async fn close_log(&self, state: State, deadline: Duration) -> Result<State, Error> {
        let logged =
            state.by_name(&self.request.name).map(|segment| segment.id).filter(|id| state.open_log(*id).is_some());
        let Some(segment) = logged.filter(|_| self.check(&state).is_ok()) else { return Ok(state) };
        self.core.logs.close(segment, deadline).await?;
        Ok(self.core.now().state)
    }

    /// Prepares a version with the content of the newest one.
    pub(super) async fn copy_newest(&self, state: &State) -> Result<Prepared, Error> {
        let name = &self.request.name;
        let newest = state.by_name(name).and_then(|segment| segment.versions.get(&segment.head));
        let newest = newest.ok_or_else(|| no_such_name(name))?;
        let patch =
            Small::of(empty_patch_file(newest.size).map_err(|error| source_failed(&error.to_string()))?.into());
        let file = SpoolFile { file: "inline".into(), opened: Arc::new(patch.clone()), small: Some(patch) };
        self.apply_patch(state, file, newest.digest).await
    }
}
