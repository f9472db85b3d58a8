//! The interface to the object store, to threads and to randomness.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_store::time::WallTime;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The store's name for one content of an object, such as its ETag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tag(pub String);

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Key of the object.
    pub key: String,
    /// Size in bytes.
    pub size: u64,
    /// Time of its upload, by the store's clock.
    pub modified: WallTime,
}

/// The bytes of an object, in order.
pub type Pieces<'a> = BoxStream<'a, Result<Bytes, Error>>;

/// The reply to [`Host::read_ahead`].
pub type PendingRead = BoxFuture<'static, Result<Option<Bytes>, Error>>;

/// The place from which an interrupted upload continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// The number of the first piece that the host needs again, counted from 0.
    pub piece: u64,
    /// The host's description of the finished parts.
    pub parts: serde_json::Value,
}

/// The receiver of an upload's bookmarks.
#[async_trait]
pub trait Progress: Sync {
    /// Records that the store has the pieces before this one. Without `parts`, the upload cannot be continued.
    async fn reach(&self, piece: u64, parts: Option<serde_json::Value>);
}

/// The means to continue an upload.
pub struct Resume<'a> {
    /// The last bookmark of an earlier attempt.
    pub from: Option<Bookmark>,
    /// The receiver of the next ones.
    pub progress: &'a dyn Progress,
}

/// The outside world of a history. Each call ends after a time without progress, and a failed write may take effect at any later time.
#[async_trait]
pub trait Host: Send + Sync {
    /// Reads a whole object of at most `bytes_max` bytes. `None` if the store says that it does not exist.
    async fn read_tagged(&self, key: &str, bytes_max: u64) -> Result<Option<(Bytes, Tag)>, Error>;

    /// Replaces the object that has this tag, or creates one for `None`. Returns `None` if that condition fails.
    async fn replace(&self, key: &str, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>, Error>;

    /// Atomically creates an object of at most `size_max` bytes. No key is used twice.
    async fn put(&self, key: &str, size_max: u64, pieces: Pieces<'_>) -> Result<(), Error> {
        self.put_from(key, size_max, pieces, None).await.map(drop)
    }

    /// Works like [`Host::put`], and returns the object's size. With a bookmark, `pieces` begin at its piece.
    async fn put_from(
        &self,
        key: &str,
        size_max: u64,
        pieces: Pieces<'_>,
        resume: Option<Resume<'_>>,
    ) -> Result<u64, Error>;

    /// Deletes the parts of an upload that will not be continued. The store's lifecycle rule covers a failure.
    async fn abandon(&self, key: &str, size_max: u64, bookmark: Bookmark);

    /// Reads a range of an object. `None` if the object is missing, or ends earlier.
    async fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, Error>;

    /// Begins a [`Host::read`], which proceeds while the caller does other work. Dropping the reply cancels it.
    fn read_ahead(self: Arc<Self>, key: String, range: Range<u64>) -> PendingRead;

    /// Lists the objects in a directory whose keys sort after `after`, in any order.
    fn list<'a>(&'a self, folder: &'a str, after: &'a str) -> BoxStream<'a, Result<Listed, Error>>;

    /// Deletes an object if it exists.
    async fn delete(&self, key: &str) -> Result<(), Error>;

    /// Returns unpredictable bytes. The encryption is broken if they repeat.
    fn random(&self) -> [u8; 32];

    /// Starts work that computes or reads a disk.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);
}

impl dyn Host {
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, result) = oneshot::channel();
        // The caller may have been cancelled.
        self.spawn_blocking(Box::new(move || drop(sender.send(work()))));
        result.await.map_err(|_| io::Error::other("the blocking work ended without a result"))
    }

    pub(crate) fn random_number(&self) -> u64 {
        self.random().first_chunk().copied().map_or(0, u64::from_le_bytes)
    }
}
