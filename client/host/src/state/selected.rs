//! The fingerprint of a state directory with `--exclude` or `--dereference`. It covers the entries that are saved.

use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use cairn_client_agent::machine::Print;
use cairn_client_files::sqlite;
use cairn_client_files::tree::{ENTRIES_MAX, Selection, walk_selected};
use rustix::fs::FileType;

use super::fingerprint::{TICK, add, is_index, number};
use super::sidecars;

/// Computes the fingerprint of the selected entries. `file` identifies the directory itself.
pub(super) fn print(root: &Path, selection: &Selection, file: u64) -> io::Result<Print> {
    let (mut scan, mut count) = (Scan::default(), 0);
    scan.add(root);
    walk_selected(root, selection, &mut |found| {
        let path = root.join(found.relative());
        if !is_index(&path) {
            scan.add(&path);
        }
        if found.kind() == FileType::RegularFile {
            // A database's commits are saved even if its log is excluded.
            let [journal, log, _index] = sqlite::sidecars(&path);
            [journal, log].iter().for_each(|sidecar| scan.add(sidecar));
        }
        if let Some(Ok(target)) = found.is_followed().then(|| fs::canonicalize(&path)) {
            scan.add(&target);
            sidecars(&target).iter().for_each(|sidecar| scan.add(sidecar));
        }
        count += 1;
        if count > ENTRIES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if count > ENTRIES_MAX {
        return Err(io::Error::other(format!("more than {ENTRIES_MAX} entries: changes cannot be detected")));
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Ok(Print { file, content: number(&scan.hasher), sure: scan.newest.saturating_add(TICK) < now })
}

/// Returns the targets of the links that are followed.
pub(super) fn followed(root: &Path, selection: &Selection) -> io::Result<Vec<PathBuf>> {
    let mut targets = Vec::new();
    if selection.dereference {
        walk_selected(root, selection, &mut |found| {
            if found.is_followed() {
                targets.push(fs::canonicalize(root.join(found.relative())));
            }
            ControlFlow::Continue(())
        })?;
    }
    targets.into_iter().collect()
}

#[derive(Default)]
struct Scan {
    hasher: blake3::Hasher,
    /// The time of the last change, since 1970.
    newest: Duration,
}

impl Scan {
    fn add(&mut self, path: &Path) {
        // An entry that was deleted during the scan changes the fingerprint by its absence.
        let Ok(there) = fs::symlink_metadata(path) else { return };
        if there.is_dir() {
            // Omit the size and times, which excluded entries change too.
            let name = path.as_os_str().as_bytes();
            self.hasher.update(&name.len().to_le_bytes()).update(name);
            for number in [there.ino(), there.mode().into(), there.uid().into(), there.gid().into()] {
                self.hasher.update(&number.to_le_bytes());
            }
            return;
        }
        add(&mut self.hasher, path, &there);
        let (seconds, nanos) = (u64::try_from(there.ctime()), u32::try_from(there.ctime_nsec()));
        self.newest = self.newest.max(Duration::new(seconds.unwrap_or(0), nanos.unwrap_or(0)));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn fingerprint_ignores_excluded_entries_and_covers_followed_targets() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("state"), dir.path().join("outside"));
        fs::create_dir_all(root.join("logs")).unwrap();
        fs::write(&outside, "one").unwrap();
        symlink(&outside, root.join("link")).unwrap();
        let exclude = ["*.pid", "logs/", "*-wal"].map(|text| text.parse().unwrap()).into();
        let selection = Selection { exclude, dereference: true };
        let content = || print(&root, &selection, 0).unwrap().content;
        let first = content();
        assert_eq!(followed(&root, &selection).unwrap(), [outside.canonicalize().unwrap()]);
        fs::write(root.join("app.pid"), "7").unwrap();
        fs::write(root.join("logs/today"), "started").unwrap();
        assert_eq!(content(), first);
        fs::write(&outside, "longer").unwrap();
        let second = content();
        assert_ne!(second, first);
        fs::create_dir(root.join("empty")).unwrap();
        assert_ne!(content(), second);
        fs::write(root.join("db"), "").unwrap();
        let third = content();
        fs::write(root.join("db-wal"), "commit").unwrap();
        assert_ne!(content(), third);
    }
}
