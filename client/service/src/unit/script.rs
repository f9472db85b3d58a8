//! Searches shell commands for containers that outlast them, without IO.

use std::ffi::OsString;
use std::path::Path;

use cairn_client_host::program::{is_engine, is_wrapper};

use crate::run_command::RunCommand;

/// The words of a shell that a command can follow.
const KEYWORDS: [&str; 7] = ["if", "then", "else", "do", "exec", "!", "{"];
/// Number of variables before an image that are taken for options, as in `docker run $OPTIONS -d db`.
const VARIABLES_MAX: usize = 8;
/// Depth to which the commands of `sh -c` and `su -c` are read.
const NESTING_MAX: usize = 4;

/// Returns whether a script, or a single command line, starts a detached container outside its unit.
pub fn leaves_containers(script: &str) -> bool {
    search(script, NESTING_MAX)
}

/// Returns the file that a command runs, which may be a script: its program, or the first path after a wrapper.
pub(super) fn file_of<'a>(command: &[&'a str]) -> Option<&'a str> {
    let (program, arguments) = command.split_first()?;
    if !is_wrapper(program.as_ref()) {
        return Some(program);
    }
    let is_file = |word: &&str| word.contains(['/', '.']) && !word.contains('=') && !is_wrapper(word.as_ref());
    arguments.iter().copied().find(is_file)
}

fn search(script: &str, depth: usize) -> bool {
    commands(script).iter().any(|command| {
        let is_prefix = |word: &&str| KEYWORDS.contains(word) || word.contains('=');
        let words: Vec<&str> = command.iter().map(String::as_str).skip_while(is_prefix).collect();
        let is_wrapped = words.first().is_some_and(|program| is_wrapper(program.as_ref()));
        match words.iter().position(|word| is_engine(word.as_ref())) {
            Some(engine) => (engine == 0 || is_wrapped) && is_detached_start(words.split_at(engine).1),
            None => is_wrapped && depth > 0 && words.iter().skip(1).any(|word| search(word, depth - 1)),
        }
    })
}

/// Returns whether a call of an engine leaves containers running.
fn is_detached_start(call: &[&str]) -> bool {
    let has = |names: &[&str]| call.iter().any(|word| names.contains(word));
    let mut from_verb = call.iter().copied().skip_while(|word| !["run", "up", "start", "exec"].contains(word));
    match from_verb.next() {
        Some("run") => is_detached_run(call.first().is_some_and(|it| Path::new(it).ends_with("podman")), from_verb),
        Some("up") => has(&["-d", "--detach", "--wait"]),
        Some("start") => !has(&["-a", "-ai", "-ia", "--attach"]),
        _ => false,
    }
}

/// Reads the arguments of `run`. Those of the other engines and of Compose resemble Docker's.
fn is_detached_run<'a>(is_podman: bool, arguments: impl Iterator<Item = &'a str>) -> bool {
    let engine = if is_podman { "podman" } else { "docker" };
    // If a variable is the image, the last word takes its place.
    let mut call: Vec<OsString> =
        [engine, "run"].into_iter().chain(arguments).chain(["image"]).map(Into::into).collect();
    for _ in 0..=VARIABLES_MAX {
        let Ok(run) = RunCommand::parse_any(&call) else { return false };
        if ["d", "detach"].iter().any(|name| run.option(name) == Some("true")) {
            return !run.stays_in_unit();
        }
        let variable = call.iter().rposition(|word| *word == *run.image).filter(|_| run.image.starts_with('$'));
        let Some(variable) = variable else { return false };
        call.remove(variable);
    }
    false
}

/// A command that is being read.
#[derive(Default)]
struct Pending {
    words: Vec<String>,
    word: Option<String>,
    quote: Option<char>,
    /// The character that ends the substitution around this command.
    closer: Option<char>,
}

impl Pending {
    fn push(&mut self, next: char) {
        self.word.get_or_insert_default().push(next);
    }

    fn end_word(&mut self) {
        self.words.extend(self.word.take());
    }

    fn end_command(&mut self) -> Vec<String> {
        self.end_word();
        std::mem::take(&mut self.words)
    }
}

/// Splits a script into simple commands, without their quotes. A substitution is a command of its own, and leaves `$`.
fn commands(script: &str) -> Vec<Vec<String>> {
    let (mut commands, mut outer, mut current) = (Vec::new(), Vec::new(), Pending::default());
    let mut rest = script.chars().peekable();
    while let Some(next) = rest.next() {
        match (current.quote, next) {
            (Some(quote), _) if next == quote => current.quote = None,
            // The text of a here-document may have a lone apostrophe, so a quote ends with its line.
            (_, '\n') => {
                current.quote = None;
                commands.push(current.end_command());
            }
            (Some('\''), _) => current.push(next),
            (_, '\\') => rest.next().filter(|escaped| *escaped != '\n').into_iter().for_each(|it| current.push(it)),
            (None, _) if current.closer == Some(next) => {
                commands.push(current.end_command());
                current = outer.pop().unwrap_or_default();
            }
            _ if next == '`' || next == '$' && rest.next_if_eq(&'(').is_some() => {
                current.push('$');
                let inner = Pending { closer: Some(if next == '`' { '`' } else { ')' }), ..Pending::default() };
                outer.push(std::mem::replace(&mut current, inner));
            }
            (None, '"' | '\'') => {
                current.quote = Some(next);
                current.word.get_or_insert_default();
            }
            (None, '#') if current.word.is_none() => while rest.next_if(|it| *it != '\n').is_some() {},
            (None, ';' | '&' | '|' | '(' | ')') => commands.push(current.end_command()),
            (None, _) if next.is_whitespace() => current.end_word(),
            _ => current.push(next),
        }
    }
    commands.push(current.end_command());
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_detached_container_outlasts_its_script() {
        let detached = [
            "#!/bin/sh\n  docker run --name db \\\n  -dp 80:80 db",
            "cd /srv/app && TAG=1 docker compose up -d",
            "ID=\"$(docker run -v \"$(pwd)\":/data -u `id -u` -dt db)\"",
            "docker run --rm $OPTIONS -e 'A=b c' -e \"B=d e\" -d $IMAGE",
            "cat << END\nIt's up\nEND\nexec nerdctl run -d db",
            "docker compose run -d db",
            "if true; then sudo podman start db; fi",
            "su app -c 'cd /srv; docker run -d db'",
            "/bin/sh -c docker run -d db",
        ];
        let others = [
            "docker run --rm -e \"A=$B\" $IMAGE pg_isready -d app",
            "docker compose run migrate --wait",
            "docker start -ai job",
            "docker exec db service start",
            "podman run -d --cgroups=split db",
            "docker wait migrate; echo docker start db",
            "echo 'to start it; docker start db'",
            "true # cd /srv; docker run -d db",
        ];
        for script in detached.into_iter().chain(others) {
            assert_eq!(leaves_containers(script), detached.contains(&script), "{script}");
        }
    }

    #[test]
    fn script_is_the_program_or_follows_its_wrappers() {
        for (command, expected) in [
            ("/bin/cp /usr/share/start.sh /run", Some("/bin/cp")),
            ("/bin/sh -e start.sh", Some("start.sh")),
            ("/usr/bin/env HOME=/srv /bin/bash /srv/start", Some("/srv/start")),
            ("/usr/bin/sudo -u app true", None),
        ] {
            assert_eq!(file_of(&command.split(' ').collect::<Vec<_>>()), expected, "{command}");
        }
    }
}
