//! The part of `cairn run` that needs a container engine, before and between the runs of `supervise`.

use cairn_client_host::args::RunArgs;
use cairn_client_host::state::StatePath;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::report::Report;

use crate::compose::prevent_second_copies;
use crate::run_command::RunCommand;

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
        never = prevent_second_copies(&dir, &slice) => match never {},
    }
}
