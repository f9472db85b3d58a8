//! The completion and the resumption of uploads in parts.

use std::sync::atomic::{AtomicU32, Ordering};

use object_store::memory::InMemory;
use object_store::multipart::MultipartStore;
use object_store::{MultipartId, PutResult, Result};

use super::super::bucket::UploadCheck;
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
        let left = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        match left {
            Ok(_) => Err(object_store::Error::Generic { store: "slow", source: "the request timed out".into() }),
            Err(_) => self.store.complete_multipart(path, id, parts).await,
        }
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.store.abort_multipart(path, id).await
    }
}

const SIZE: u64 = PART_BYTES as u64 + 1;

fn failing(completions: u32) -> Arc<Bucket> {
    let store = Arc::new(InMemory::new());
    let parts = Arc::new(Slow { store: store.clone(), left: AtomicU32::new(completions) });
    Arc::new(Bucket::of_parts(store, parts, UploadCheck::ReadBack))
}

/// Starts or resumes an upload. Returns the offset at which it began, and whether it was completed.
async fn upload(bucket: &Arc<Bucket>, broken: &Arc<Mutex<Broken>>) -> (u64, bool) {
    let mut upload = begin(bucket, &Arc::default(), broken, Path::from("object"), SIZE).await.unwrap();
    let offset = upload.offset();
    if offset == 0 {
        upload.part(Bytes::from(vec![7; PART_BYTES])).await.unwrap();
        upload.part(Bytes::from_static(&[7])).await.unwrap();
    }
    (offset, upload.finish().await.is_ok())
}

#[tokio::test]
async fn completion_is_retried_up_to_the_limit_and_can_be_resumed() {
    for (fails, arrives) in [(0, true), (COMPLETIONS_MAX - 1, true), (COMPLETIONS_MAX, false)] {
        let (bucket, broken) = (failing(fails), Arc::default());
        assert_eq!(upload(&bucket, &broken).await, (0, arrives), "{fails} times");
        if !arrives {
            assert_eq!(upload(&bucket, &broken).await, (SIZE, true), "no byte is sent again");
        }
    }
}

#[tokio::test]
async fn dropped_upload_is_kept_only_if_it_may_be_resumed() {
    let (bucket, broken) = (failing(0), Arc::default());
    drop(begin(&bucket, &Arc::default(), &broken, "kept".into(), SIZE).await.unwrap());
    begin(&bucket, &Arc::default(), &broken, "aborted".into(), SIZE).await.unwrap().abort_on_drop();
    assert_eq!(Vec::from_iter(lock(&broken).iter().map(|(path, _)| path.to_string())), ["kept"]);
}

#[tokio::test]
async fn upload_that_a_reachable_store_never_completes_starts_over() {
    let (bucket, broken) = (failing(COMPLETIONS_MAX * FAILED_ROUNDS_MAX), Arc::default());
    assert_eq!(upload(&bucket, &broken).await, (0, false));
    for _ in 1..FAILED_ROUNDS_MAX {
        assert_eq!(upload(&bucket, &broken).await, (SIZE, false));
    }
    assert_eq!(upload(&bucket, &broken).await, (0, true));
}
