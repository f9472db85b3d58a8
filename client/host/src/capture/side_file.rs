//! Finds a file beside a single-file state that holds part of the application's data, such as DuckDB's `PATH.wal`.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client_files::sqlite;
use cairn_client_files::writers::{self, Writers};
use cairn_store::disk::open_regular;

/// Maximum number of entries beside the state that are examined.
const ENTRIES_MAX: usize = 100_000;
/// Endings of files that hold no data, or that are about to be renamed into place.
const HARMLESS: [&str; 9] = [".pid", ".lock", "-lock", ".tmp", ".temp", ".new", ".part", ".partial", "~"];
/// Endings of logs that belong to the state even while they are closed.
const LOGS: [&str; 2] = [".wal", ".journal"];

/// Returns the files with content beside `state` that are named like its log.
pub(crate) fn logs_of(state: &Path) -> Vec<PathBuf> {
    let with_end = |end| PathBuf::from(OsString::from_iter([state.as_os_str(), OsStr::new(end)]));
    let has_content =
        |path: &PathBuf| fs::symlink_metadata(path).is_ok_and(|there| there.is_file() && there.len() > 0);
    LOGS.into_iter().map(with_end).filter(has_content).collect()
}

/// The side files of one state.
#[derive(Debug, Default)]
pub(crate) struct SideFiles {
    /// The open candidates of the last look before a save, with their inode numbers.
    open: HashSet<(PathBuf, u64)>,
    /// The last side file that was found.
    found: Option<PathBuf>,
}

impl SideFiles {
    /// Returns a file with content whose name begins with that of `state`, and that is not saved. It must be named
    /// like a log, be open for writing together with the state, or have been open at two looks before saves. A file
    /// that is open alone may be a checkpoint that is about to replace the state.
    ///
    /// It remains a side file while it has content. `written` has the command's open files, or is `None` if any
    /// writer counts.
    pub(crate) fn find(
        &mut self,
        state: &Path,
        is_database: bool,
        written: Option<&HashSet<(u64, u64)>>,
        is_for_save: bool,
    ) -> Option<PathBuf> {
        let (folder, name) = state.parent().zip(state.file_name())?;
        let saved = sqlite::sidecars(state);
        let is_open = |path: &Path, there: &fs::Metadata| match written {
            Some(written) => written.contains(&(there.dev(), there.ino())),
            None => open_regular(path).is_ok_and(|file| writers::of(file) == Writers::Present),
        };
        // SQLite keeps all its data in the files that are saved.
        let is_state_open = !is_database && fs::metadata(state).is_ok_and(|there| is_open(state, &there));
        let mut certain = logs_of(state);
        let candidate = |entry: fs::DirEntry| {
            let end = entry.file_name().as_bytes().strip_prefix(name.as_bytes())?.to_vec();
            let path = entry.path();
            if end.is_empty()
                || HARMLESS.iter().any(|harmless| end.ends_with(harmless.as_bytes()))
                || is_database && saved.contains(&path)
            {
                return None;
            }
            let there = entry.metadata().ok().filter(|there| there.is_file() && there.len() > 0)?;
            let is_open = is_open(&path, &there);
            if is_open && is_state_open {
                certain.push(path.clone());
            }
            is_open.then_some((path, there.ino()))
        };
        let open: HashSet<_> = fs::read_dir(folder).ok()?.take(ENTRIES_MAX).flatten().filter_map(candidate).collect();
        if is_for_save {
            certain.extend(open.intersection(&self.open).map(|(path, _)| path.clone()));
            self.open = open;
        }
        let left = self.found.take().filter(|path| fs::metadata(path).is_ok_and(|there| there.len() > 0));
        self.found = certain.into_iter().min().or(left);
        self.found.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates files with content, and returns their devices and inodes.
    fn create(dir: &Path, names: &[&str]) -> HashSet<(u64, u64)> {
        let one = |name: &&str| {
            fs::write(dir.join(name), "data").unwrap();
            let there = fs::metadata(dir.join(name)).unwrap();
            (there.dev(), there.ino())
        };
        names.iter().map(one).collect()
    }

    #[test]
    fn saved_temporary_and_closed_files_are_no_side_files() {
        let dir = tempfile::tempdir().unwrap();
        let written = create(dir.path(), &["app", "app.tmp", "app.pid", "app-wal", "other.wal"]);
        create(dir.path(), &["app.closed"]);
        let mut side_files = SideFiles::default();
        let mut find = |is_database| side_files.find(&dir.path().join("app"), is_database, Some(&written), true);
        assert_eq!([find(true), find(true), find(false)], [None, None, Some(dir.path().join("app-wal"))]);
    }

    #[test]
    fn file_that_is_open_alone_is_a_side_file_at_the_second_look_before_a_save() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), &["app"]);
        let (written, mut side_files) = (create(dir.path(), &["app.17"]), SideFiles::default());
        let mut find = |is_for_save| side_files.find(&dir.path().join("app"), false, Some(&written), is_for_save);
        assert_eq!([find(true), find(false), find(true)], [None, None, Some(dir.path().join("app.17"))]);
    }

    #[test]
    fn file_that_is_open_with_the_state_at_a_stop_is_a_side_file_while_it_has_content() {
        let dir = tempfile::tempdir().unwrap();
        let (state, side, mut side_files) = (dir.path().join("app"), dir.path().join("app.17"), SideFiles::default());
        let (written, none) = (create(dir.path(), &["app", "app.17"]), HashSet::new());
        assert_eq!(side_files.find(&state, false, Some(&written), false), Some(side.clone()));
        assert_eq!(side_files.find(&state, false, Some(&none), true), Some(side.clone()));
        fs::write(side, "").unwrap();
        assert_eq!(side_files.find(&state, false, Some(&none), true), None);
    }

    #[test]
    fn closed_log_is_a_side_file_at_the_first_look() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), &["app", "app.wal"]);
        let found = SideFiles::default().find(&dir.path().join("app"), false, Some(&HashSet::new()), true);
        assert_eq!(found, Some(dir.path().join("app.wal")));
    }
}
