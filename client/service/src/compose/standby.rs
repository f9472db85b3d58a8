//! Ends the containers that a call such as `compose --file compose.yaml up` creates while the gate is closed.
//!
//! The engine announces each container before Compose starts it. A periodic check covers the time without those events.

use std::path::Path;
use std::time::Duration;

use cairn_client_guard::slice::Slice;
use cairn_client_terminal::report::Report;
use tokio::io::AsyncReadExt;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::Project;
use super::containers::PROJECT_LABEL;
use crate::engine::Container;

/// Longest interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the gate is checked while it is open.
const GATE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of events that lead to one check. Each is an empty line.
const EVENTS_MAX: usize = 256;

/// Watches the project whenever the gate is closed. While it is open, `supervise` does that.
pub(crate) async fn prevent_second_copies(dir: &Path, slice: &Slice) -> ! {
    loop {
        sleep(GATE_INTERVAL).await;
        if !slice.gate_file().exists()
            && let Err(report) = watch_until_open(dir, slice).await
        {
            tracing::warn!("cannot prevent a second copy of the project: {}", report.message);
            sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn watch_until_open(dir: &Path, slice: &Slice) -> Result<(), Report> {
    let project = Project::read(dir).await?;
    let earlier = project.ids_by_name().await?;
    let own = format!("--filter=label={PROJECT_LABEL}={}", project.config.name);
    let call = project.engine.0.with([
        "events",
        r#"--format={{""}}"#,
        "--filter=event=create",
        "--filter=event=start",
        &own,
    ]);
    let mut events = call.follow().map_err(Report::io("cannot follow the engine's events"))?;
    while !slice.gate_file().exists() {
        if let Err(report) = project.end_ungated(&earlier).await {
            tracing::warn!("cannot end a second copy of the project: {}", report.message);
        }
        if timeout(CHECK_INTERVAL, next(&mut events)).await == Ok(None) {
            return Err(Report::internal("the engine's events have ended"));
        }
    }
    Ok(())
}

async fn next(events: &mut Child) -> Option<()> {
    let count = events.stdout.as_mut()?.read(&mut [0; EVENTS_MAX]).await.ok()?;
    (count > 0).then_some(())
}

impl Project {
    /// Removes the new containers of the user's files. Any other may have data of its own, so it is only shut down.
    async fn end_ungated(&self, earlier: &[String]) -> Result<(), Report> {
        let is_new = |it: &Container| !earlier.contains(&it.id) && self.has_created(it);
        let mut ungated = self.ungated_services().await;
        ungated.retain(|container| container.state.running || is_new(container));
        for container in &ungated {
            tracing::warn!("stopping a second copy: {} was created without Cairn's override", container.name());
        }
        let (known, new): (Vec<_>, Vec<_>) = ungated.iter().partition(|it| !is_new(it));
        let removed =
            self.engine.apply(&["rm", "--force"], &Vec::from_iter(new.iter().map(|it| it.id.clone()))).await;
        removed.and(self.keep_stopped(known).await)
    }
}
