//! Finds the files that root will run, and that an ordinary user could replace.

use std::collections::BTreeSet;
use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use cairn_client_host::program::find_program;
use cairn_client_terminal::programs::find_cairnd;

use super::plan::Plan;
use crate::volumes::resolved;
use crate::workload::Kind;

const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;
const STICKY: u32 = 0o1000;

/// Returns a warning for each such file.
pub(super) fn warnings(plan: &Plan) -> Vec<String> {
    let warning = |file: PathBuf| {
        let (place, who) = weak_point(&file)?;
        let (file, place) = (file.display(), place.display());
        Some(format!("root will run {file}, which {who} can replace through {place}; let only root write there"))
    };
    files_of_root(plan).into_iter().filter_map(warning).collect()
}

fn files_of_root(plan: &Plan) -> BTreeSet<PathBuf> {
    let program = &plan.run.program;
    let mut files = BTreeSet::from_iter(env::current_exe());
    if plan.run.bucket.to.is_some() {
        files.extend(find_cairnd("").map(|found| PathBuf::from(AsRef::<Path>::as_ref(&found))));
    }
    let hooks = plan.run.hooks().filter_map(|hook| hook.split_whitespace().next());
    files.extend(hooks.filter_map(|word| find_program(word.as_ref()).ok()));
    if program.user.as_ref().is_none_or(|user| user.uid.is_root()) {
        files.extend(program.command.first().and_then(|word| find_program(word).ok()));
        // An interpreter's first argument is its script.
        files.extend(program.command.get(1).map(PathBuf::from).filter(|script| script.is_file()));
    }
    // Whoever can edit a project can mount any directory of the host.
    if let Some(Kind::Compose(project)) = plan.workload.as_ref().map(|workload| &workload.kind) {
        files.extend(project.inputs().into_iter().filter(|file| file.exists()));
    }
    files.into_iter().filter_map(|file| absolute(file).ok()).collect()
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
