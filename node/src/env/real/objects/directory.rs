//! A store in a directory, which the operator must create.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use cairn_store::archive::key::MARK;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, Result};
use rustix::fs::{Advice, CWD, RenameFlags, fadvise, renameat_with};
use rustix::io::Errno;

use super::conditional::{self, LOCK_SUFFIX};
use super::draft::{self, Draft};
use super::error::{chain, describe};
use super::threads::Threads;
use crate::env::{ObjectError, Tag};

/// Errors with which file systems refuse all hard links: SMB, FAT and those in user space.
const NO_LINKS: [Errno; 3] = [Errno::OPNOTSUPP, Errno::PERM, Errno::NOSYS];
/// Time without a change after which no upload can be using a temporary file or an empty directory.
const LEFTOVER_AGE: Duration = Duration::from_hours(24);
/// Levels of directories below a cluster's: one for the part, and one for the segment.
const DEPTH_MAX: u32 = 2;

/// A directory, and the threads that access it.
pub(super) struct Directory {
    pub(super) store: Arc<LocalFileSystem>,
    pub(super) threads: Arc<Threads>,
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> io::Result<Self> {
        let store = Arc::new(LocalFileSystem::new().with_fsync(true));
        Ok(Self { store, threads: Arc::new(Threads::new()?), root })
    }

    /// Checks that `key` may be written: the directory exists, and has the mark unless `key` is the mark. Nothing must be
    /// written in place of an unmounted file system.
    pub(super) async fn check(&self, key: &str) -> Result<(), ObjectError> {
        let root = self.root.clone();
        let look_up = async move {
            let is_dir = tokio::fs::metadata(&root).await?.is_dir();
            io::Result::Ok((is_dir, is_dir && tokio::fs::try_exists(root.join(MARK)).await?))
        };
        let why = match self.threads.run(async move { Ok(look_up.await) }).await {
            Ok(Ok((true, has_mark))) if has_mark || key == MARK => return Ok(()),
            Ok(Ok((true, _))) => format!("has no {MARK}: check that it is mounted"),
            Ok(Err(error)) if error.kind() != ErrorKind::NotFound => format!("cannot be accessed: {error}"),
            Ok(_) => "does not exist".to_owned(),
            Err(error) => format!("cannot be accessed: {}", describe(&error)),
        };
        Err(ObjectError::Failed(format!("the directory {} {why}", self.root.display())))
    }

    /// Deletes the temporary files of interrupted uploads, and the directories of removed segments.
    pub(super) async fn delete_leftovers(&self, folder: &str) -> Result<()> {
        let folder = self.root.join(folder);
        let delete = move || delete_leftovers(&folder, SystemTime::now() - LEFTOVER_AGE, DEPTH_MAX);
        let deleted =
            async move { tokio::task::spawn_blocking(delete).await.map_err(|source| Error::JoinError { source }) };
        self.threads.run(deleted).await
    }

    /// Creates an object, or fails with `AlreadyExists`.
    pub(super) async fn create(&self, key: Key, bytes: Bytes) -> Result<()> {
        let store = self.store.clone();
        let create = async move {
            // `object_store` publishes the file with a hard link, the only way that is exclusive on NFS.
            match store.put_opts(&key, bytes.clone().into(), PutMode::Create.into()).await {
                Err(error) if lacks_links(&error) => {}
                done => return done.map(drop),
            }
            let path = store.path_to_filesystem(&key)?;
            let created = tokio::task::spawn_blocking(move || create_by_rename(&path, &bytes)).await;
            created.map_err(|source| Error::JoinError { source })?.map_err(|error| match error.kind() {
                ErrorKind::AlreadyExists => Error::AlreadyExists { path: key.to_string(), source: error.into() },
                _ => local_error(error),
            })
        };
        self.threads.run(create).await
    }

    /// Replaces the object that has this tag, or creates one for `None`.
    pub(super) async fn replace(&self, key: Key, tag: Option<Tag>, bytes: Bytes) -> Result<Option<Tag>> {
        if tag.is_none() {
            // This also creates the lock's directory, durably.
            match self.create(Key::parse(format!("{key}{LOCK_SUFFIX}"))?, Bytes::new()).await {
                Err(Error::AlreadyExists { .. }) => {}
                created => created?,
            }
        }
        let replace = conditional::replace(self.store.path_to_filesystem(&key)?, tag, bytes);
        self.threads.run(async move { replace.await.map_err(local_error) }).await
    }

    /// Reads a range of an object. A read from its start bypasses the page cache, so that reading back an upload
    /// verifies the data on disk.
    pub(super) async fn read(&self, key: Key, range: Range<u64>) -> Result<Bytes> {
        let store = self.store.clone();
        let read = async move {
            if range.start == 0
                && let Ok(file) = File::open(store.path_to_filesystem(&key)?)
            {
                let _ = fadvise(&file, 0, None, Advice::DontNeed);
            }
            store.get_range(&key, range).await
        };
        self.threads.run(read).await
    }
}

/// Deletes the leftovers that last changed before `cutoff`. Errors are ignored, because the next sweep tries again.
fn delete_leftovers(folder: &Path, cutoff: SystemTime, depth: u32) {
    for entry in fs::read_dir(folder).into_iter().flatten().map_while(io::Result::ok) {
        let path = entry.path();
        let is_old = || entry.metadata().and_then(|found| found.modified()).is_ok_and(|changed| changed < cutoff);
        if depth > 0 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            // Only an empty directory can be removed.
            if !(is_old() && fs::remove_dir(&path).is_ok()) {
                delete_leftovers(&path, cutoff, depth - 1);
            }
        } else if draft::target_of(&entry.file_name()).is_some() && is_old() {
            let _ = fs::remove_file(&path);
        }
    }
}

fn local_error(error: io::Error) -> Error {
    Error::Generic { store: "LocalFileSystem", source: error.into() }
}

fn lacks_links(error: &Error) -> bool {
    let errno = chain(error).find_map(|cause| Errno::from_io_error(cause.downcast_ref::<io::Error>()?));
    errno.is_some_and(|errno| NO_LINKS.contains(&errno))
}

/// Durably creates a file in an existing directory, without a hard link.
fn create_by_rename(path: &Path, bytes: &[u8]) -> io::Result<()> {
    Draft::create(path)?.publish(bytes, rename_unless_present)
}

fn rename_unless_present(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Without this flag, two concurrent creations may both succeed.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) if to.try_exists()? => Err(Errno::EXIST.into()),
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => fs::rename(from, to),
        done => Ok(done?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creation_by_rename_keeps_an_existing_file_and_leaves_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("object");
        create_by_rename(&path, b"one").unwrap();
        assert_eq!(create_by_rename(&path, b"two").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"one");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn inaccessible_directory_is_not_reported_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("loop");
        std::os::unix::fs::symlink(&root, &root).unwrap();
        let why = Directory::new(root).unwrap().check(MARK).await.unwrap_err().to_string();
        assert!(why.contains("cannot be accessed") && why.contains("symbolic links"), "{why}");
    }
}
