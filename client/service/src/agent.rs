//! The part of `cairn run` that needs a container engine or systemd, before and between the runs of `supervise`.

use std::future::pending;

use cairn_client_host::args::RunArgs;
use cairn_client_host::state::StatePath;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::report::Report;

use crate::compose::prevent_second_copies;
use crate::installation::Inspector;
use crate::unit::Unit;
use crate::unit::containers::Containers;

/// Runs `cairn run`, and returns its exit code.
pub async fn run_agent(globals: &Globals, args: RunArgs) -> Result<u8, Report> {
    // The agent reports an unusable path.
    let slice = StatePath::absolute(&args.state).ok().and_then(|state| args.program.slice(&args.name, &state));
    // A mistake in a container's command shows here, before the name is claimed.
    let (inspections, installation) = Inspector::start(&args)?;
    let has_containers = match &args.program.unit {
        // The start of the unit reports a failure of systemd.
        Some(unit) => Unit(unit.clone()).command().await.is_ok_and(|it| Containers::of(&it) != Containers::None),
        None => args.program.has_containers(),
    };
    let project = args.program.compose.clone().zip(slice);
    let second_copies = async {
        match &project {
            Some((dir, slice)) => prevent_second_copies(dir, slice).await,
            None => pending().await,
        }
    };
    tokio::select! {
        ended = cairn_client_host::run(globals, args, has_containers, installation) => ended,
        never = inspections => never,
        never = second_copies => never,
    }
}
