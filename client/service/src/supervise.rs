//! `cairn supervise`: the guard's command for a workload. It starts the workload, and exits when that has ended.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use cairn_client_guard::cgroup;
use cairn_client_guard::slice::Slice;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use crate::args::SuperviseArgs;
use crate::engine::Mount;
use crate::volumes::Site;
use crate::workload::{Kind, Workload};
use crate::{flows, mounts};

/// Interval at which the slice is checked for processes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delays between two checks of the manager and of the volumes outside the state.
const CHECK_BACKOFF: Backoff = Backoff::doubling(POLL_INTERVAL, Duration::from_secs(10));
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
    tokio::select! {
        biased;
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        ended = run(&workload, &args.address, output) => return ended,
    }
    workload.stop().await?;
    Ok(workload.exit_code().await?.unwrap_or(0))
}

async fn run(workload: &Workload, addresses: &[IpAddr], output: &Output) -> Result<u8, Report> {
    let slice = &workload.site.slice;
    let begun = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let project = if let Kind::Compose(project) = &workload.kind {
        Some((project, project.ids_by_name().await?))
    } else {
        None
    };
    workload.start().await?;
    let mut outside = match check_containers(workload).await {
        Ok(outside) => outside,
        // The fence would miss a container outside the slice.
        Err(report) => return workload.stop().await.and(Err(report)),
    };
    for address in addresses {
        flows::forget(workload, *address).await;
    }
    fs::write(slice.started_file(), "").map_err(Report::io("cannot record the start"))?;
    let mut schedule = Schedule::now(slice);
    loop {
        sleep(POLL_INTERVAL).await;
        let is_empty = slice.processes().is_empty();
        if !is_empty && !schedule.is_due(slice) {
            continue;
        }
        if let Some((project, earlier)) = &project
            && let Err(report) = project.remove_ungated(earlier).await
        {
            // The guard kills the remaining containers if this fails.
            let _ = workload.stop().await;
            return Err(report);
        }
        match workload.exit_code().await {
            Ok(Some(0)) => return Ok(0),
            Ok(Some(code)) => return print_logs(workload, output).await.map(|()| code),
            Err(report) if is_empty => return Err(report),
            // A manager that does not reply is no reason to end a running application.
            Ok(None) | Err(_) => schedule.postpone(),
        }
        if let Some((place, _)) = outside.iter().find(|(_, mount)| mounts::is_written(mount, begun)) {
            tracing::warn!("the application writes to {place}, which is not saved");
            if fs::write(slice.unsaved_volume_file(), place).is_ok() {
                outside.clear();
            }
        }
    }
}

/// The time of the next check. Checks are frequent after a container has started or ended.
struct Schedule {
    at: Instant,
    backoff: Backoff,
    cgroups: Vec<PathBuf>,
}

impl Schedule {
    fn now(slice: &Slice) -> Self {
        Self { at: Instant::now(), backoff: CHECK_BACKOFF, cgroups: cgroup::children(&slice.cgroup().path) }
    }

    fn is_due(&mut self, slice: &Slice) -> bool {
        let fresh = Self::now(slice);
        if fresh.cgroups != self.cgroups {
            *self = fresh;
        }
        self.at <= Instant::now()
    }

    fn postpone(&mut self) {
        self.at = Instant::now() + self.backoff.next_delay();
    }
}

/// Returns the writable mounts outside the state, each with a description.
async fn check_containers(workload: &Workload) -> Result<Vec<(String, Mount)>, Report> {
    let mut all = Vec::new();
    let Some(engine) = workload.engine() else { return Ok(all) };
    let moved = workload.moved_volumes();
    for container in workload.containers().await? {
        let outside = mounts::check(&workload.site, &container, &engine.image_volumes(&container).await?)?;
        if let Some(mount) = outside.iter().find(|mount| moved.values().any(|original| *original == mount.name)) {
            let message = format!("the container {} still has the original volume {}", container.name(), mount.name);
            return Err(Report::invalid(message, "remove that container"));
        }
        let place = |mount: &Mount| format!("{} in the container {}", mount.destination.display(), container.name());
        all.extend(outside.into_iter().map(|mount| (place(&mount), mount)));
    }
    Ok(all)
}

/// Repeats the last output of the containers, because the next start removes them.
async fn print_logs(workload: &Workload, output: &Output) -> Result<(), Report> {
    let Some(engine) = workload.engine() else { return Ok(()) };
    for container in workload.containers().await? {
        // Not every logging driver can be read.
        let logs = engine.0.with(["logs", "--tail", LOG_LINES, &container.id]).outputs().await.unwrap_or_default();
        for line in logs.iter().flat_map(|log| log.lines()) {
            output.note(format_args!("{}: {line}", container.name()));
        }
    }
    Ok(())
}
