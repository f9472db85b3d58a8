//! Capture without a mount: each cut compares the state with a mirror in the spool.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_client_agent::machine::{Cut, Look};
use cairn_client_cut::probe_file_system;
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};

use super::{CaptureMethod, Context};
use crate::capture::staged::Staged;

pub(super) struct ByMirror {
    context: Arc<Context>,
}

impl ByMirror {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let setup = &context.reader.setup;
        if !setup.has_snapshot
            && let Some(warning) = probe_file_system(setup.state.path())
        {
            tracing::warn!("{warning}");
        }
        Self { context }
    }
}

#[async_trait(?Send)]
impl CaptureMethod for ByMirror {
    fn check(&self) -> Result<(), Fault> {
        self.context.check_path()
    }

    async fn look(&self, is_for_save: bool) -> Option<Look> {
        self.context.look_at_path(is_for_save).await
    }

    async fn cut(&self, pause: bool) -> (Cut, Duration) {
        let cut = self.context.unless_spool_hangs(self, self.context.reader.cut(pause)).await;
        cut.unwrap_or_else(|fault| (Cut::Dropped(fault.to_string()), Duration::ZERO))
    }

    async fn stage_cut(&self, client: &Client) -> Result<Staged, Fault> {
        self.context.reader.stage_cut(client, self.context.open_newest(client)).await
    }

    async fn save(&self, client: &Client, options: SaveOptions<Staged>) -> Result<SaveOutcome, Fault> {
        self.context.reader.save(client, options).await.inspect(|_| self.context.reader.release_saved())
    }

    fn syncs_at_save(&self) -> bool {
        true
    }

    fn leave_spool(&self) {
        // An abandoned thread may hold the mirror's lock.
        self.context.reader.forget_cuts();
    }
}
