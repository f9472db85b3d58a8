//! The interface to the object store behind global storage.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_node_history::Unfit;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};

use super::Clock;

pub use cairn_node_history::host::{Listed, Tag};

/// Size of the parts in which objects are uploaded and read, in bytes: a multiple of the block size. Very large
/// objects are uploaded in larger parts.
pub const PART_BYTES: usize = 8 << 20;

/// A prefix of an object store. Keys are defined in [`cairn_store::archive::key`].
///
/// A write counts only when its call has returned, and is durable from then on. Calls are bounded only by the store's
/// own time-outs, so callers must apply [their own](Objects::unless_stalled).
#[async_trait]
pub trait Objects: Send + Sync {
    /// Returns the store's address for display, without secrets.
    fn address(&self) -> String;

    /// Whether every upload so far has been verified against a checksum. If not, uploads are read back. Any upload can
    /// change the result to `false`, so call this after the upload.
    fn compares(&self) -> bool;

    /// Returns the time since the bytes of any large request have moved, if the store can observe that.
    fn idle_for(&self) -> Duration {
        Duration::MAX
    }

    /// Returns the bytes that the running requests for an object have sent, if the store can observe that. The last
    /// component of the key must be unique, and must need no escapes in a URL.
    fn in_flight(&self, _key: &str) -> u64 {
        0
    }

    /// Returns the facts that the store's options and its replies have shown.
    fn observed(&self) -> Observed {
        Observed::default()
    }

    /// Creates a small object. Returns `false` if it already exists; it is never overwritten.
    async fn create(&self, key: &str, bytes: Bytes) -> Result<bool, ObjectError>;

    /// Replaces the small object that has this tag, or creates one for `None`. Returns the new tag, or `None` if that
    /// condition fails. A retried request may fail it because its first attempt has succeeded.
    async fn replace(&self, key: &str, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>, ObjectError>;

    /// Reads a whole object with its tag. Fails if it has more than `bytes_max` bytes.
    async fn read_tagged(&self, key: &str, bytes_max: u64) -> Result<(Bytes, Tag), ObjectError>;

    /// Starts or resumes the upload of an object of `size` bytes. The finished upload atomically replaces any
    /// existing object.
    async fn upload(&self, key: &str, size: u64) -> Result<Box<dyn Upload>, ObjectError>;

    /// Continues an upload after its [checkpoint](Upload::checkpoint), which an earlier process may have taken.
    async fn resume(&self, _key: &str, _size: u64, _from: Checkpoint) -> Result<Box<dyn Upload>, ObjectError> {
        Err(ObjectError::Discarded("this store cannot continue an upload".into()))
    }

    /// Returns the size of an object, in bytes.
    async fn size(&self, key: &str) -> Result<u64, ObjectError>;

    /// Reads a range of an object, in as many requests as necessary. Fails unless the whole range was read.
    async fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectError>;

    /// Lists all objects under a directory, in no particular order.
    fn list(&self, folder: &str) -> BoxStream<'static, Result<Listed, ObjectError>> {
        self.list_after(folder, "")
    }

    /// Like [`Objects::list`], for the keys that sort after `after`.
    fn list_after(&self, folder: &str, after: &str) -> BoxStream<'static, Result<Listed, ObjectError>>;

    /// Returns the top-level directories.
    async fn folders(&self) -> Result<Vec<String>, ObjectError>;

    /// Deletes an object if it exists.
    async fn delete(&self, key: &str) -> Result<(), ObjectError>;

    /// Deletes old temporary files and empty directories under a directory. Only a file system has any.
    async fn delete_leftovers(&self, _folder: &str) -> Result<(), ObjectError> {
        Ok(())
    }
}

impl dyn Objects {
    /// Awaits requests to this store. Returns `None` once they have taken `limit`, and no bytes have moved for as long.
    pub async fn unless_stalled<T>(
        &self,
        clock: &dyn Clock,
        limit: Duration,
        requests: impl Future<Output = T>,
    ) -> Option<T> {
        let mut requests = std::pin::pin!(requests);
        let mut rest = limit;
        loop {
            tokio::select! {
                biased;
                done = &mut requests => return Some(done),
                () = clock.sleep(rest) => rest = limit.checked_sub(self.idle_for()).filter(|rest| !rest.is_zero())?,
            }
        }
    }
}

/// The store's names for an unfinished upload, and for its first parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The id of the upload.
    pub id: String,
    /// The ids of the parts before the first one that has not arrived.
    pub parts: Vec<String>,
}

/// The known facts about a store.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Whether it keeps replaced and deleted objects.
    pub is_versioned: bool,
    /// Whether a read before each write stands in for its condition, because of `conditional_put=disabled`.
    pub skips_conditions: bool,
    /// The reason why it has refused the last small write, if no retry helps.
    pub unfit: Option<Unfit>,
}

/// An upload in progress. Dropping it creates no object, but a later upload with the same key and size may resume it.
#[async_trait]
pub trait Upload: Send {
    /// Returns the offset of the next part. All earlier bytes have already been sent.
    fn offset(&self) -> u64;

    /// Returns the size of every part except the last, in bytes: a multiple of the block size.
    fn part_bytes(&self) -> usize;

    /// Lowers the announced size before the last part, for a sender that knew only an upper bound.
    fn shorten(&mut self, size: u64);

    /// Declares that no later upload resumes this one, so that its parts are deleted after a failure.
    fn abort_on_drop(&mut self) {}

    /// Adds a part. The part may still be in flight when this returns.
    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError>;

    /// Waits for one of the parts in flight. Returns `false` if there was none.
    async fn settle(&mut self) -> Result<bool, ObjectError> {
        Ok(false)
    }

    /// Returns the parts that the store has. `None` if it keeps no parts for a later process.
    fn checkpoint(&self) -> Option<Checkpoint> {
        None
    }

    /// Waits for all parts and completes the object, which must have exactly the announced size.
    async fn finish(self: Box<Self>) -> Result<(), ObjectError>;
}

/// A failed request to the object store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// There is no such object.
    #[error("there is no such object")]
    Missing,
    /// The store denies this node access.
    #[error("the store refuses access: {0}")]
    Denied(String),
    /// An unfinished upload can never be completed, and has to start over.
    #[error("{0}")]
    Discarded(String),
    /// The store cannot serve such a request.
    #[error("{0}; {hint}", hint = .0.hint())]
    Unfit(Unfit),
    /// The store is unreachable, throttled, failing, full or missing.
    #[error("{0}")]
    Failed(String),
}
