//! The agent's status file in the spool, from which the nodes report its application.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use cairn_client::agent::machine::{Machine, Observed, Status};
use cairn_client::agent::status_file::{Activity, AgentStatus, Evidence, HEARTBEAT, StatusFile};
use cairn_client::protocol::lease::Moment;
use cairn_client::views;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::WallTime;

use super::capture::mounted::MountedState;
use super::sync_habit::SyncHabit;

/// Writes the status at each change, and at each [`HEARTBEAT`].
pub(super) struct StatusReporter(Arc<Mutex<StatusWriter>>);

struct StatusWriter {
    spool: PathBuf,
    name: Name,
    every: Option<Duration>,
    /// `None` while the file cannot be created. The agent then runs without it.
    file: Option<StatusFile>,
    has_warned: bool,
    facts: Facts,
    mounted: Option<Arc<MountedState>>,
    sync_habit: SyncHabit,
    /// The former states beside the path. Each is reported until it is removed.
    moved_aside: BTreeSet<PathBuf>,
}

/// The reported parts of the machine. Their times count from the boot, so a step of the wall clock changes no age.
#[derive(Clone, Default, PartialEq, Eq)]
struct Facts {
    saves: Status,
    command: Observed,
    epoch: Option<Epoch>,
    received: Option<Version>,
}

impl StatusReporter {
    pub(super) fn new(
        spool: &Path,
        name: &Name,
        every: Option<Duration>,
        mounted: Option<Arc<MountedState>>,
    ) -> Self {
        let mut writer = StatusWriter {
            spool: spool.into(),
            name: name.clone(),
            every,
            file: None,
            has_warned: false,
            facts: Facts::default(),
            mounted,
            sync_habit: SyncHabit::default(),
            moved_aside: BTreeSet::new(),
        };
        writer.write_or_warn();
        let writer = Arc::new(Mutex::new(writer));
        tokio::spawn(write_heartbeats(Arc::downgrade(&writer)));
        Self(writer)
    }

    /// Adds files that may have unsaved changes to the next status.
    pub(super) fn add_moved_aside(&self, paths: impl IntoIterator<Item = PathBuf>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).moved_aside.extend(paths);
    }

    pub(super) fn update(&self, machine: &Machine) {
        let epoch = machine.owned().map(|(epoch, _)| epoch);
        let facts =
            Facts { saves: machine.status(), command: machine.observed(), epoch, received: machine.received() };
        let mut writer = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if writer.facts != facts {
            writer.facts = facts;
            writer.write_or_warn();
        }
    }
}

/// Rewrites the file until the reporter is dropped.
async fn write_heartbeats(writer: Weak<Mutex<StatusWriter>>) {
    loop {
        tokio::time::sleep(HEARTBEAT).await;
        let Some(writer) = writer.upgrade() else { return };
        writer.lock().unwrap_or_else(PoisonError::into_inner).heartbeat();
    }
}

impl StatusWriter {
    fn heartbeat(&mut self) {
        self.moved_aside.retain(|path| path.symlink_metadata().is_ok());
        if let Some(totals) = self.mounted.as_deref().and_then(MountedState::totals) {
            self.sync_habit.sample(totals);
        }
        self.write_or_warn();
    }

    fn write_or_warn(&mut self) {
        let written = self.write();
        if let (Err(error), false) = (&written, self.has_warned) {
            tracing::warn!("cannot write the agent's status file: {error}");
        }
        self.has_warned = written.is_err();
    }

    fn write(&mut self) -> io::Result<()> {
        let status = self.status();
        // The file is lost if the node's data directory is replaced.
        let file = match self.file.take().filter(StatusFile::exists) {
            Some(file) => file,
            None => StatusFile::create(&self.spool, &self.name)?,
        };
        self.file.insert(file).write(&status)
    }

    fn status(&self) -> AgentStatus {
        let Facts { saves, command, epoch, received } = self.facts.clone();
        let now = views::wall_now();
        let since_boot = Moment::now().since_boot();
        let millis = |span: Duration| u64::try_from(span.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        let wall = |at: Duration| WallTime(now.0.saturating_sub(millis(since_boot.saturating_sub(at))));
        AgentStatus {
            name: self.name.clone(),
            every: self.every,
            saved_at: saves.saved_at.map(wall),
            unsaved_since: saves.unsaved_since.map(wall),
            failed_saves: saves.failures,
            reason: saves.reason,
            activity: Some(Activity {
                written_at: now,
                stage: command.stage,
                epoch,
                started_at: command.started_at.map(wall),
                health: command.health,
                pause_ms: command.pause.map(millis),
                received,
                is_stalled: command.is_stalled,
                is_returning: command.is_returning,
                is_managed: command.is_managed,
                is_exiting: command.is_exiting,
            }),
            evidence: Evidence {
                proof: saves.proof.map(|proof| (proof.version, wall(proof.until))),
                bypass: self.mounted.as_deref().and_then(MountedState::bypass),
                moved_aside: self.moved_aside.last().map(|path| path.display().to_string()),
                rarely_syncs: self.sync_habit.is_rare(),
            },
        }
    }
}
