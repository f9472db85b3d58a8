//! The [`Host`] on Linux: this machine's files and clock, and the processes of a [`Workload`].

mod cuts;
mod files;
mod scrub;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use cairn_client_agent::driver::{self, AgentConfig, Orders, REQUEST_MAX};
use cairn_client_agent::host::{Clock, Hook, Host, MachineStep, Processes, StateFiles, StuckCheck};
use cairn_client_agent::machine::{Capture, Event, Exit, Held, KnownCluster, Left, Machine, Mark, Note, Topic};
use cairn_client_files::excluded::Occasion;
use cairn_client_files::replaced::{self, Replaced};
use cairn_client_files::tree::Owner;
use cairn_client_guard::pauser::PausedTime;
use cairn_client_protocol::api::apps::Disruption;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::{Cause, Fault};
use cairn_client_protocol::lease::{Alarm, Moment, Term};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::InPlace;
use cairn_client_terminal::report::Report;
use cairn_store::id::SegmentId;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use futures::future::BoxFuture;
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::capture::StateReader;
use super::capture::cutter::CaptureSetup;
use super::capture::log_thread::LogThread;
use super::capture::method::{self, CaptureMethod, Context};
use super::carrier::Carrier;
use super::damage::Damage;
use super::disruptions::Disruptions;
use super::findings::InstallationWatch;
use super::hang::HangWatch;
use super::hook::Hooks;
use super::local_node::{Home, guard_lock};
use super::mark_file::MarkFile;
use super::note::Notes;
use super::notify::Notifier;
use super::peers::Peers;
use super::staging::StagingArea;
use super::state::StatePath;
use super::status::StatusReporter;
use super::volatile::VolatileMarker;
use super::workload::{Launch, Workload};
use crate::anchor::UNCOVER_HINT;
use crate::application::Application;

/// The way in which an agent has ended without a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The agent has finished its work.
    Done,
    /// A standby's node has lost its data directory, and with it the agent's locks and status file.
    NodeReplaced,
    /// Another machine has taken the history of a standby with `--to`.
    Superseded,
}

/// Completes the mark of a stopped standby, so that the next agent recognises its copy.
async fn mark_copy<W: Workload>(host: &LinuxHost<'_, W>) {
    let Some(before) = host.state.read_mark().filter(|mark| mark.held == Held::Copy) else { return };
    // A load may have completed while the agent was stopping.
    let mut mark = Mark { digest: host.context.output.digest().or(before.digest), ..before.clone() };
    // The fingerprint that a load stores on a directory needs extended attributes, and differs in another user
    // namespace. The comparison comes last, so that it notices any write that `print` includes.
    if let Some((segment, epoch)) = host.seen.get()
        && let Some(print) = host.state.look().await.filter(|print| print.content != 0)
        && host.replaced.is_unchanged(host.state.path(), host.state.selection())
    {
        mark.left = Some(Left { segment, epoch, content: print.content, is_bare: host.is_bare() });
    }
    if mark != before
        && let Err(fault) = host.mark.write(&mark).await
    {
        tracing::warn!("{fault}");
    }
}

/// Runs an agent until it ends. Must be called on the main thread: the guard dies with the thread that started it.
pub async fn run_agent(
    config: AgentConfig,
    application: Application<impl Workload>,
    (home, state, notes): (&Home, StatePath, Notes),
    orders: &mut dyn Orders,
) -> Result<End, Report> {
    let Application { workload, pause_max, .. } = &application;
    let client = home.client(REQUEST_MAX).await?;
    let peers = Peers::new(home.cluster, client.clone());
    let paused = Arc::<PausedTime>::default();
    let hangs = HangWatch::new(home.spool.dir(), state.path());
    let staging = Arc::new(StagingArea::new(&home.spool, hangs.clone(), &state));
    let damage = Damage::new(&state);
    let setup = CaptureSetup {
        state: state.clone(),
        damage: damage.clone(),
        spool: Arc::clone(&staging),
        capture: config.settings.capture,
        pause_max: *pause_max,
        paused: Arc::clone(&paused),
        has_command: workload.is_visible(),
        is_server: workload.is_server(),
        needs_images: workload.needs_images()
            && config.settings.capture != Capture::Closed
            && !config.settings.live_snapshot,
        has_snapshot: config.settings.live_snapshot,
        size_limit: workload.size_limit(),
    };
    let output = InPlace::new(state.path().into(), matches!(config.settings.capture, Capture::Auto | Capture::Pause));
    if output.put_torn_aside().map_err(Fault::from)? {
        state.create_folder().map_err(Fault::from)?;
    }
    let context = Arc::new(Context {
        reader: Arc::new(StateReader::new(setup)),
        name: config.name.clone(),
        client,
        local: home.endpoints.iter().take(1).cloned().collect(),
        output,
        hangs,
        times_avoided: AtomicU64::default(),
    });
    context.reader.take_stored_hashes().await;
    let method = method::choose(Arc::clone(&context));
    let status = StatusReporter::new(
        home.spool.dir(),
        context.hangs.clone(),
        &config,
        &state,
        &application,
        context.reader.pauser(),
        Arc::downgrade(&method),
    );
    status.add_moved_aside(replaced::copies(state.path()));
    let Application { workload, hooks, owner, installation, .. } = application;
    let host = LinuxHost {
        installation,
        disruptions: Disruptions::new(&workload),
        notifier: hooks
            .notify
            .is_some()
            .then(|| Notifier::new(config.name.clone(), home.node.clone(), &state, notes.is_standalone())),
        hooks: Hooks::new(hooks, &config.name, &state, workload.folder(), home, paused),
        context,
        method,
        log_thread: Cell::default(),
        mark: MarkFile::new(&state),
        peers,
        volatile: VolatileMarker::new(&state),
        damage,
        staging,
        status,
        is_standby: config.settings.standby,
        phase: Cell::default(),
        seen: Cell::default(),
        carrier: Carrier::new(&state),
        replaced: Replaced::default(),
        home,
        state,
        notes,
        workload,
        owner,
    };
    let is_managed = config.settings.managed;
    let exit = tokio::select! {
        exit = driver::run(&host, config, orders) => exit,
        never = host.context.hangs.keep_probing() => never,
        never = host.context.client.learn_endpoints(&home.node), if !is_managed => never,
        never = host.peers.keep_learning(&home.node) => never,
        never = host.keep_notifying() => never,
    };
    if let Some(notifier) = &host.notifier {
        notifier.flush(&host.hooks).await;
    }
    // A patch that ended with this process would leave the path torn.
    host.context.output.until_idle().await;
    // A load that was cancelled has left the excluded entries waiting.
    host.carrier.end_load(Occasion::NotLoaded);
    mark_copy(&host).await;
    host.context.reader.store_hashes().await;
    match exit {
        Exit::Done => Ok(End::Done),
        Exit::NodeReplaced => Ok(End::NodeReplaced),
        Exit::Fault(fault) => Err(fault.into()),
        Exit::Failed { code, message, hint } => {
            let hint = if host.state.check_beside_mount().is_err() { UNCOVER_HINT.into() } else { hint };
            Err(Report { exit: code, hint: Some(hint), ..Report::internal(message) })
        }
    }
}

struct LinuxHost<'a, W> {
    home: &'a Home,
    state: StatePath,
    /// The content that the last load wrote to the path.
    replaced: Replaced,
    carrier: Carrier,
    owner: Owner,
    context: Arc<Context>,
    method: Arc<dyn CaptureMethod>,
    /// `None` while it works, and before the first commit log.
    log_thread: Cell<Option<LogThread>>,
    mark: MarkFile,
    peers: Peers,
    volatile: VolatileMarker,
    damage: Damage,
    workload: W,
    staging: Arc<StagingArea>,
    hooks: Hooks,
    installation: Option<InstallationWatch>,
    disruptions: Disruptions,
    notifier: Option<Notifier>,
    notes: Notes,
    status: StatusReporter,
    is_standby: bool,
    /// The name's registration and epoch at the last look-up.
    seen: Cell<Option<(SegmentId, Epoch)>>,
    /// The phase last reported to systemd.
    phase: Cell<&'static str>,
}

impl<W: Workload> LinuxHost<'_, W> {
    /// Records that the disk has all of the state, unless it has lost a write.
    fn set_durable(&self) {
        if let Err(fault) = self.damage.check().and_then(|()| self.volatile.set(false)) {
            tracing::warn!("{fault}: the next agent here starts from the newest version");
        }
    }

    async fn keep_notifying(&self) -> ! {
        match &self.notifier {
            Some(notifier) => notifier.run(&self.hooks, &self.context.client).await,
            None => std::future::pending().await,
        }
    }

    /// Reports a new phase to systemd. A standby is ready at once, and other agents once they own the name.
    fn notify(&self, machine: &Machine) {
        let phase = if machine.is_exiting() { "exiting" } else { machine.phase() };
        match phase {
            _ if self.phase.replace(phase) == phase => {}
            "running" => self.notes.notify(NotifyState::Ready),
            "standby" if self.is_standby => self.notes.notify(NotifyState::Ready),
            "exiting" => self.notes.notify(NotifyState::Stopping),
            _ => {}
        }
    }
}

impl<W: Workload> Host for LinuxHost<'_, W> {
    type Clock = BootClock;

    fn clock(&self) -> BootClock {
        BootClock
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> AbortHandle {
        tokio::spawn(task).abort_handle()
    }

    fn node(&self) -> &NodeName {
        &self.home.node
    }

    fn cluster(&self) -> KnownCluster {
        self.peers.cluster()
    }

    async fn is_alive(&self, cluster: &KnownCluster) -> bool {
        self.peers.is_alive(cluster).await
    }

    fn is_node_replaced(&self) -> bool {
        !self.home.spool.is_intact()
    }

    fn has_node(&self) -> bool {
        !self.staging.is_spool_lost()
    }

    fn stuck_check(&self) -> StuckCheck {
        let hangs = self.context.hangs.clone();
        Box::new(move || hangs.is_stuck())
    }

    fn local_client(&self, timeout: Duration) -> Client {
        self.context.client.with_endpoints(self.context.local.clone(), timeout)
    }

    fn any_client(&self, timeout: Duration) -> Client {
        self.context.client.with_timeout(timeout)
    }

    async fn check_claim(&self) -> Result<(), Fault> {
        self.workload.check_claim().await
    }

    fn say(&self, note: Note) {
        if let Some(note) = self.workload.relay(note) {
            self.notes.print(note);
        }
    }

    fn observe(&self, step: &MachineStep<'_>) {
        if let Event::Seen(seen, _) = step.event {
            self.seen.set(seen.as_ref().map(|seen| (seen.segment, seen.epoch)));
        }
        self.status.update(step.machine);
        self.notify(step.machine);
        self.notifier.iter().for_each(|notifier| notifier.observe(step.machine));
        self.workload.observe(step);
    }
}

/// `CLOCK_BOOTTIME`.
#[derive(Clone, Copy)]
struct BootClock;

impl Clock for BootClock {
    fn now(&self) -> Moment {
        Moment::now()
    }

    async fn sleep_until(&self, at: Moment) {
        let rung = async {
            let alarm = Alarm::new()?;
            alarm.set(at)?;
            alarm.ring().await
        };
        if rung.await.is_err() {
            // This timer needs no file descriptor, but stops while the machine is suspended.
            sleep(at.left()).await;
        }
    }
}

impl<W: Workload> Processes for LinuxHost<'_, W> {
    type Command = W::Run;

    async fn start(
        &self,
        epoch: Epoch,
        version: Option<Version>,
        terms: watch::Receiver<Term>,
    ) -> Result<W::Run, Fault> {
        let mut variables = self.hooks.variables().to_vec();
        variables.push(("CAIRN_EPOCH", epoch.to_string().into()));
        variables.push(("CAIRN_VERSION", version.unwrap_or_default().to_string().into()));
        let lock = guard_lock(self.staging.for_lock(), &self.context.name);
        let started = self.workload.start(Launch { variables, lock, terms, pauser: self.context.reader.pauser() });
        let failed = |error| Error::new(Code::Internal, format!("cannot start the guard: {}", Cause(&error)));
        Ok(started.await.map_err(failed)?)
    }

    async fn run_hook(&self, hook: Hook) -> Result<(), String> {
        self.hooks.run_hook(hook).await
    }

    fn unreleased(&self) -> Option<Epoch> {
        self.hooks.unreleased()
    }

    fn is_obstructed(&self) -> bool {
        self.installation
            .as_ref()
            .is_some_and(|watch| watch.borrow().as_ref().is_some_and(|it| it.obstacle.is_some()))
    }

    async fn next_disruption(&self, known: Option<Disruption>) -> Option<Disruption> {
        self.disruptions.next(known, self.method.fsyncs()).await
    }

    async fn check_health(&self) -> Result<(), String> {
        match self.hooks.check_health().await {
            // The shell could not run the check, so the result is no evidence about the application.
            Err(why) if ["exit status: 126", "exit status: 127"].iter().any(|code| why.starts_with(code)) => {
                self.notes.say_once(Topic::Waiting, None, None, &format!("cannot run the --health command: {why}"));
                Ok(())
            }
            checked => checked,
        }
    }
}
