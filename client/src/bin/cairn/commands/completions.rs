//! `cairn completions`

use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use clap_complete::Shell;

pub(crate) fn run(all: &clap::Command, shell: Shell, output: &Output) -> Result<u8, Report> {
    // Generate into a buffer, because `clap_complete` panics if it writes to a closed pipe.
    let mut script = Vec::new();
    // Hidden subcommands and options get no completions.
    let shown = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let options = all.get_arguments().filter(|option| !option.is_hide_set()).cloned();
    let mut typed = clap::Command::new("cairn").args(options).subcommands(shown);
    clap_complete::generate(shell, &mut typed, "cairn", &mut script);
    output.print_plain(&script)?;
    Ok(0)
}
