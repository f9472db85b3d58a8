//! Waits until a new agent runs its application, or stands by.

use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::apps::{App, AppState, DisruptionKind};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use tokio::time::{Instant, sleep};

use crate::tool::Tool;
use crate::unit::Unit;

/// Longest wait without `--timeout`. It includes the first save.
const WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which the agent must be ready. A node's report may still be about the agent that this one replaces.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
/// Time for which containers may crash while they wait for each other.
const CRASHING_MAX: Duration = Duration::from_secs(45);
/// Number of lines of a failed agent's log that are repeated.
const LOG_LINES: &str = "12";

/// An agent that runs its application, or stands by.
pub(super) struct Ready {
    pub(super) node: NodeName,
    /// `None` for a standby with `--to`, which knows nothing of the other machine.
    pub(super) app: Option<App>,
}

pub(super) async fn until_ready(
    name: &Name,
    unit: &Unit,
    check: impl AsyncFn() -> Result<Option<Ready>, Report>,
    limit: Option<Duration>,
    output: &Output,
) -> Result<Ready, Report> {
    let limit = limit.unwrap_or(WAIT_MAX);
    let hint = format!("see `journalctl -u '{}'`; the agent keeps trying until `cairn service rm {name}`", unit.0);
    let begun = Instant::now();
    let mut unready_at = begun;
    loop {
        let [state, status] = unit.show(["SubState", "StatusText"]).await?;
        if state == "failed" || state.starts_with("auto-restart") {
            let log =
                Tool::new("journalctl").with(["--output=cat", "--lines", LOG_LINES, "--unit", &unit.0]).read().await;
            output.note(log.unwrap_or_default());
            let message = format!("{name} has failed to start");
            return Err(Report { hint: Some(hint), ..Report::internal(message) });
        }
        let ready = match check().await?.filter(|_| state == "running") {
            Some(ready) if is_crashing(&ready, &hint)? => None,
            ready => ready,
        };
        match ready {
            Some(ready) if unready_at.elapsed() >= SETTLED_AFTER => return Ok(ready),
            Some(_) => {}
            None if begun.elapsed() >= limit => {
                return Err(Error::unavailable(format!("{name} is not ready after {limit:?}: {status}"))
                    .hint(hint)
                    .into());
            }
            None => unready_at = Instant::now(),
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn readiness_in_cluster(
    client: &Client,
    name: &Name,
    node: &NodeName,
) -> Result<Option<Ready>, Report> {
    let app = client.apps(name.as_str()).await?.apps.into_iter().find(|app| app.name == *name && is_ready(app, node));
    Ok(app.is_some().then(|| Ready { node: node.clone(), app }))
}

/// Returns whether a container keeps crashing on this machine, or fails once that has lasted.
fn is_crashing(ready: &Ready, hint: &str) -> Result<bool, Report> {
    let Some(app) = ready.app.as_ref().filter(|app| app.node.as_ref() == Some(&ready.node)) else { return Ok(false) };
    match app.disruption.as_ref().filter(|disruption| disruption.kind == DisruptionKind::Crashes) {
        Some(crashes) if app.running_for >= Some(CRASHING_MAX) => {
            let message = format!("{} has failed to start: {}", app.name, crashes.reason);
            Err(Report { hint: Some(hint.into()), ..Report::internal(message) })
        }
        crashes => Ok(crashes.is_some()),
    }
}

fn is_ready(app: &App, node: &NodeName) -> bool {
    if app.node.as_ref() == Some(node) {
        app.is_healthy()
    } else {
        app.state == AppState::Running && app.standbys.iter().any(|standby| standby.node == *node)
    }
}
