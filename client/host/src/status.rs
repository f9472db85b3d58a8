//! The agent's status file in the spool, from which the nodes report its application.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use cairn_client_agent::driver::AgentConfig;
use cairn_client_agent::machine::{Machine, Observed, Status};
use cairn_client_guard::address::Address;
use cairn_client_guard::pauser::CurrentPauser;
use cairn_client_protocol::api::apps::{Disruption, Mode, Readiness, Verification};
use cairn_client_protocol::lease::Moment;
use cairn_client_protocol::status_file::{
    Activity, AgentStatus, Evidence, HEARTBEAT, PathProblem, Setup, StatusFile,
};
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::WallTime;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::capture::method::CaptureMethod;
use super::disruptions::lost_link;
use super::findings::{Findings, Installation, InstallationWatch};
use super::hang::HangWatch;
use super::program::{UNFENCED, is_container_script};
use super::state::StatePath;
use super::sync_habit::SyncHabit;
use super::workload::Workload;
use crate::application::Application;

/// Shortest interval between two writes. Under `--sync`, each fsync changes the status.
const WRITE_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Writes the status after each change, and at each [`HEARTBEAT`]. The caller never waits for the spool's disk.
pub(super) struct StatusReporter {
    facts: watch::Sender<Facts>,
    /// Removes the file when the reporter is dropped.
    _writer: Arc<Mutex<StatusWriter>>,
}

struct StatusWriter {
    spool: PathBuf,
    name: Name,
    every: Option<Duration>,
    state: StatePath,
    /// Whether the path was covered at the last heartbeat.
    is_covered: bool,
    /// `None` while the file cannot be created. The agent then runs without it.
    file: Option<StatusFile>,
    has_warned: bool,
    /// Weak, so that a write to a hung spool keeps none of the files of the capture.
    method: Weak<dyn CaptureMethod>,
    sync_habit: SyncHabit,
    setup: Setup,
    /// The processes of a command that may yet turn out to start containers.
    suspect: Option<CurrentPauser>,
    findings_file: Option<PathBuf>,
    installation: Option<InstallationWatch>,
    addresses: Vec<Address>,
    /// The result of the last heartbeat's check of their links.
    lost_link: Option<String>,
}

#[derive(Clone, Default)]
struct Facts {
    machine: MachineFacts,
    /// The former states beside the path. Each is reported while it exists.
    moved_aside: BTreeSet<PathBuf>,
    verification: Verification,
}

/// The reported parts of the machine. Their times count from the boot, so a step of the wall clock changes no age.
#[derive(Clone, Default, PartialEq, Eq)]
struct MachineFacts {
    saves: Status,
    command: Observed,
    disruption: Option<Disruption>,
    epoch: Option<Epoch>,
    received: Option<Version>,
}

impl StatusReporter {
    pub(super) fn new(
        spool: &Path,
        hangs: HangWatch,
        config: &AgentConfig,
        state: &StatePath,
        application: &Application<impl Workload>,
        pauser: CurrentPauser,
        method: Weak<dyn CaptureMethod>,
    ) -> Self {
        let Application { workload, hooks, installation, .. } = application;
        let mut writer = StatusWriter {
            spool: spool.into(),
            name: config.name.clone(),
            every: config.settings.every,
            state: state.clone(),
            is_covered: false,
            file: None,
            has_warned: false,
            method,
            sync_habit: SyncHabit::default(),
            setup: Setup {
                mode: Some(config.settings.capture.into()),
                allows_single_copy: config.settings.allows_single_copy,
                notifies: hooks.notify.is_some(),
                ..workload.setup()
            },
            suspect: workload.has_only_descendants().then_some(pauser),
            findings_file: workload.findings_file(),
            installation: installation.clone(),
            addresses: workload.addresses().into(),
            lost_link: lost_link(workload.addresses()),
        };
        writer.write_or_warn(Facts::default());
        let writer = Arc::new(Mutex::new(writer));
        let (facts, changes) = watch::channel(Facts::default());
        if let Some(installation) = installation {
            tokio::spawn(rewrite_at_changes(installation.clone(), facts.clone()));
        }
        tokio::spawn(keep_writing(Arc::downgrade(&writer), changes, hangs));
        Self { facts, _writer: writer }
    }

    /// Reports files that may have unsaved changes.
    pub(super) fn add_moved_aside(&self, paths: impl IntoIterator<Item = PathBuf>) {
        self.facts.send_modify(|facts| facts.moved_aside.extend(paths));
    }

    pub(super) fn set_verification(&self, verification: Verification) {
        self.facts.send_modify(|facts| facts.verification = verification);
    }

    pub(super) fn update(&self, machine: &Machine) {
        let epoch = machine.owned().map(|(epoch, _)| epoch);
        let now = MachineFacts {
            saves: machine.status(),
            command: machine.observed(),
            disruption: machine.disruption(),
            epoch,
            received: machine.received(),
        };
        self.facts.send_if_modified(|facts| std::mem::replace(&mut facts.machine, now) != facts.machine);
    }
}

/// Makes each change of the installation a change of the facts, until their writer has ended.
async fn rewrite_at_changes(mut installation: InstallationWatch, facts: watch::Sender<Facts>) {
    loop {
        tokio::select! {
            Ok(()) = installation.changed() => facts.send_modify(|_| {}),
            () = facts.closed() => return,
        }
    }
}

/// Rewrites the file until the reporter is dropped.
async fn keep_writing(writer: Weak<Mutex<StatusWriter>>, mut changes: watch::Receiver<Facts>, hangs: HangWatch) {
    let mut heartbeat_at = Instant::now() + HEARTBEAT;
    while !matches!(timeout_at(heartbeat_at, changes.changed()).await, Ok(Err(_))) && writer.strong_count() > 0 {
        let is_heartbeat = heartbeat_at <= Instant::now();
        if is_heartbeat {
            heartbeat_at = Instant::now() + HEARTBEAT;
        }
        let (writer, facts) = (writer.clone(), changes.borrow_and_update().clone());
        let write = move || {
            let Some(writer) = writer.upgrade() else { return };
            let mut writer = writer.lock().unwrap_or_else(PoisonError::into_inner);
            if is_heartbeat && let Some(totals) = writer.method.upgrade().and_then(|method| method.totals()) {
                writer.sync_habit.sample(totals);
            }
            if is_heartbeat {
                writer.check_fenced();
                writer.check_covered();
                writer.lost_link = lost_link(&writer.addresses);
            }
            writer.write_or_warn(facts);
        };
        hangs.write(write).await;
        if hangs.is_hung() {
            changes.mark_changed();
        }
        sleep(WRITE_INTERVAL_MIN).await;
    }
}

impl StatusWriter {
    /// Finds the containers that the command line does not show.
    fn check_fenced(&mut self) {
        let pauser = self.suspect.as_ref().and_then(CurrentPauser::get).filter(|_| !self.setup.is_unfenced);
        if pauser.is_some_and(|pauser| is_container_script(&pauser.processes())) {
            self.setup.is_unfenced = true;
            tracing::warn!("{UNFENCED}");
        }
    }

    fn check_covered(&mut self) {
        let has_own_mount = matches!(self.setup.mode, Some(Mode::Mount | Mode::Sync));
        let checked = if has_own_mount { self.state.check_beside_mount() } else { self.state.check_uncovered() };
        if let (Err(fault), false) = (&checked, self.is_covered) {
            tracing::warn!("{fault}");
        }
        self.is_covered = checked.is_err();
    }

    fn write_or_warn(&mut self, facts: Facts) {
        let written = self.write(&self.status(facts));
        if let (Err(error), false) = (&written, self.has_warned) {
            tracing::warn!("cannot write the agent's status file: {error}");
        }
        self.has_warned = written.is_err();
    }

    fn write(&mut self, status: &AgentStatus) -> io::Result<()> {
        // The file is lost if the node's data directory is replaced.
        match self.file.take().filter(StatusFile::exists) {
            Some(file) => self.file.insert(file).write(status),
            None => StatusFile::with_status(&self.spool, status).map(|file| self.file = Some(file)),
        }
    }

    fn status(&self, facts: Facts) -> AgentStatus {
        let MachineFacts { saves, command, disruption, epoch, received } = facts.machine;
        let installation = self.installation.as_ref().and_then(|watch| watch.borrow().clone());
        let is_unfenced = self.setup.is_unfenced || installation.as_ref().is_some_and(|it| it.is_unfenced);
        let readiness = installation.map(|Installation { obstacle, release, .. }| Readiness {
            obstacle: self.lost_link.clone().or(obstacle),
            release,
            track_record: command.track_record,
        });
        let moved_aside = facts.moved_aside.iter().rfind(|path| path.symlink_metadata().is_ok());
        let problem = self.is_covered.then_some(PathProblem::Covered).or(command.path_problem);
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
                takeover: command.takeover,
                starts: Some(command.starts),
            }),
            evidence: Evidence {
                proof: saves.proof.map(|proof| (proof.version, wall(proof.until))),
                bypass: self.method.upgrade().and_then(|method| method.bypass()),
                moved_aside: moved_aside.map(|path| path.display().to_string()),
                path_problem: problem.map(|problem| (problem, self.state.path().display().to_string())),
                rarely_syncs: self.sync_habit.is_rare(),
                unsaved_volume: Findings::read(self.findings_file.as_deref()).unsaved_mounts,
                verification: Some(facts.verification),
                disruption,
                readiness,
            },
            setup: Setup { is_unfenced, ..self.setup.clone() },
        }
    }
}
