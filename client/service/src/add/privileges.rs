//! Finds the files that root will run, and that an ordinary user could replace.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use cairn_client_host::program::find_program;
use cairn_client_terminal::programs::find_cairnd;

use super::plan::Plan;
use crate::unit::Unit;
use crate::volumes::resolved;
use crate::workload::Kind;

/// The programs whose first argument is code, without the version in their names.
const INTERPRETERS: [&str; 12] =
    ["sh", "bash", "dash", "zsh", "python", "perl", "ruby", "node", "deno", "php", "java", "lua"];
const ANY_EXECUTE: u32 = 0o111;
const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;
const STICKY: u32 = 0o1000;

/// Returns a warning for each such file.
pub(super) async fn warnings(plan: &Plan) -> Vec<String> {
    let warning = |file: PathBuf| {
        let (place, who) = weak_point(&file)?;
        let (file, place) = (file.display(), place.display());
        Some(format!("root will run {file}, which {who} can replace through {place}; let only root write there"))
    };
    files_of_root(plan).await.into_iter().filter_map(warning).collect()
}

async fn files_of_root(plan: &Plan) -> BTreeSet<PathBuf> {
    let program = &plan.run.program;
    let mut files = BTreeSet::from_iter(env::current_exe());
    if plan.run.bucket.to.is_some() {
        files.extend(find_cairnd("").map(|found| PathBuf::from(AsRef::<Path>::as_ref(&found))));
    }
    files.extend(plan.run.hooks().flat_map(|hook| files_run_by(&Vec::from_iter(hook.split_whitespace()))));
    if program.user.as_ref().is_none_or(|user| user.uid.is_root()) {
        files.extend(files_run_by(&program.command));
    }
    match plan.workload.as_ref().map(|workload| &workload.kind) {
        // A user who can edit a project can mount any directory of the host.
        Some(Kind::Compose(project)) => files.extend(project.inputs().into_iter().filter(|file| file.exists())),
        Some(Kind::Unit(unit, _)) if runs_as_root(unit).await => {
            files.extend(files_run_by(&unit.command().await.unwrap_or_default()));
        }
        _ => {}
    }
    files.into_iter().filter_map(|file| absolute(file).ok()).collect()
}

async fn runs_as_root(unit: &Unit) -> bool {
    let shown = unit.show(["User", "DynamicUser"]).await;
    shown.is_ok_and(|[user, dynamic]| ["", "root", "0"].contains(&user.as_str()) && dynamic != "yes")
}

/// Returns a command's program, and its first argument after the options if that is a script.
fn files_run_by(command: &[impl AsRef<OsStr>]) -> Vec<PathBuf> {
    let mut words = command.iter().map(AsRef::as_ref);
    let program = words.next().and_then(|word| find_program(word).ok());
    let name = program.as_ref().and_then(|program| program.file_name()?.to_str()).unwrap_or_default();
    let is_interpreter = INTERPRETERS.contains(&name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.'));
    let is_script = |file: &PathBuf| {
        file.metadata().is_ok_and(|found| found.is_file() && (is_interpreter || found.mode() & ANY_EXECUTE != 0))
    };
    let script = words.find(|word| !word.as_encoded_bytes().starts_with(b"-")).map(PathBuf::from).filter(is_script);
    program.into_iter().chain(script).collect()
}

/// Returns the outermost entry on the way to a file that others can change, and who they are.
fn weak_point(file: &Path) -> Option<(PathBuf, String)> {
    let target = resolved(file);
    let weakness = |entry: &Path| {
        let found = entry.symlink_metadata().ok().filter(|found| !found.is_symlink())?;
        // In a sticky directory, only an entry's owner can replace it.
        let mode = if found.is_dir() && found.mode() & STICKY != 0 { 0 } else { found.mode() };
        let who = match (found.uid(), found.gid()) {
            _ if mode & OTHERS_WRITE != 0 => "every user".into(),
            (user @ 1.., _) => format!("user {user}"),
            (_, group @ 1..) if mode & GROUP_WRITE != 0 => format!("group {group}"),
            _ => return None,
        };
        Some((entry.to_owned(), who))
    };
    target.ancestors().filter_map(weakness).last().or_else(|| file.ancestors().filter_map(weakness).last())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn link_to_a_program_of_root_is_weak_in_a_directory_that_others_can_write() {
        assert_eq!(weak_point("/bin/sh".as_ref()), None);
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
        symlink("/bin/sh", dir.path().join("sh")).unwrap();
        assert_eq!(weak_point(&dir.path().join("sh")), Some((dir.path().into(), "every user".into())));
    }
}
