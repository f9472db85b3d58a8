//! `cairn cluster recover`. It delegates to `cairnd`, because only that program can read a node's log.

use std::os::unix::process::CommandExt;
use std::process::Command;

use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::programs::find_cairnd;
use cairn_client_terminal::report::Report;
use clap::ValueEnum;

use crate::commands::recovery::args::RecoverArgs;

/// Replaces this process with `cairnd recover`. Returns only if that fails.
pub(crate) fn run(globals: &Globals, args: &RecoverArgs) -> Result<u8, Report> {
    let RecoverArgs { config, set, yes, dry_run } = args;
    let program = find_cairnd("run this command on the node's machine")?;
    let format = globals.output.to_possible_value();
    let mut command = Command::new(program.as_ref());
    command.arg("recover").arg("--config").arg(config);
    command.args(set.iter().flat_map(|set| ["--set", set]));
    command.args(format.iter().flat_map(|format| ["-o", format.get_name()]));
    command.args(yes.then_some("--yes")).args(dry_run.then_some("--dry-run"));
    let error = command.exec();
    Err(Report::io(format!("cannot start {}", program.display()))(error))
}
