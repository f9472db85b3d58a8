//! The agent's status file in the spool, from which the node reports unsaved state.

use std::path::Path;
use std::time::Duration;

use cairn_client::agent::machine::Machine;
use cairn_client::agent::status_file::{AgentStatus, StatusFile};
use cairn_client::protocol::lease::Moment;
use cairn_client::views;
use cairn_store::name::Name;
use cairn_store::time::WallTime;

/// The status of an agent.
pub(super) struct StatusReporter {
    /// `None` if the file could not be created. The agent then runs without it.
    file: Option<StatusFile>,
    last: AgentStatus,
}

impl StatusReporter {
    pub(super) fn new(spool: &Path, name: &Name, every: Option<Duration>) -> Self {
        let file = StatusFile::create(spool, name);
        let file = file.inspect_err(|error| tracing::warn!("cannot create the agent's status file: {error}")).ok();
        Self { file, last: AgentStatus::new(name.clone(), every) }
    }

    /// Writes the file if the status has changed.
    pub(super) fn update(&mut self, machine: &Machine) {
        let now = machine.status();
        let wall = |at: Duration| {
            let ago = Moment::now().since_boot().saturating_sub(at);
            let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
            WallTime(views::wall_now().0.saturating_sub(ago))
        };
        // Converting the same moment twice can give results a millisecond apart, so keep the earlier result.
        let keep = |before: Option<WallTime>, at: Option<Duration>| {
            let at = at.map(wall)?;
            before.filter(|before| before.0.abs_diff(at.0) < CONVERSION_ERROR_MS).or(Some(at))
        };
        let status = AgentStatus {
            saved_at: keep(self.last.saved_at, now.saved_at),
            unsaved_since: keep(self.last.unsaved_since, now.unsaved_since),
            failed_saves: now.failures,
            reason: now.reason,
            ..self.last.clone()
        };
        if status != self.last
            && let Some(file) = &mut self.file
        {
            if let Err(error) = file.write(&status) {
                tracing::warn!("cannot write the agent's status file: {error}");
            }
            self.last = status;
        }
    }
}

/// Two conversions of the same moment differ by less than this, in milliseconds.
const CONVERSION_ERROR_MS: u64 = 50;
