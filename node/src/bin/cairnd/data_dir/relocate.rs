//! Durable move of an entry of the data directory, which may be a mount point.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::data_dir::durable::sync_parent;

/// Directory at the root of some file systems. It belongs to the file system, not to the node.
const LOST_AND_FOUND: &str = "lost+found";
/// Maximum depth of a directory that is copied. The node's own directories have at most two levels.
const DEPTH_MAX: u32 = 8;

/// Moves `from` to the unused path `to`. A mount point stays in place, and its contents are moved instead.
pub(crate) fn relocate(from: &Path, to: &Path) -> io::Result<()> {
    let moved = match fs::rename(from, to) {
        Err(error)
            if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices) && from.is_dir() =>
        {
            move_contents(from, to)
        }
        renamed => renamed.and_then(|()| sync_parent(to)).and_then(|()| sync_parent(from)),
    };
    moved.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", from.display())))
}

/// Returns the node's entries in `dir`, sorted by name.
pub(crate) fn contents(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.ends_with(LOST_AND_FOUND));
    paths.sort();
    Ok(paths)
}

/// Copies the contents of `from` to `to`, which appears only when it is complete, and then deletes them.
fn move_contents(from: &Path, to: &Path) -> io::Result<()> {
    let draft = to.with_extension("tmp");
    if draft.exists() {
        fs::remove_dir_all(&draft)?;
    }
    copy(from, &draft, DEPTH_MAX)?;
    fs::rename(&draft, to)?;
    sync_parent(to)?;
    // The log's files sort from oldest to newest. An interruption therefore never leaves an older log, with which the
    // node could start and vote again.
    for path in contents(from)? {
        if path.is_dir() {
            fs::remove_dir_all(&path)?
        } else {
            fs::remove_file(&path)?
        }
        sync_parent(&path)?;
    }
    Ok(())
}

/// Durably copies a file, or a directory of at most `depth` levels.
fn copy(from: &Path, to: &Path, depth: u32) -> io::Result<()> {
    let about = fs::metadata(from)?;
    if about.is_file() {
        fs::copy(from, to)?;
    } else if about.is_dir() && depth > 0 {
        fs::create_dir(to)?;
        for path in contents(from)? {
            copy(&path, &to.join(path.file_name().unwrap_or_default()), depth - 1)?;
        }
    } else {
        let why = format!("{} is a special file, or more than {DEPTH_MAX} levels deep", from.display());
        return Err(io::Error::new(ErrorKind::InvalidInput, why));
    }
    File::open(to)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_are_moved_without_lost_and_found_or_an_earlier_draft() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("log"), dir.path().join("aside"));
        for (file, text) in
            [("log/r-0.wal", "a"), ("log/sub/b", "b"), ("log/lost+found/c", "c"), ("aside.tmp/d", "d")]
        {
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        move_contents(&from, &to).unwrap();
        assert_eq!(contents(dir.path()).unwrap(), [to.clone(), from.clone()]);
        assert_eq!(fs::read_dir(&to).unwrap().count(), 2);
        assert_eq!(["r-0.wal", "sub/b"].map(|file| fs::read_to_string(to.join(file)).unwrap()), ["a", "b"]);
        assert!(contents(&from).unwrap().is_empty() && from.join("lost+found/c").exists());
    }
}
