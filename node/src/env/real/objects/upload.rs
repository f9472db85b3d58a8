//! Uploads to an object store: in one request, in parts, or through a temporary file.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload};
use tokio::task::JoinSet;

use super::threads::Threads;
use super::{failed, not_written};
use crate::env::{ObjectError, PART_BYTES, Upload};

/// Maximum number of parts of one object in flight.
const CONCURRENT_PARTS_MAX: usize = 2;
/// Maximum number of parts per object, which is S3's limit.
const PARTS_MAX: u64 = 10_000;
/// Maximum number of attempts to complete a multipart upload. According to its documentation, S3 may take minutes for
/// that, which exceeds the request time-out.
const COMPLETIONS_MAX: u32 = 5;
/// Maximum number of interrupted uploads that are kept for resuming.
const BROKEN_MAX: usize = 64;

/// Interrupted uploads, oldest first.
pub(super) type Broken = VecDeque<(Path, Begun)>;

/// A multipart upload that exists in the store.
#[derive(Clone, Debug)]
pub(super) struct Begun {
    id: String,
    size: u64,
    done: BTreeMap<usize, PartId>,
}

/// Starts an upload, or resumes an interrupted one.
pub(super) async fn begin(
    store: &Arc<dyn ObjectStore>,
    parts: &Arc<dyn MultipartStore>,
    broken: &Arc<Mutex<Broken>>,
    path: Path,
    size: u64,
) -> Result<Box<dyn Upload>, ObjectError> {
    let at = At { store: store.clone(), path: path.clone(), size, part: part_bytes(size), offset: 0 };
    if size <= PART_BYTES as u64 {
        return Ok(Box::new(Single { at, bytes: Bytes::new() }));
    }
    let known = take(&mut lock(broken), &path, size);
    let begun = match known {
        Some(begun) => begun,
        None => {
            let id = parts.create_multipart(&path).await.map_err(not_written)?;
            Begun { id, size, done: BTreeMap::new() }
        }
    };
    // Keep the consecutive parts from the start. Parts after a gap are sent again.
    let whole = (0..).take_while(|nth| begun.done.contains_key(nth)).count();
    let offset = u64::try_from(whole).unwrap_or(0).saturating_mul(at.part as u64).min(size);
    let done = begun.done.into_iter().filter(|(nth, _)| *nth < whole).collect();
    Ok(Box::new(Parts {
        at: At { offset, ..at },
        parts: parts.clone(),
        begun: Arc::new(Mutex::new(Begun { id: begun.id, size, done })),
        sending: JoinSet::new(),
        next: whole,
        broken: Some(broken.clone()),
    }))
}

/// Starts an upload to a directory store.
pub(super) async fn begin_whole(
    store: &Arc<dyn ObjectStore>,
    threads: Option<Arc<Threads>>,
    path: Path,
    size: u64,
) -> Result<Box<dyn Upload>, ObjectError> {
    let at = At { store: store.clone(), path: path.clone(), size, part: part_bytes(size), offset: 0 };
    let store = store.clone();
    let upload = run(threads.as_ref(), async move { store.put_multipart(&path).await }).await.map_err(not_written)?;
    Ok(Box::new(Whole { at, upload: Some(upload), threads }))
}

/// Runs `work` on the directory store's threads, or directly if there are none.
pub(super) async fn run<T: Send + 'static>(
    threads: Option<&Arc<Threads>>,
    work: impl Future<Output = object_store::Result<T>> + Send + 'static,
) -> object_store::Result<T> {
    match threads {
        Some(threads) => threads.run(work).await,
        None => work.await,
    }
}

/// Returns the part size for an object. It grows with the object, to stay within `PARTS_MAX`.
pub(super) fn part_bytes(size: u64) -> usize {
    let least = size.div_ceil(PARTS_MAX).next_multiple_of(1 << 20);
    usize::try_from(least).unwrap_or(usize::MAX).max(PART_BYTES)
}

fn lock(broken: &Mutex<Broken>) -> MutexGuard<'_, Broken> {
    broken.lock().unwrap_or_else(PoisonError::into_inner)
}

fn take(broken: &mut Broken, path: &Path, size: u64) -> Option<Begun> {
    let found = broken.iter().position(|(known, begun)| known == path && begun.size == size)?;
    broken.remove(found).map(|(_, begun)| begun)
}

/// Destination and position of an upload.
#[derive(Clone)]
struct At {
    store: Arc<dyn ObjectStore>,
    path: Path,
    size: u64,
    part: usize,
    offset: u64,
}

impl At {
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

    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError> {
        self.at.offset += bytes.len() as u64;
        self.bytes = bytes;
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<(), ObjectError> {
        let payload = PutPayload::from_bytes(self.bytes.clone());
        self.at.store.put(&self.at.path, payload).await.map_err(not_written)?;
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
    threads: Option<Arc<Threads>>,
}

impl Drop for Whole {
    fn drop(&mut self) {
        // Dropping the upload removes its file, which can hang on a network file system.
        if let (Some(upload), Some(threads)) = (self.upload.take(), &self.threads) {
            threads.drop_there(upload);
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

    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError> {
        self.at.offset += bytes.len() as u64;
        let upload = self.upload.as_mut().ok_or_else(over)?;
        let part = upload.put_part(PutPayload::from_bytes(bytes));
        run(self.threads.as_ref(), part).await.map_err(not_written)
    }

    async fn finish(mut self: Box<Self>) -> Result<(), ObjectError> {
        let (at, mut upload) = (self.at.clone(), self.upload.take().ok_or_else(over)?);
        let done = async move {
            upload.complete().await?;
            Ok(at.confirm().await)
        };
        run(self.threads.as_ref(), done).await.map_err(not_written)?
    }
}

/// A multipart upload with concurrent requests.
struct Parts {
    at: At,
    parts: Arc<dyn MultipartStore>,
    begun: Arc<Mutex<Begun>>,
    sending: JoinSet<Result<(), object_store::Error>>,
    next: usize,
    /// List that receives the upload if it is interrupted. `None` if it is complete or cannot be resumed.
    broken: Option<Arc<Mutex<Broken>>>,
}

impl Parts {
    fn begun(&self) -> Begun {
        self.begun.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until at most `most` parts are in flight.
    async fn wait_for(&mut self, most: usize) -> Result<(), ObjectError> {
        while self.sending.len() > most {
            match self.sending.join_next().await {
                Some(Ok(Ok(()))) | None => {}
                Some(Ok(Err(error))) => {
                    // The store no longer knows the upload, so it cannot be resumed.
                    if matches!(error, object_store::Error::NotFound { .. }) {
                        self.broken = None;
                    }
                    return Err(not_written(error));
                }
                Some(Err(error)) => return Err(ObjectError::Failed(error.to_string())),
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Upload for Parts {
    fn offset(&self) -> u64 {
        self.at.offset
    }

    fn part_bytes(&self) -> usize {
        self.at.part
    }

    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError> {
        self.wait_for(CONCURRENT_PARTS_MAX - 1).await?;
        let (parts, path, begun, nth) = (self.parts.clone(), self.at.path.clone(), self.begun.clone(), self.next);
        self.next += 1;
        self.at.offset += bytes.len() as u64;
        let id = self.begun().id;
        self.sending.spawn(async move {
            let sent = parts.put_part(&path, &id, nth, PutPayload::from_bytes(bytes)).await?;
            begun.lock().unwrap_or_else(PoisonError::into_inner).done.insert(nth, sent);
            Ok(())
        });
        Ok(())
    }

    async fn finish(mut self: Box<Self>) -> Result<(), ObjectError> {
        self.wait_for(0).await?;
        let Begun { id, done, .. } = self.begun();
        let parts: Vec<PartId> = done.into_values().collect();
        let mut tries = 1;
        let finished = loop {
            let completed = self.parts.complete_multipart(&self.at.path, &id, parts.clone()).await;
            match (completed, self.at.confirm().await) {
                (Ok(_), confirmed) => break confirmed,
                // The upload is complete, but the reply to this or an earlier attempt was lost.
                (Err(_), Ok(())) => break Ok(()),
                (Err(error), Err(_)) => {
                    if matches!(error, object_store::Error::NotFound { .. }) {
                        self.broken = None;
                        break Err(not_written(error));
                    }
                    if tries == COMPLETIONS_MAX {
                        break Err(not_written(error));
                    }
                    tries += 1;
                }
            }
        };
        // After a failure, the next upload resumes with the existing parts.
        if finished.is_ok() {
            self.broken = None;
        }
        finished
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        let Some(broken) = self.broken.take() else { return };
        let (begun, path) = (self.begun(), self.at.path.clone());
        let mut broken = lock(&broken);
        broken.push_back((path, begun));
        if broken.len() > BROKEN_MAX
            && let Some((path, begun)) = broken.pop_front()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // Best effort: if the abort fails, the store keeps the parts until its life cycle rule expires them.
            let parts = self.parts.clone();
            runtime.spawn(async move { drop(parts.abort_multipart(&path, &begun.id).await) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use object_store::memory::InMemory;
    use object_store::{MultipartId, PutResult, Result};

    use super::*;

    /// A store whose first `left` completion requests time out.
    struct Slow {
        store: Arc<InMemory>,
        left: AtomicU32,
    }

    #[async_trait]
    impl MultipartStore for Slow {
        async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
            self.store.create_multipart(path).await
        }

        async fn put_part(&self, path: &Path, id: &MultipartId, nth: usize, part: PutPayload) -> Result<PartId> {
            self.store.put_part(path, id, nth, part).await
        }

        async fn complete_multipart(&self, path: &Path, id: &MultipartId, parts: Vec<PartId>) -> Result<PutResult> {
            let left = self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
            match left {
                Ok(_) => Err(object_store::Error::Generic { store: "slow", source: "the request timed out".into() }),
                Err(_) => self.store.complete_multipart(path, id, parts).await,
            }
        }

        async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
            self.store.abort_multipart(path, id).await
        }
    }

    #[tokio::test]
    async fn completion_is_retried_up_to_the_limit_and_can_be_resumed() {
        for (fails, arrives) in [(0, true), (COMPLETIONS_MAX - 1, true), (COMPLETIONS_MAX, false)] {
            let memory = Arc::new(InMemory::new());
            let store: Arc<dyn ObjectStore> = memory.clone();
            let parts: Arc<dyn MultipartStore> = Arc::new(Slow { store: memory, left: AtomicU32::new(fails) });
            let (path, size) = (Path::from("object"), PART_BYTES as u64 + 1);
            let broken = Arc::default();
            let mut upload = begin(&store, &parts, &broken, path.clone(), size).await.unwrap();
            upload.part(Bytes::from(vec![7; PART_BYTES])).await.unwrap();
            upload.part(Bytes::from_static(&[7])).await.unwrap();
            assert_eq!(upload.finish().await.is_ok(), arrives, "{fails} times");
            if !arrives {
                let again = begin(&store, &parts, &broken, path, size).await.unwrap();
                assert_eq!(again.offset(), size, "no byte is sent again");
                assert!(again.finish().await.is_ok());
            }
        }
    }
}
