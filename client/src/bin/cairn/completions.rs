//! `cairn completions`

use clap::CommandFactory;
use clap_complete::Shell;

use crate::args::Args;
use crate::output::Output;
use crate::report::Report;

pub(crate) fn run(shell: Shell, output: &Output) -> Result<u8, Report> {
    // Generate into a buffer, because `clap_complete` panics if it writes to a closed pipe.
    let mut script = Vec::new();
    let all = Args::command();
    // Hidden subcommands get no completions.
    let shown = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let mut typed = clap::Command::new("cairn").args(all.get_arguments().cloned()).subcommands(shown);
    clap_complete::generate(shell, &mut typed, "cairn", &mut script);
    output.print_plain(&script)?;
    Ok(0)
}
