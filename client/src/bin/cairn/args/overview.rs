//! The text of `cairn --help`: three examples, and then the commands by subject.

const EXAMPLES: &str = "  cairn save app/db state.db                    Save a file, with copies on two other nodes
  cairn load app/db --out state.db              Get it back, on any machine
  cairn run app/web --state data/ -- ./server   Run a program, and keep saving its state
";

/// The subjects, and their commands.
const GROUPS: [(&str, &[&str]); 6] = [
    ("saving and loading", &["save", "load", "ls", "show", "history", "rm", "watch", "follow", "spool"]),
    ("older versions", &["pin", "unpin", "retain", "rollback"]),
    ("applications", &["service", "run", "apps", "move", "place", "maintenance"]),
    ("ownership", &["claim", "renew", "release"]),
    ("the cluster", &["node", "cluster", "key", "access", "global", "meta", "bench"]),
    ("the shell", &["completions", "man"]),
];

/// Replaces the help of the root command. clap itself can list subcommands only under a single heading.
pub(super) fn apply(root: clap::Command) -> clap::Command {
    let style = *root.get_styles().get_header();
    let heading = |text: &str| format!("\n{style}{text}:{style:#}\n");
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut template = format!("{{about}}\n{}{EXAMPLES}\n{{usage-heading}} {{usage}}\n", heading("Examples"));
    for (subject, names) in GROUPS {
        template.push_str(&heading(&format!("Commands for {subject}")));
        for name in names {
            let about = root.find_subcommand(name).and_then(clap::Command::get_about).cloned().unwrap_or_default();
            template.push_str(&format!("  {name:width$}  {about}\n"));
        }
    }
    root.help_template(format!("{template}{}{{options}}", heading("Options")))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::args::Args;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let root = Args::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn examples_are_valid_command_lines() {
        for line in EXAMPLES.lines() {
            let (example, _) = line.trim_start().split_once("  ").unwrap();
            assert!(Args::try_parse_from(example.split(' ')).is_ok(), "{example}");
        }
    }
}
