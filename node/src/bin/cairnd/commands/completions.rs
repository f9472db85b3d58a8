//! `cairnd completions`: prints the completion script for a shell.

use clap::CommandFactory;
use clap_complete::Shell;

use crate::args::Args;
use crate::output;

/// Prints completions for the commands that `--help` lists.
pub(crate) fn run(shell: Shell) -> u8 {
    let all = Args::command();
    let listed = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let root = clap::Command::new("cairnd").version(cairn_node::BUILD).disable_help_subcommand(true);
    let mut command = root.args(all.get_arguments().cloned()).subcommands(listed);
    // Generate into a buffer, because `clap_complete` panics if it writes to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "cairnd", &mut script);
    output::text(&String::from_utf8_lossy(&script));
    0
}
