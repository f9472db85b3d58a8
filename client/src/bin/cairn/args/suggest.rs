//! Suggestions for mistyped command lines.
//!
//! clap suggests any command with similar letters, such as `release` for `delete`, and includes hidden commands. A
//! wrong suggestion can do harm, so this module suggests only synonyms and near misses.

use std::ffi::OsString;

use cairn_client_terminal::output::Format;
use clap::ValueEnum;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::subcommand_of;

/// Maximum number of inserted, deleted or replaced characters in a near miss.
const EDITS_MAX: usize = 2;

/// The parent command, the words that users try there, and the commands that they mean.
const SYNONYMS: &[(&str, &[&str], &[&str])] = &[
    ("cairn", &["delete", "del", "remove", "erase", "destroy", "drop"], &["cairn rm"]),
    ("cairn", &["list", "dir"], &["cairn ls"]),
    ("cairn", &["get", "fetch", "pull", "download", "read", "cat"], &["cairn load"]),
    ("cairn", &["put", "push", "upload", "write", "store", "add", "create", "commit"], &["cairn save"]),
    ("cairn", &["cp", "copy"], &["cairn save", "cairn load"]),
    ("cairn", &["restore"], &["cairn load", "cairn meta restore"]),
    ("cairn", &["backup"], &["cairn save", "cairn meta backup"]),
    ("cairn", &["info", "describe", "inspect", "stat"], &["cairn show"]),
    ("cairn", &["log", "versions"], &["cairn history"]),
    ("cairn", &["status"], &["cairn cluster status", "cairn show NAME"]),
    ("cairn", &["nodes", "members"], &["cairn node ls"]),
    ("cairn", &["version"], &["cairn --version"]),
    ("node", &["list"], &["cairn node ls"]),
    ("node", &["status", "info", "describe", "get"], &["cairn node show"]),
    ("node", &["rm", "delete", "del"], &["cairn node remove"]),
    ("node", &["add", "join"], &["cairn node invite", "cairnd join"]),
    ("key", &["add", "create", "generate"], &["cairn key new"]),
    ("key", &["list", "show"], &["cairn key ls"]),
    ("key", &["revoke", "remove", "delete", "del"], &["cairn key rm"]),
    ("key", &["rotate"], &["cairn key renew", "cairn access rotate"]),
    ("cluster", &["info", "show"], &["cairn cluster status"]),
    ("cluster", &["ls", "list", "nodes", "members"], &["cairn node ls"]),
    ("cluster", &["init", "create"], &["cairnd init"]),
    ("cluster", &["restore"], &["cairn meta restore"]),
    ("global", &["restore"], &["cairn global backup", "cairn global adopt"]),
];

/// Commands of `cairnd` that users try on `cairn`.
const DAEMON_COMMANDS: [&str; 8] = ["up", "init", "join", "start", "dev", "demo", "config", "fsck"];

/// Replaces clap's suggestion in `error` where it would mislead. `words` is the command line.
pub(super) fn improve(error: &mut clap::Error, words: &[OsString]) {
    let (replaced, tip) = match error.kind() {
        ErrorKind::InvalidSubcommand => (ContextKind::SuggestedSubcommand, command_tip(error, words)),
        ErrorKind::InvalidValue | ErrorKind::UnknownArgument => {
            let Some(tip) = path_tip(error, words).or_else(|| format_tip(error, words)) else { return };
            error.remove(ContextKind::SuggestedValue);
            (ContextKind::SuggestedArg, Some(tip))
        }
        _ => return,
    };
    error.remove(replaced);
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
}

/// Returns the tip for an unknown subcommand.
fn command_tip(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let typed = context(error, ContextKind::InvalidSubcommand)?;
    let before: Vec<OsString> = words.iter().take_while(|word| *word != typed).cloned().collect();
    let meant = meant_commands(&subcommand_of(&before), &typed.to_lowercase());
    let quoted: Vec<String> = meant.iter().map(|command| format!("`{command}`")).collect();
    (!quoted.is_empty()).then(|| format!("did you mean {}?", quoted.join(" or ")))
}

/// Returns the commands that the unknown subcommand `typed` of `parent` may stand for.
fn meant_commands(parent: &clap::Command, typed: &str) -> Vec<String> {
    let synonym = SYNONYMS.iter().find(|(under, tried, _)| *under == parent.get_name() && tried.contains(&typed));
    if let Some((_, _, meant)) = synonym {
        return meant.iter().map(ToString::to_string).collect();
    }
    if parent.get_name() == "cairn" && DAEMON_COMMANDS.contains(&typed) {
        return vec![format!("cairnd {typed}")];
    }
    let visible = || parent.get_subcommands().filter(|command| !command.is_hide_set());
    let full_name = |command: &clap::Command| command.get_bin_name().unwrap_or(command.get_name()).to_owned();
    let nested: Vec<String> = visible().filter_map(|group| group.find_subcommand(typed)).map(full_name).collect();
    if !nested.is_empty() {
        return nested;
    }
    visible().filter(|command| is_near_miss(typed, command.get_name())).map(full_name).collect()
}

/// Returns the tip for a path that was passed to `--output`.
fn path_tip(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let value = context(error, ContextKind::InvalidValue).filter(|value| !value.is_empty())?;
    let is_output = context(error, ContextKind::InvalidArg)?.starts_with("--output ");
    let mut formats = Format::value_variants().iter().filter_map(ValueEnum::to_possible_value);
    let is_mistyped_format = formats.any(|format| is_near_miss(value, format.get_name()));
    (is_output && !is_mistyped_format && has_out(words))
        .then(|| format!("did you mean `--out {value}`? -o and --output select the format"))
}

/// Returns the tip for `--out` on a command that writes no file.
fn format_tip(error: &clap::Error, words: &[OsString]) -> Option<String> {
    if context(error, ContextKind::InvalidArg)? != "--out" {
        return None;
    }
    Some(match has_out(words) {
        true => "put --out PATH after the subcommand, or did you mean `--output FORMAT`?".into(),
        false => "did you mean `--output FORMAT`? Only load and follow take --out PATH".into(),
    })
}

/// Returns whether the subcommand named in `words` has the flag `--out`.
fn has_out(words: &[OsString]) -> bool {
    subcommand_of(words).get_arguments().any(|argument| argument.get_long() == Some("out"))
}

fn context(error: &clap::Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text),
        _ => None,
    }
}

/// Returns whether `typed` is an abbreviation or a misspelling of `name`.
fn is_near_miss(typed: &str, name: &str) -> bool {
    let is_abbreviation = typed.len() > 1 && name.starts_with(typed);
    let mut letters = [typed, name].map(|word| word.chars().collect::<Vec<_>>());
    letters.iter_mut().for_each(|word| word.sort_unstable());
    let [typed_letters, name_letters] = letters;
    // Two edits turn a short word into an unrelated one, unless they only swap letters.
    let edits_max = if typed_letters == name_letters { EDITS_MAX } else { (name.len() / 3).min(EDITS_MAX) };
    is_abbreviation || edits(typed, name) <= edits_max
}

/// Returns the Levenshtein distance between two words.
fn edits(from: &str, to: &str) -> usize {
    let mut row: Vec<usize> = (1..=to.chars().count()).collect();
    let mut distance = row.len();
    for (index, letter) in from.chars().enumerate() {
        let mut diagonal = index;
        distance = index + 1;
        for (above, other) in row.iter_mut().zip(to.chars()) {
            distance = (diagonal + usize::from(letter != other)).min(distance + 1).min(*above + 1);
            diagonal = std::mem::replace(above, distance);
        }
    }
    distance
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synonyms_name_existing_commands_and_are_not_commands_themselves() {
        let root = subcommand_of(&[]);
        for (under, tried, meant) in SYNONYMS {
            let parent = root.find_subcommand(under).unwrap_or(&root);
            assert_eq!(parent.get_name(), *under);
            assert!(tried.iter().all(|word| parent.find_subcommand(word).is_none()), "{tried:?}");
            for line in meant.iter().filter_map(|line| line.strip_prefix("cairn ")) {
                let mut names = line.split(' ').filter(|word| word.starts_with(char::is_lowercase));
                assert!(names.try_fold(&root, |command, name| command.find_subcommand(name)).is_some(), "{line}");
            }
        }
    }

    #[test]
    fn edits_count_insertions_deletions_and_replacements() {
        for (from, to, count) in [("", "ls", 2), ("ls", "", 2), ("save", "save", 0), ("kitten", "sitting", 3)] {
            assert_eq!(edits(from, to), count, "{from} {to}");
        }
    }
}
