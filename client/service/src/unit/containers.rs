//! Finds out whether the fence of a unit reaches the containers that the unit starts.
//!
//! An engine puts a container into a cgroup of its own, so the fence kills only the engine's client. Podman's
//! `--cgroups=split`, which each quadlet has, keeps the container in the unit.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use cairn_client_guard::slice::processes_of_unit;
use cairn_client_host::program::{has_own_program, is_container_script, is_engine, starts_containers};
use cairn_client_terminal::report::Report;

use super::Unit;
use super::script::{file_of, leaves_containers};
use crate::engine::COMPOSE_FILES;
use crate::run_command::RunCommand;
use crate::tool::{Tool, quoted};

/// Size of the part of a unit's script that is searched, in bytes.
const SCRIPT_BYTES_MAX: usize = 64 << 10;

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
    /// Returns the containers of the unit, whose main command is given. A script shows what it starts only while it runs,
    /// so the result is `None` unless the unit has a program of its own, or is known to start containers.
    pub(crate) async fn containers(&self, command: &[OsString]) -> Result<Option<Containers>, Report> {
        let [before, after, folder, cgroup] =
            self.show(["ExecStartPre", "ExecStartPost", "WorkingDirectory", "ControlGroup"]).await?;
        let folder = working_directory(&folder);
        for line in command_lines(&before).chain(command_lines(&after)) {
            if leaves_containers(line) || runs_leaving_script(line.split(' ').collect(), &folder).await {
                return Ok(Some(Containers::Unfenced));
            }
        }
        let containers = Containers::of(command);
        let processes = if cgroup.is_empty() { Vec::new() } else { processes_of_unit(&cgroup) };
        if containers != Containers::None || has_own_program(&processes) {
            return Ok(Some(containers));
        }
        // The main script may have branches that are never taken, so its text counts only while nothing else runs.
        let main = command.iter().filter_map(|word| word.to_str()).collect();
        let is_hiding =
            is_container_script(&processes) || !processes.is_empty() && runs_leaving_script(main, &folder).await;
        Ok(is_hiding.then_some(Containers::Unfenced))
    }

    /// Returns the refusal of a unit whose containers would escape its fence. `add` is the start of the user's command.
    pub(crate) async fn refusal_of_containers(&self, add: &str) -> Result<Option<Report>, Report> {
        let command = self.command().await?;
        if self.containers(&command).await? != Some(Containers::Unfenced) {
            return Ok(None);
        }
        let [id, folder, variables, files] =
            self.show(["Id", "WorkingDirectory", "Environment", "EnvironmentFiles"]).await?;
        // A variable can name another project, whose volumes are empty.
        let has_variables =
            !files.is_empty() || variables.split_whitespace().any(|it| !it.starts_with("PODMAN_SYSTEMD_UNIT="));
        let disable = format!("systemctl disable --now {}", quoted(&id));
        let hint = match replacement(&command, &working_directory(&folder)) {
            Some(words) if !has_variables => format!("run `{disable}`, and then `{add} {words}`"),
            _ => format!(
                "run `{disable}`, and then `{add} -- docker run …` with the container's options and no variables. For \
                 a project, run `{add} --compose DIR`, with any COMPOSE_FILE and COMPOSE_PROJECT_NAME in DIR/.env"
            ),
        };
        Ok(Some(Report::invalid(
            format!("{id} starts a container that Cairn could not stop, so it could run twice"),
            hint,
        )))
    }
}

/// Returns the command lines in a property such as `ExecStartPre`.
fn command_lines(shown: &str) -> impl Iterator<Item = &str> {
    shown.split("argv[]=").filter_map(|rest| Some(rest.split_once(" ; ignore_errors=")?.0))
}

/// Returns the directory that the property `WorkingDirectory` names.
fn working_directory(shown: &str) -> PathBuf {
    Path::new("/").join(shown.trim_start_matches('!'))
}

/// Returns whether a command is a script that starts detached containers, or passes one to a shell.
async fn runs_leaving_script(command: Vec<&str>, folder: &Path) -> bool {
    let Some(file) = file_of(&command).map(|file| folder.join(file)) else { return false };
    // Only a child may read it, because it can be on the agent's own mount.
    let head =
        Tool::new("head").with([format!("--bytes={SCRIPT_BYTES_MAX}").as_ref(), file.as_os_str()]).read().await;
    head.is_ok_and(|text| !text.contains('\0') && leaves_containers(&text))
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
    // `--compose` would also start the services that the command leaves out.
    let (before, after) = arguments.split_at(arguments.iter().position(|word| *word == "up")?);
    let dir = match before {
        _ if after.iter().skip(1).any(|word| !word.starts_with('-')) => return None,
        [] => folder.into(),
        ["-f" | "--file", file] if COMPOSE_FILES.iter().any(|name| Path::new(file).ends_with(name)) => {
            folder.join(file).parent()?.to_owned()
        }
        _ => return None,
    };
    Some(format!("--compose {}", quoted(dir.to_str()?)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(Into::into).collect()
    }

    #[test]
    fn only_a_container_in_the_cgroup_of_its_unit_is_fenced() {
        let quadlet =
            "/usr/bin/podman run --name systemd-db --cidfile=/run/db.cid --replace --rm --cgroups=split -d db";
        assert_matches!(Containers::of(&words(quadlet)), Containers::Fenced(_));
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
            ("docker compose up -d db", None),
            ("podman compose up", None),
        ];
        for (line, expected) in cases {
            assert_eq!(replacement(&words(line), "/srv".as_ref()).as_deref(), expected);
        }
    }
}
