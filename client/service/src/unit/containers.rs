//! Finds out whether the fence of a unit reaches the containers that the unit starts.
//!
//! An engine puts a container into a cgroup of its own, so the fence kills only the engine's client. Podman's
//! `--cgroups=split`, which each quadlet has, keeps the container in the unit.

use std::ffi::OsString;
use std::path::Path;

use cairn_client_guard::slice::processes_of_unit;
use cairn_client_host::program::{is_container_script, is_engine, starts_containers};
use cairn_client_terminal::report::Report;

use super::Unit;
use crate::engine::COMPOSE_FILES;
use crate::run_command::RunCommand;
use crate::tool::quoted;

/// The containers of a unit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Containers {
    None,
    /// One container, which stays in the unit.
    Fenced(RunCommand),
    Unfenced,
}

/// Returns whether a unit's main command is a call of an engine.
pub(super) fn are_started_by(command: &[OsString]) -> bool {
    command.first().is_some_and(|program| is_engine(program.as_ref())) || starts_containers(command)
}

impl Containers {
    /// Classifies a unit by its main command.
    pub(crate) fn of(command: &[OsString]) -> Self {
        match RunCommand::parse_any(command) {
            Ok(run) if run.stays_in_unit() => Self::Fenced(run),
            _ if are_started_by(command) => Self::Unfenced,
            _ => Self::None,
        }
    }
}

impl Unit {
    /// Returns the refusal of a unit whose containers would escape its fence. `add` is the start of the user's command.
    pub(crate) async fn refusal_of_containers(&self, add: &str) -> Result<Option<Report>, Report> {
        let command = self.command().await?;
        let [id, folder, cgroup] = self.show(["Id", "WorkingDirectory", "ControlGroup"]).await?;
        // A script shows what it starts only while it runs.
        let processes = || processes_of_unit(&cgroup);
        if Containers::of(&command) != Containers::Unfenced
            && (cgroup.is_empty() || !is_container_script(&processes()))
        {
            return Ok(None);
        }
        let disable = format!("systemctl disable --now {}", quoted(&id));
        let hint = match replacement(&command, &Path::new("/").join(folder.trim_start_matches('!'))) {
            Some(words) => format!("run `{disable}`, and then `{add} {words}`"),
            None => format!(
                "run `{disable}`, and then `{add} -- docker run …` with the unit's variables filled in, or `{add} \
                 --compose DIR` with its COMPOSE_FILE and COMPOSE_PROJECT_NAME in DIR/.env"
            ),
        };
        Ok(Some(Report::invalid(
            format!("{id} starts a container that Cairn could not stop, so it could run twice"),
            hint,
        )))
    }
}

/// Returns the arguments with which the agent would run the same containers itself, if they follow from the command alone.
fn replacement(command: &[OsString], folder: &Path) -> Option<String> {
    let words: Vec<&str> =
        command.iter().map(|word| word.to_str().filter(|word| !word.contains('$'))).collect::<Option<_>>()?;
    if let Ok(run) = RunCommand::parse_any(command) {
        let words: Vec<String> = run.without_unit_options().iter().map(|word| quoted(word)).collect();
        return Some(format!("-- {}", words.join(" ")));
    }
    let arguments = match &words[..] {
        [docker, "compose", rest @ ..] if Path::new(docker).ends_with("docker") => rest,
        [compose, rest @ ..] if Path::new(compose).ends_with("docker-compose") => rest,
        _ => return None,
    };
    let dir = match arguments {
        ["up", ..] => folder.into(),
        ["-f" | "--file", file, "up", ..] if COMPOSE_FILES.iter().any(|name| Path::new(file).ends_with(name)) => {
            folder.join(file).parent()?.to_owned()
        }
        _ => return None,
    };
    Some(format!("--compose {}", quoted(dir.to_str()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(Into::into).collect()
    }

    #[test]
    fn only_a_container_in_the_cgroup_of_its_unit_is_fenced() {
        let quadlet =
            "/usr/bin/podman run --name systemd-db --cidfile=/run/db.cid --replace --rm --cgroups=split -d db";
        assert!(matches!(Containers::of(&words(quadlet)), Containers::Fenced(_)));
        assert_eq!(Containers::of(&words("/usr/sbin/mariadbd $MYSQLD_OPTS")), Containers::None);
        let lines = [
            "podman run --cgroups=no-conmon db",
            "podman kube play a.yml",
            "docker wait db",
            "sh -c docker start -a db",
        ];
        for line in lines {
            assert_eq!(Containers::of(&words(line)), Containers::Unfenced, "{line}");
        }
    }

    #[test]
    fn refusal_has_the_command_that_works() {
        let cases = [
            ("podman run --cidfile /a --sdnotify=conmon -e A=* db serve", Some("-- podman run '-e=A=*' db serve")),
            ("/usr/bin/docker compose up", Some("--compose /srv")),
            ("/usr/bin/docker-compose -f shop/compose.yml up -d", Some("--compose /srv/shop")),
            ("docker start -a db", None),
            ("docker run $OPTIONS db", None),
            ("docker compose -f production.yml up", None),
            ("docker compose -p shop up", None),
            ("podman compose up", None),
        ];
        for (line, expected) in cases {
            assert_eq!(replacement(&words(line), "/srv".as_ref()).as_deref(), expected);
        }
    }
}
