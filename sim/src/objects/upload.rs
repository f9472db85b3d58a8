//! An upload in progress. The object is invisible until the upload finishes.

use std::sync::{MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use cairn_node::env::{ObjectError, Upload};
use cairn_store::digest::BLOCK_BYTES;

use super::contents::Write;
use super::{Fault, MemObjects, failed};

/// Size of one part, in bytes. Smaller than in a real store, so that small objects have several parts.
const PART: usize = BLOCK_BYTES;

/// An upload in progress.
pub(super) struct MemUpload {
    objects: MemObjects,
    key: String,
    size: u64,
    /// The bytes received so far.
    bytes: Vec<u8>,
    /// Whether a later upload may resume this one.
    open: bool,
}

impl MemUpload {
    /// Starts an upload, or resumes an interrupted one.
    pub(super) fn begin(objects: MemObjects, key: &str, size: u64) -> Self {
        let bytes = lock(&objects).remove(&(key.to_owned(), size)).unwrap_or_default();
        Self { objects, key: key.to_owned(), size, bytes, open: true }
    }

    /// Returns the required size of the next part, in bytes.
    fn due(&self) -> usize {
        usize::try_from(self.size.saturating_sub(self.offset())).unwrap_or(usize::MAX).min(PART)
    }
}

type Held<'a> = MutexGuard<'a, std::collections::BTreeMap<(String, u64), Vec<u8>>>;

fn lock(objects: &MemObjects) -> Held<'_> {
    objects.broken.lock().unwrap_or_else(PoisonError::into_inner)
}

#[async_trait]
impl Upload for MemUpload {
    fn offset(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn part_bytes(&self) -> usize {
        PART
    }

    fn shorten(&mut self, size: u64) {
        self.size = size;
    }

    fn abort_on_drop(&mut self) {
        self.open = false;
    }

    async fn part(&mut self, bytes: Bytes) -> Result<(), ObjectError> {
        if bytes.len() != self.due() {
            return Err(failed("the part has the wrong length"));
        }
        match self.objects.arrive("part", &self.key).await? {
            Some(Fault::Silent) => self.objects.until_responsive().await,
            Some(Fault::Gone) => return Err(failed("the bucket does not exist")),
            Some(Fault::Broken) if self.objects.rng().below(2) == 0 => {
                return Err(failed("the upload was interrupted"));
            }
            _ => {}
        }
        self.bytes.extend_from_slice(&bytes);
        Ok(())
    }

    async fn finish(mut self: Box<Self>) -> Result<(), ObjectError> {
        if self.offset() != self.size {
            return Err(failed("the upload is incomplete"));
        }
        // The upload can no longer be resumed, even if this write fails.
        self.open = false;
        let bytes = Bytes::from(std::mem::take(&mut self.bytes));
        self.objects.write(Write::Put(self.key.clone(), bytes)).await.map(drop)
    }
}

impl Drop for MemUpload {
    fn drop(&mut self) {
        if self.open && self.objects.store.0.resumes {
            let (key, bytes) = (std::mem::take(&mut self.key), std::mem::take(&mut self.bytes));
            lock(&self.objects).insert((key, self.size), bytes);
        }
    }
}
