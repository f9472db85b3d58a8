//! The part of `cairn run` that needs a container engine, before and between the runs of `supervise`.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use cairn_client_guard::slice::Slice;
use cairn_client_host::args::RunArgs;
use cairn_client_host::state::StatePath;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::report::Report;
use tokio::time::sleep;

use crate::compose::Project;
use crate::run_command::RunCommand;

/// Interval at which a standby checks for a second copy of a project.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs `cairn run`, and returns its exit code.
pub async fn run_agent(globals: &Globals, args: RunArgs) -> Result<u8, Report> {
    if args.program.container {
        // A mistake must show before the name is claimed.
        RunCommand::parse(&args.program.command)?;
    }
    // The agent reports an unusable path.
    let slice = StatePath::absolute(&args.state).ok().and_then(|state| args.program.slice(&args.name, &state));
    let project = args.program.compose.clone().zip(slice);
    let agent = cairn_client_host::run(globals, args);
    let Some((dir, slice)) = project else { return agent.await };
    tokio::select! {
        ended = agent => ended,
        never = stop_second_copies(&dir, &slice) => match never {},
    }
}

/// Stops the project whenever it runs while the gate is closed, as after `compose --file compose.yaml up` on a standby.
async fn stop_second_copies(dir: &Path, slice: &Slice) -> Infallible {
    let warn = |report: &Report| tracing::warn!("cannot prevent a second copy of the project: {}", report.message);
    let mut project = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        if slice.gate_file().exists() {
            continue;
        }
        if project.is_none() {
            project = Project::read(dir).await.inspect_err(warn).ok();
        }
        let Some(project) = &project else { continue };
        let ungated = project.ungated_services().await;
        if let Some(container) = ungated.iter().find(|it| it.state.running) {
            tracing::warn!("stopping a second copy: {} was started without Cairn's override", container.name());
            project.keep_stopped(&ungated).await.unwrap_or_else(|report| warn(&report));
        }
    }
}
