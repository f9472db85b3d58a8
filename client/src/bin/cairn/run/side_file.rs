//! Finds a file beside a single-file state that holds part of the application's data, such as DuckDB's `PATH.wal`.

use std::collections::HashSet;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client::database;
use cairn_client::writers::{self, Writers};
use cairn_store::disk::open_regular;

/// Maximum number of entries beside the state that are examined.
const ENTRIES_MAX: usize = 100_000;
/// Endings of files that hold no data, or that are about to be renamed into place.
const HARMLESS: [&str; 9] = [".pid", ".lock", "-lock", ".tmp", ".temp", ".new", ".part", ".partial", "~"];

/// The side files of one state.
#[derive(Debug, Default)]
pub(super) struct SideFiles {
    /// The candidates of the last look, with their inode numbers.
    open: HashSet<(PathBuf, u64)>,
    /// The last side file that was found.
    found: Option<PathBuf>,
}

impl SideFiles {
    /// Returns a file whose name begins with that of `state`, that is not saved, and that was open for writing at this
    /// look and the one before. It remains a side file while it has content.
    /// `written` has the command's open files, or is `None` if any writer counts.
    pub(super) fn find(
        &mut self,
        state: &Path,
        is_database: bool,
        written: Option<&HashSet<(u64, u64)>>,
    ) -> Option<PathBuf> {
        let (folder, name) = state.parent().zip(state.file_name())?;
        let saved = database::sidecars(state);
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
            let is_open = match written {
                Some(written) => written.contains(&(there.dev(), there.ino())),
                None => open_regular(&path).is_ok_and(|file| writers::of(file) == Writers::Present),
            };
            is_open.then_some((path, there.ino()))
        };
        let open: HashSet<_> = fs::read_dir(folder).ok()?.take(ENTRIES_MAX).flatten().filter_map(candidate).collect();
        let before = std::mem::replace(&mut self.open, open);
        let left = self.found.take().filter(|path| fs::metadata(path).is_ok_and(|there| there.len() > 0));
        self.found = self.open.intersection(&before).map(|(path, _)| path.clone()).min().or(left);
        self.found.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_data_file_that_stays_open_is_a_side_file() {
        let dir = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            fs::write(dir.path().join(name), "data").unwrap();
            let there = fs::metadata(dir.path().join(name)).unwrap();
            (there.dev(), there.ino())
        };
        let mut written: HashSet<_> = ["app", "app.tmp", "app.pid", "app-wal", "other.wal"].map(create).into();
        create("app.closed");
        let mut side_files = SideFiles::default();
        let mut find =
            |is_database, written: &HashSet<_>| side_files.find(&dir.path().join("app"), is_database, Some(written));
        assert_eq!([find(true, &written), find(true, &written)], [None, None]);
        written.insert(create("app.wal"));
        assert_eq!([find(true, &written), find(true, &written)], [None, Some(dir.path().join("app.wal"))]);
        assert_eq!([find(false, &written), find(false, &written)][1], Some(dir.path().join("app-wal")));
    }
}
