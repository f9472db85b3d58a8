//! `cairn supervise`: the guard's command for a workload. It starts the workload, and exits when that has ended.
//!
//! Meanwhile it passes its [`Findings`] to the agent. `condition` judges the containers, and `packages` recognises an
//! update that has stopped a unit.

mod condition;
mod packages;

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use cairn_client_guard::cgroup;
use cairn_client_guard::slice::Slice;
use cairn_client_host::findings::Findings;
use cairn_client_protocol::api::apps::{Disruption, DisruptionKind};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use crate::args::SuperviseArgs;
use crate::compose::Project;
use crate::coverage::{Disposable, Writable};
use crate::engine::Container;
use crate::volumes::Site;
use crate::workload::{Kind, Workload};
use crate::{flows, mounts};
use condition::{Condition, is_on_its_way};

/// Interval at which the slice is checked for processes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delays between two checks of the manager.
const CHECK_BACKOFF: Backoff = Backoff::doubling(POLL_INTERVAL, Duration::from_secs(10));
/// Longest interval between two checks while the application does not run in full.
const UNSETTLED_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which no container of a project may run. `compose up` stops the old ones before it starts the new ones.
const RECREATION_MAX: Duration = Duration::from_secs(10);
/// Interval at which an incomplete start is tried again.
const START_RETRY: Duration = Duration::from_secs(10);
/// Time for which the package manager may keep a unit stopped.
const UPDATE_MAX: Duration = Duration::from_mins(30);
/// Number of lines of a failed container's log that are repeated in the agent's.
const LOG_LINES: &str = "20";

/// Runs `cairn supervise`, and returns the workload's exit code.
pub async fn supervise(args: SuperviseArgs, output: &Output) -> Result<u8, Report> {
    let listen = |kind| signal(kind).map_err(Report::io("cannot handle signals"));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let _ignored = [SignalKind::hangup(), SignalKind::quit(), SignalKind::user_defined2()].map(listen);
    let site = Site { state: args.state, slice: args.slice };
    let workload = Workload::read(site, args.unit.as_deref(), args.compose.as_deref(), &args.command).await?;
    let run = async {
        let disposable = Disposable { marks: &args.disposable, base: workload.base() };
        Run::start(&workload, disposable, &args.address, output).await?.until_ended().await
    };
    tokio::select! {
        biased;
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        ended = run => return ended,
    }
    workload.stop().await?;
    Ok(workload.exit_code().await?.unwrap_or(0))
}

/// A started workload.
struct Run<'a> {
    workload: &'a Workload,
    disposable: Disposable<'a>,
    output: &'a Output,
    /// The project, and the ids of its containers from before this run.
    project: Option<(&'a Project, Vec<String>)>,
    /// Whether `compose up` has given up on a container that may yet become healthy.
    is_incomplete: bool,
    /// The end of the last attempt to start the containers.
    attempted_at: Instant,
    condition: Condition,
    findings: Findings,
    /// The containers at the last check.
    containers: Vec<Container>,
    begun: Instant,
    /// Time since which nothing has run, and no container has been created or removed.
    idle_since: Option<Instant>,
}

impl<'a> Run<'a> {
    async fn start(
        workload: &'a Workload,
        disposable: Disposable<'a>,
        addresses: &[IpAddr],
        output: &'a Output,
    ) -> Result<Self, Report> {
        let project = match &workload.kind {
            Kind::Compose(project) => Some((&**project, project.ids_by_name().await?)),
            _ => None,
        };
        let mut run = Self {
            workload,
            disposable,
            output,
            project,
            is_incomplete: false,
            attempted_at: Instant::now(),
            condition: Condition::default(),
            findings: Findings::default(),
            containers: Vec::new(),
            begun: Instant::now(),
            idle_since: None,
        };
        run.settle_start(workload.start().await).await?;
        for address in addresses {
            flows::forget(workload, *address).await;
        }
        fs::write(workload.site.slice.started_file(), "").map_err(Report::io("cannot record the start"))?;
        Ok(run)
    }

    /// Checks the containers after an attempt to start them. Ending the run now would kill a database in its recovery.
    async fn settle_start(&mut self, started: Result<(), Report>) -> Result<(), Report> {
        let containers = match (self.workload.containers().await, &started) {
            (Ok(containers), _) => containers,
            (Err(report), Ok(())) if !matches!(self.workload.kind, Kind::Unit(..)) => {
                return self.workload.stop().await.and(Err(report));
            }
            (Err(_), _) => Vec::new(),
        };
        let is_new = |it: &Container| self.project.as_ref().is_some_and(|(_, earlier)| !earlier.contains(&it.id));
        let is_incomplete = started.is_err() && containers.iter().any(|it| is_new(it) && is_on_its_way(it));
        let was_incomplete = std::mem::replace(&mut self.is_incomplete, is_incomplete);
        self.attempted_at = Instant::now();
        match started {
            Err(_) if is_incomplete && was_incomplete => {}
            Err(report) if is_incomplete => tracing::warn!("{}; waiting for the containers", report.message),
            started => started?,
        }
        if let Err(report) = check_mounts(self.workload, &containers).await {
            // The fence would miss a container outside the slice.
            return self.workload.stop().await.and(Err(report));
        }
        self.record(containers).await;
        Ok(())
    }

    async fn until_ended(mut self) -> Result<u8, Report> {
        let slice = &self.workload.site.slice;
        let mut schedule = Schedule::now(slice);
        loop {
            sleep(POLL_INTERVAL).await;
            let is_empty = slice.processes().is_empty();
            if !schedule.is_due(slice, is_empty) {
                continue;
            }
            if let Some(code) = self.check(is_empty).await? {
                if code != 0 {
                    self.print_logs().await;
                }
                return Ok(code);
            }
            let is_settled = !is_empty && !self.is_incomplete && !self.containers.iter().any(is_on_its_way);
            schedule.postpone(is_settled);
        }
    }

    /// Returns the exit code once the workload has ended.
    async fn check(&mut self, is_empty: bool) -> Result<Option<u8>, Report> {
        if let Some((project, earlier)) = &self.project
            && let Err(report) = project.remove_ungated(earlier).await
        {
            // The guard kills the remaining containers if this fails.
            let _ = self.workload.stop().await;
            return Err(report);
        }
        let ended = self.workload.exit_code().await;
        if let (Kind::Unit(unit, _), Ok(Some(code))) = (&self.workload.kind, &ended)
            && packages::are_being_changed()
            && (*code == 0 || unit.has_failed_in_its_stop().await)
        {
            let reason = "the package manager has stopped it for an update";
            self.report(self.findings.unsaved_mounts.clone(), Some(Disruption::new(DisruptionKind::Update, reason)));
            return Ok((self.idle_since.get_or_insert_with(Instant::now).elapsed() >= UPDATE_MAX).then_some(*code));
        }
        if let Ok(containers) = self.workload.containers().await {
            self.record(containers).await;
        }
        if !is_empty || self.containers.iter().any(|container| container.state.restarting) {
            self.idle_since = None;
        }
        if let Some((project, _)) = self.project {
            if is_empty && self.idle_since.get_or_insert_with(Instant::now).elapsed() < RECREATION_MAX {
                return Ok(None);
            }
            // The check of a container may itself depend on one that has not been started.
            let is_due = self.attempted_at.elapsed() >= START_RETRY || !self.containers.iter().any(is_on_its_way);
            if self.is_incomplete && !is_empty && is_due {
                return self.settle_start(project.complete_start().await).await.map(|()| None);
            }
        }
        match ended {
            // A manager that does not reply is no reason to end a running application.
            Ok(Some(_)) | Err(_) if self.project.is_some() && !is_empty => Ok(None),
            Err(_) if !is_empty => Ok(None),
            ended => ended,
        }
    }

    /// Judges the containers, and their mounts if they are new.
    async fn record(&mut self, mut containers: Vec<Container>) {
        containers.retain(|container| !container.is_one_off());
        if let Some((project, _)) = self.project {
            for container in &mut containers {
                let before = self.containers.iter().find(|before| before.id == container.id);
                let has_stopped = before.is_some_and(|before| before.state.running && !container.state.running);
                if has_stopped || container.restart_count > before.map_or(0, |before| before.restart_count) {
                    container.ending = project.engine.ending_of(&container.id).await;
                }
            }
        }
        let ids = |containers: &[Container]| BTreeSet::from_iter(containers.iter().map(|it| it.id.clone()));
        let mut unsaved_mounts = self.findings.unsaved_mounts.clone();
        if ids(&containers) != ids(&self.containers) && !containers.is_empty() {
            self.idle_since = None;
            unsaved_mounts = self.unsaved_mounts(&containers).await;
        }
        let waiting = || Disruption::new(DisruptionKind::NotReady, "some of its containers wait for others");
        let disruption =
            self.condition.update(self.begun.elapsed(), &containers).or_else(|| self.is_incomplete.then(waiting));
        self.containers = containers;
        let is_crash = |it: &Option<Disruption>| it.as_ref().is_some_and(|it| it.kind == DisruptionKind::Crashes);
        if is_crash(&disruption) && !is_crash(&self.findings.disruption) {
            self.print_logs().await;
        }
        self.report(unsaved_mounts, disruption);
    }

    async fn unsaved_mounts(&self, containers: &[Container]) -> Option<String> {
        let (site, engine) = (&self.workload.site, self.workload.engine()?);
        let mut lacks = BTreeSet::new();
        for mount in
            containers.iter().flat_map(|container| Writable::of(container, site)).filter(Writable::is_lasting)
        {
            lacks.extend(mount.lack(mount.fate(site, engine, &self.disposable).await));
        }
        lacks.into_iter().reduce(|all, one| all + " and " + &one)
    }

    /// Passes changed findings to the agent. After a failure, the next check tries again.
    fn report(&mut self, unsaved_mounts: Option<String>, disruption: Option<Disruption>) {
        let findings = Findings { unsaved_mounts, disruption };
        if findings == self.findings {
            return;
        }
        if let Some(mounts) =
            findings.unsaved_mounts.as_ref().filter(|_| findings.unsaved_mounts != self.findings.unsaved_mounts)
        {
            tracing::warn!("the agent does not save {mounts}");
        }
        match findings.write(&self.workload.site.slice.findings_file()) {
            Ok(()) => self.findings = findings,
            Err(error) => tracing::warn!("cannot report to the agent: {error}"),
        }
    }

    /// Repeats the last output of the containers that have failed, because the next start removes them.
    async fn print_logs(&self) {
        let Some(engine) = self.workload.engine() else { return };
        for container in self.containers.iter().filter(|it| it.state.exit_code != 0 || it.restart_count > 0) {
            // Not every logging driver can be read.
            let logs =
                engine.0.with(["logs", "--tail", LOG_LINES, &container.id]).outputs().await.unwrap_or_default();
            for line in logs.iter().flat_map(|log| log.lines()) {
                self.output.note(format_args!("{}: {line}", container.name()));
            }
        }
    }
}

/// The time of the next check. Checks are frequent after a container has started or ended.
struct Schedule {
    at: Instant,
    backoff: Backoff,
    /// The slice's cgroups, and whether it has no process.
    shape: (Vec<PathBuf>, bool),
}

impl Schedule {
    fn now(slice: &Slice) -> Self {
        Self { at: Instant::now(), backoff: CHECK_BACKOFF, shape: (cgroup::children(&slice.cgroup().path), false) }
    }

    fn is_due(&mut self, slice: &Slice, is_empty: bool) -> bool {
        let mut fresh = Self::now(slice);
        fresh.shape.1 = is_empty;
        if fresh.shape != self.shape {
            *self = fresh;
        }
        self.at <= Instant::now()
    }

    fn postpone(&mut self, is_settled: bool) {
        let delay = self.backoff.next_delay();
        self.at = Instant::now() + if is_settled { delay } else { delay.min(UNSETTLED_INTERVAL) };
    }
}

/// Checks that the containers which the agent has created write to the state.
async fn check_mounts(workload: &Workload, containers: &[Container]) -> Result<(), Report> {
    let Some(engine) = workload.engine().filter(|_| !matches!(workload.kind, Kind::Unit(..))) else { return Ok(()) };
    let moved = workload.moved_volumes();
    for container in containers {
        mounts::check(&workload.site, container, &engine.image_volumes(&container.image).await?)?;
        let mut written = container.mounts.iter().filter(|mount| mount.is_writable);
        if let Some(mount) = written.find(|mount| moved.values().any(|original| *original == mount.name)) {
            let message = format!("the container {} still has the original volume {}", container.name(), mount.name);
            return Err(Report::invalid(message, "remove that container"));
        }
    }
    Ok(())
}
