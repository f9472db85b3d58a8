//! Conditional replacement of a file, which `object_store` lacks. A lock beside the file covers the check and the rename.
//!
//! The tag is a hash of the content, because a file system reuses inodes and has coarse time stamps.

use std::fs::{File, TryLockError};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, Result};

use crate::env::Tag;

/// Number of attempts to get the lock. Its holder may be frozen, so no thread waits for it.
const LOCK_ATTEMPTS: u32 = 200;
const LOCK_INTERVAL: Duration = Duration::from_millis(25);

pub(super) fn tag_of(bytes: &[u8]) -> Tag {
    Tag(blake3::hash(bytes).to_string())
}

/// Returns the key of an object's lock, which is never replaced or deleted.
pub(super) fn lock_of(key: &Path) -> Result<Path> {
    Ok(Path::parse(format!("{key}.lock"))?)
}

/// Replaces the file that has this tag, or creates one for `None`. The caller must not be cancelled, because the write
/// would then outlast the lock.
pub(super) async fn replace(
    store: &LocalFileSystem,
    key: &Path,
    tag: Option<Tag>,
    bytes: Bytes,
) -> Result<Option<Tag>> {
    let locked = lock(&store.path_to_filesystem(&lock_of(key)?)?).await;
    let _lock = locked.map_err(|error| Error::Generic { store: "LocalFileSystem", source: error.into() })?;
    let found = match store.get(key).await {
        Err(Error::NotFound { .. }) => None,
        found => Some(tag_of(&found?.bytes().await?)),
    };
    if found != tag {
        return Ok(None);
    }
    store.put(key, bytes.clone().into()).await?;
    Ok(Some(tag_of(&bytes)))
}

async fn lock(path: &std::path::Path) -> io::Result<File> {
    let file = File::options().append(true).create(true).open(path)?;
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_INTERVAL).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other(format!("another process keeps {} locked", path.display())))
}
