//! Finds a project's files, and a place for Cairn's override at which a plain `compose up` reads it.
//!
//! Compose reads one override by itself. If that is the user's, `COMPOSE_FILE` in the project's `.env` must list all files.
//! Its last assignment counts, so Cairn only appends to `.env`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use cairn_client_terminal::report::Report;

use crate::engine::COMPOSE_FILES;
use crate::env_file;
use crate::files::{self, Generated, MARKER};

/// The name of Cairn's file if [`LIST`] names it.
pub(crate) const LISTED_OVERRIDE: &str = "compose.cairn.yaml";
const LIST: &str = "COMPOSE_FILE";

/// The files of a project.
pub(super) struct Sources {
    /// The user's files, relative to the project's directory.
    pub(super) users: Vec<String>,
    pub(super) override_path: PathBuf,
    /// The content of `.env`.
    variables: String,
}

impl Sources {
    pub(super) fn find(dir: &Path) -> Result<Self, Report> {
        let variables = match fs::read(dir.join(".env")) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => {
                String::new()
            }
            read => String::from_utf8_lossy(&read.map_err(Report::io("cannot read the project's .env"))?).into(),
        };
        let override_of = |name: &str| name.replace(".y", ".override.y");
        let mut own = LISTED_OVERRIDE.to_owned();
        let users: Vec<String> = if let Some(list) = env_file::value(&variables, LIST).filter(|it| !it.is_empty()) {
            list.split(':').filter(|name| *name != LISTED_OVERRIDE).map(Into::into).collect()
        } else {
            let main = COMPOSE_FILES.into_iter().find(|name| dir.join(name).is_file()).ok_or_else(|| {
                Report::invalid(format!("{} has no compose.yaml", dir.display()), "pass the project's directory")
            })?;
            let is_users = |name: &String| dir.join(name).exists() && !files::is_generated(&dir.join(name));
            let users = COMPOSE_FILES.into_iter().map(override_of).find(is_users);
            if users.is_none() {
                own = override_of(main);
            }
            [main.into()].into_iter().chain(users).collect()
        };
        // The first file decides the project's directory.
        let is_plain = users.first().is_some_and(|main| dir.join(main).parent() == Some(dir))
            && users.iter().all(|name| dir.join(name).is_file() && !name.contains(['\'', '$']))
            && env_file::value(&variables, "COMPOSE_PATH_SEPARATOR").is_none_or(|it| it == ":");
        if own == LISTED_OVERRIDE && !is_plain {
            let hint =
                "list existing files, separated by colons and without variables, beginning with one beside .env";
            return Err(Report::invalid(format!("cannot extend {LIST} in {}", dir.join(".env").display()), hint));
        }
        let sources = Self { users, override_path: dir.join(own), variables };
        match sources.addition() {
            // Other projects may share the target of a link.
            Some(Generated { path, .. }) if path.is_symlink() || path.is_dir() => Err(Report::invalid(
                format!("cannot set {LIST} in {}, which is a link or a directory", path.display()),
                "give the project a file of its own with that name",
            )),
            _ => Ok(sources),
        }
    }

    pub(super) fn variable(&self, key: &str) -> Option<&str> {
        env_file::value(&self.variables, key)
    }

    /// Returns the lines that `.env` lacks, if any.
    pub(super) fn addition(&self) -> Option<Generated> {
        let list = format!("{}:{LISTED_OVERRIDE}", self.users.join(":"));
        (self.override_path.ends_with(LISTED_OVERRIDE) && self.variable(LIST) != Some(&list)).then(|| Generated {
            path: self.override_path.with_file_name(".env"),
            text: format!(
                "\n{MARKER}. This list replaces any above. Delete it only together with {LISTED_OVERRIDE}.\n{LIST}='{list}'\n"
            ),
            is_appended: true, secret: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(names: &[&str], variables: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        names.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        fs::write(dir.path().join(".env"), variables).unwrap();
        dir
    }

    #[test]
    fn files_of_the_user_are_listed_once_and_their_variables_stay() {
        let cases = [
            (["compose.yml", "compose.override.yaml"], "PASSWORD=secret"),
            (["a.yml", "b c.yml"], "\u{feff}export COMPOSE_FILE = \"a.yml:b c.yml\" # both\r\nCOMPOSE_FILES=x\r\n"),
        ];
        for (names, variables) in cases {
            let dir = project(&names, variables);
            Sources::find(dir.path()).unwrap().addition().unwrap().write().unwrap();
            let again = Sources::find(dir.path()).unwrap();
            assert_eq!(again.users, names);
            assert_eq!(again.variable(LIST).unwrap(), names.join(":") + ":compose.cairn.yaml");
            assert!(again.variables.starts_with(&format!("{variables}\n")) && again.addition().is_none());
        }
    }

    #[test]
    fn shared_variables_are_not_changed() {
        let dir = project(&["compose.yml", "compose.override.yml"], "");
        fs::rename(dir.path().join(".env"), dir.path().join("shared")).unwrap();
        std::os::unix::fs::symlink("shared", dir.path().join(".env")).unwrap();
        assert!(Sources::find(dir.path()).is_err());
    }

    #[test]
    fn single_file_needs_no_list() {
        let sources = Sources::find(project(&["compose.yml"], "#COMPOSE_FILE=x").path()).unwrap();
        assert!(sources.override_path.ends_with("compose.override.yml") && sources.addition().is_none());
    }

    #[test]
    fn list_that_compose_would_read_differently_is_refused() {
        for variables in ["COMPOSE_FILE=a.yml:$MORE", "COMPOSE_FILE=a.yml\nCOMPOSE_PATH_SEPARATOR=,"] {
            assert!(Sources::find(project(&["a.yml"], variables).path()).is_err(), "{variables}");
        }
    }
}
