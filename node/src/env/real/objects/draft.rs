//! The next content of a file in a directory store, under a temporary name beside it.
//!
//! That name ends with `#` and a number, like those of `object_store`, so listings omit it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use uuid::Uuid;

/// A temporary file. Dropping it deletes the file, unless it was published.
pub(super) struct Draft {
    path: PathBuf,
    target: PathBuf,
}

impl Draft {
    /// Creates an empty draft of `target`, whose directory must exist.
    pub(super) fn create(target: &Path) -> io::Result<Self> {
        let mut path = target.as_os_str().to_owned();
        path.push(format!("#{}", Uuid::now_v7().as_u64_pair().1));
        File::create_new(&path)?;
        Ok(Self { path: path.into(), target: target.to_owned() })
    }

    /// Returns the other drafts of the same file. Fails with `NotFound` if this draft was deleted.
    pub(super) fn rivals(&self) -> io::Result<Vec<PathBuf>> {
        let mut drafts = Vec::new();
        for entry in fs::read_dir(self.directory())? {
            let entry = entry?;
            if target_of(&entry.file_name()) == self.target.file_name() {
                drafts.push(entry.path());
            }
        }
        let own = drafts.iter().position(|draft| *draft == self.path).ok_or(ErrorKind::NotFound)?;
        drafts.swap_remove(own);
        Ok(drafts)
    }

    /// Fills the draft and gives it its final name, durably. Fails if the draft was deleted.
    pub(super) fn publish(self, bytes: &[u8], rename: impl FnOnce(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        let mut file = File::options().write(true).open(&self.path)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        // Some file systems cannot rename an open file.
        drop(file);
        rename(&self.path, &self.target)?;
        File::open(self.directory())?.sync_all()
    }

    fn directory(&self) -> &Path {
        self.target.parent().unwrap_or(Path::new("."))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the final name of a temporary file, or `None` for any other file.
pub(super) fn target_of(name: &OsStr) -> Option<&OsStr> {
    let (target, number) = name.to_str()?.split_once('#')?;
    number.parse::<u64>().is_ok().then_some(target.as_ref())
}
