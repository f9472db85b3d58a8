//! Uploads to an object store: in one request, in parts, or through a temporary file.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use tokio::task::JoinSet;

use super::bucket::Bucket;
use super::directory::Directory;
use super::error::{describe, failed, has_code, not_written};
use super::line::Line;
use super::threads::Threads;
use crate::env::{Checkpoint, ObjectError, PART_BYTES, Upload};

/// Maximum number of parts of one object in flight.
const CONCURRENT_PARTS_MAX: usize = 2;
/// Maximum number of parts per object, which is S3's limit.
const PARTS_MAX: u64 = 10_000;
/// Maximum number of attempts to complete a multipart upload. According to its documentation, S3 may take minutes for
/// that, which exceeds the request time-out.
const COMPLETIONS_MAX: u32 = 5;
/// Number of times that a reachable store may fail all those attempts before the upload starts over. S3 can report a
/// permanent failure with status 200, and `object_store` then drops the error code.
const FAILED_ROUNDS_MAX: u32 = 3;
/// Error codes of S3 and Azure for a list of parts that can never be completed. If a request that timed out arrives
/// after its retry, it replaces the part, and with SSE-KMS the same bytes then have another ETag.
const INVALID_PARTS: [&str; 4] = ["InvalidPart", "InvalidPartOrder", "EntityTooSmall", "InvalidBlockList"];
/// Maximum number of interrupted uploads that are kept for resuming.
const BROKEN_MAX: usize = 64;

/// Interrupted uploads, oldest first.
pub(super) type Broken = VecDeque<(Path, StartedUpload)>;

/// A multipart upload that exists in the store.
#[derive(Clone, Debug)]
pub(super) struct StartedUpload {
    id: String,
    size: u64,
    done: BTreeMap<usize, PartId>,
    /// See `FAILED_ROUNDS_MAX`.
    failed_rounds: u32,
}

/// Starts an upload, or resumes an interrupted one.
pub(super) async fn begin(
    bucket: &Arc<Bucket>,
    line: &Arc<Line>,
    broken: &Arc<Mutex<Broken>>,
    path: Path,
    size: u64,
) -> Result<Box<dyn Upload>, ObjectError> {
    let at = At::start(bucket.store.clone(), line, path, size);
    if size <= PART_BYTES as u64 {
        return Ok(Box::new(Single { at, bucket: bucket.clone(), bytes: Bytes::new() }));
    }
    let known = take(&mut lock(broken), &at.path, size);
    let begun = match known {
        Some(begun) => begun,
        None => {
            let id = bucket.parts.create_multipart(&at.path).await.map_err(not_written)?;
            StartedUpload { id, size, done: BTreeMap::new(), failed_rounds: 0 }
        }
    };
    Ok(Box::new(PartedUpload::new(at, bucket, broken, begun)))
}

/// Continues an upload after a checkpoint.
pub(super) fn resume(
    bucket: &Arc<Bucket>,
    line: &Arc<Line>,
    broken: &Arc<Mutex<Broken>>,
    path: Path,
    size: u64,
    Checkpoint { id, parts }: Checkpoint,
) -> Box<dyn Upload> {
    let failed_rounds = take(&mut lock(broken), &path, size).map_or(0, |known| known.failed_rounds);
    let done = parts.into_iter().map(|content_id| PartId { content_id }).enumerate().collect();
    let at = At::start(bucket.store.clone(), line, path, size);
    Box::new(PartedUpload::new(at, bucket, broken, StartedUpload { id, size, done, failed_rounds }))
}

/// Starts an upload to a directory store.
pub(super) async fn begin_whole(
    directory: &Directory,
    line: &Arc<Line>,
    path: Path,
    size: u64,
) -> Result<Box<dyn Upload>, ObjectError> {
    let (store, threads) = (directory.store.clone(), directory.threads.clone());
    let at = At::start(store.clone(), line, path.clone(), size);
    let upload = threads.run(async move { store.put_multipart(&path).await }).await.map_err(not_written)?;
    Ok(Box::new(Whole { at, upload: Some(upload), threads }))
}

/// Returns the part size for an object. It grows with the object, to stay within `PARTS_MAX`.
pub(super) fn part_bytes(size: u64) -> usize {
    let least = size.div_ceil(PARTS_MAX).next_multiple_of(1 << 20);
    usize::try_from(least).unwrap_or(usize::MAX).max(PART_BYTES)
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn take(broken: &mut Broken, path: &Path, size: u64) -> Option<StartedUpload> {
    let found = broken.iter().position(|(known, begun)| known == path && begun.size == size)?;
    broken.remove(found).map(|(_, begun)| begun)
}

/// Destination and position of an upload.
#[derive(Clone)]
struct At {
    store: Arc<dyn ObjectStore>,
    line: Arc<Line>,
    path: Path,
    size: u64,
    part: usize,
    offset: u64,
}

impl At {
    fn start(store: Arc<dyn ObjectStore>, line: &Arc<Line>, path: Path, size: u64) -> Self {
        Self { store, line: line.clone(), path, size, part: part_bytes(size), offset: 0 }
    }

    /// Checks that the stored object has the expected size.
    async fn confirm(&self) -> Result<(), ObjectError> {
        let found = self.store.head(&self.path).await.map_err(failed)?.size;
        if found == self.size {
            Ok(())
        } else {
            Err(ObjectError::Failed(format!("the stored object has {found} bytes, but {} were sent", self.size)))
        }
    }
}

/// An upload in a single request.
struct Single {
    at: At,
    bucket: Arc<Bucket>,
    bytes: Bytes,
}

#[async_trait]
impl Upload for Single {
    fn offset(&self) -> u64 {
        self.at.offset
    }

    fn part_bytes(&self) -> usize {
        self.at.part
    }

    fn shorten(&mut self, size: u64) {
        self.at.size = size;
    }

    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError> {
        self.at.offset += bytes.len() as u64;
        self.bytes = bytes;
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<(), ObjectError> {
        let turn = self.at.line.turn(self.bytes.len()).await;
        turn.send(self.bucket.put(&self.at.path, self.bytes.clone(), PutMode::Overwrite))
            .await
            .map_err(not_written)?;
        self.at.confirm().await
    }
}

/// Returns the error for using a finished upload. Unreachable, because `finish` consumes the upload.
fn over() -> ObjectError {
    ObjectError::Failed("the upload has already finished".into())
}

/// An upload to a temporary file, which is renamed at the end.
struct Whole {
    at: At,
    /// `None` after `finish`.
    upload: Option<Box<dyn MultipartUpload>>,
    threads: Arc<Threads>,
}

impl Drop for Whole {
    fn drop(&mut self) {
        // Dropping the upload removes its file, which can hang on a network file system.
        if let Some(upload) = self.upload.take() {
            self.threads.drop_there(upload);
        }
    }
}

#[async_trait]
impl Upload for Whole {
    fn offset(&self) -> u64 {
        self.at.offset
    }

    fn part_bytes(&self) -> usize {
        self.at.part
    }

    fn shorten(&mut self, size: u64) {
        self.at.size = size;
    }

    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError> {
        self.at.offset += bytes.len() as u64;
        self.at.line.pace(bytes.len()).await;
        let upload = self.upload.as_mut().ok_or_else(over)?;
        let part = upload.put_part(PutPayload::from_bytes(bytes));
        self.threads.run(part).await.map_err(not_written)
    }

    async fn finish(mut self: Box<Self>) -> Result<(), ObjectError> {
        let (at, mut upload) = (self.at.clone(), self.upload.take().ok_or_else(over)?);
        let done = async move {
            upload.complete().await?;
            Ok(at.confirm().await)
        };
        self.threads.run(done).await.map_err(not_written)?
    }
}

/// A multipart upload with concurrent requests.
struct PartedUpload {
    at: At,
    bucket: Arc<Bucket>,
    begun: Arc<Mutex<StartedUpload>>,
    sending: JoinSet<Result<(), object_store::Error>>,
    next: usize,
    /// List that receives the upload if it is interrupted. `None` if it is complete or cannot be resumed.
    broken: Option<Arc<Mutex<Broken>>>,
    is_resumable: bool,
}

impl PartedUpload {
    /// Continues after the consecutive parts from the start. Parts after a gap are sent again.
    fn new(at: At, bucket: &Arc<Bucket>, broken: &Arc<Mutex<Broken>>, mut begun: StartedUpload) -> Self {
        let whole = (0..).take_while(|nth| begun.done.contains_key(nth)).count();
        let offset = u64::try_from(whole).unwrap_or(0).saturating_mul(at.part as u64).min(at.size);
        begun.done.retain(|nth, _| *nth < whole);
        Self {
            at: At { offset, ..at },
            bucket: bucket.clone(),
            begun: Arc::new(Mutex::new(begun)),
            sending: JoinSet::new(),
            next: whole,
            broken: Some(broken.clone()),
            is_resumable: true,
        }
    }

    fn begun(&self) -> StartedUpload {
        lock(&self.begun).clone()
    }

    /// Waits until at most `most` parts are in flight.
    async fn wait_for(&mut self, most: usize) -> Result<(), ObjectError> {
        while self.sending.len() > most {
            match self.sending.join_next().await {
                Some(Ok(Ok(()))) | None => {}
                Some(Ok(Err(error @ object_store::Error::NotFound { .. }))) => return Err(self.forget(error)),
                Some(Ok(Err(error))) => return Err(not_written(error)),
                Some(Err(error)) => return Err(ObjectError::Failed(error.to_string())),
            }
        }
        Ok(())
    }

    /// Handles an upload that the store no longer has, and that therefore cannot be resumed.
    fn forget(&mut self, error: object_store::Error) -> ObjectError {
        self.broken = None;
        if !has_code(&error, &["NoSuchUpload"]) {
            return ObjectError::Discarded(not_written(error).to_string());
        }
        let why =
            "the store discarded the unfinished upload: allow more days in its lifecycle rule for incomplete uploads";
        tracing::warn!(key = %self.at.path, sent = self.at.offset, size = self.at.size, "{why}");
        ObjectError::Discarded(why.into())
    }

    /// Aborts an upload that cannot be completed, so that the next one starts over.
    async fn abandon(&mut self, error: object_store::Error) -> ObjectError {
        self.broken = None;
        tracing::warn!(key = %self.at.path, error = %describe(&error), "the store cannot complete an upload; starting over");
        let id = self.begun().id;
        // If the abort fails, the store keeps the parts until its lifecycle rule expires them.
        let _ = self.bucket.parts.abort_multipart(&self.at.path, &id).await;
        ObjectError::Discarded(not_written(error).to_string())
    }

    /// Assembles the object from its parts.
    async fn complete(&mut self) -> Result<(), ObjectError> {
        let StartedUpload { id, done, failed_rounds, .. } = self.begun();
        let parts: Vec<PartId> = done.into_values().collect();
        let mut tries = 1;
        loop {
            let completed = self.bucket.parts.complete_multipart(&self.at.path, &id, parts.clone()).await;
            let (error, unconfirmed) = match (completed, self.at.confirm().await) {
                (Ok(_), confirmed) => return confirmed,
                // The upload is complete, but the reply to this or an earlier attempt was lost.
                (Err(_), Ok(())) => return Ok(()),
                (Err(error), Err(unconfirmed)) => (error, unconfirmed),
            };
            if matches!(error, object_store::Error::NotFound { .. }) {
                return Err(self.forget(error));
            }
            if has_code(&error, &INVALID_PARTS) {
                return Err(self.abandon(error).await);
            }
            if tries == COMPLETIONS_MAX {
                let failed_rounds = failed_rounds + u32::from(unconfirmed == ObjectError::Missing);
                if failed_rounds == FAILED_ROUNDS_MAX {
                    return Err(self.abandon(error).await);
                }
                lock(&self.begun).failed_rounds = failed_rounds;
                return Err(not_written(error));
            }
            tries += 1;
        }
    }
}

#[async_trait]
impl Upload for PartedUpload {
    fn offset(&self) -> u64 {
        self.at.offset
    }

    fn part_bytes(&self) -> usize {
        self.at.part
    }

    fn shorten(&mut self, size: u64) {
        self.at.size = size;
    }

    fn abort_on_drop(&mut self) {
        self.is_resumable = false;
    }

    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError> {
        self.wait_for(CONCURRENT_PARTS_MAX - 1).await?;
        let turn = self.at.line.turn(bytes.len()).await;
        let (bucket, path, begun, nth) = (self.bucket.clone(), self.at.path.clone(), self.begun.clone(), self.next);
        self.next += 1;
        self.at.offset += bytes.len() as u64;
        let id = lock(&begun).id.clone();
        self.sending.spawn(turn.send(async move {
            let sent = bucket.put_part(&path, &id, nth, bytes).await?;
            lock(&begun).done.insert(nth, sent);
            Ok(())
        }));
        Ok(())
    }

    async fn settle(&mut self) -> Result<bool, ObjectError> {
        let Some(others) = self.sending.len().checked_sub(1) else { return Ok(false) };
        self.wait_for(others).await.map(|()| true)
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        let begun = lock(&self.begun);
        let parts = (0..).map_while(|nth| Some(begun.done.get(&nth)?.content_id.clone())).collect();
        Some(Checkpoint { id: begun.id.clone(), parts })
    }

    async fn finish(mut self: Box<Self>) -> Result<(), ObjectError> {
        self.wait_for(0).await?;
        // After a failure, the next upload resumes with the existing parts.
        self.complete().await?;
        self.broken = None;
        Ok(())
    }
}

impl Drop for PartedUpload {
    fn drop(&mut self) {
        let Some(broken) = self.broken.take() else { return };
        let (begun, path) = (self.begun(), self.at.path.clone());
        let mut broken = lock(&broken);
        broken.push_back((path, begun));
        let aborted = match self.is_resumable {
            false => broken.pop_back(),
            true if broken.len() > BROKEN_MAX => broken.pop_front(),
            true => None,
        };
        if let Some((path, begun)) = aborted
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // Best effort: if the abort fails, the store keeps the parts until its lifecycle rule expires them.
            let parts = self.bucket.parts.clone();
            runtime.spawn(async move { drop(parts.abort_multipart(&path, &begun.id).await) });
        }
    }
}
