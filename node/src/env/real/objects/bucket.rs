//! Writes to a store that is reached over HTTP, and checks the replies.
//!
//! Some S3-compatible stores ignore both the signed hash of a request and its checksum header, and others reject that
//! header. Most reply with the MD5 digest of the bytes they received, as the ETag. An upload therefore counts as
//! verified if its ETag matches. Otherwise it is sent again, and if that does not help, callers read uploads back.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use bytes::Bytes;
use md5::{Digest, Md5};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStore, ObjectStoreExt, PutMode, PutResult, Result};

/// How uploads are verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UploadCheck {
    /// The store compares each request's body with its signed hash.
    SignedHash,
    /// The ETag of each reply is compared with the MD5 digest of the request's body.
    ETag,
    /// Callers read uploads back.
    ReadBack,
}

/// A bucket or container.
pub(super) struct Bucket {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) parts: Arc<dyn MultipartStore>,
    check: UploadCheck,
    /// Whether every upload so far has been verified.
    is_verified: AtomicBool,
    /// Guards the warning about versioning. `None` if the store returns version ids even without versioning.
    versioning: Option<Once>,
}

impl Bucket {
    pub(super) fn new(store: impl ObjectStore + MultipartStore, check: UploadCheck) -> Self {
        let store = Arc::new(store);
        Self::of_parts(store.clone(), store, check)
    }

    pub(super) fn of_parts(store: Arc<dyn ObjectStore>, parts: Arc<dyn MultipartStore>, check: UploadCheck) -> Self {
        let is_verified = AtomicBool::new(check != UploadCheck::ReadBack);
        Self { store, parts, check, is_verified, versioning: Some(Once::new()) }
    }

    /// Declares that version ids in replies do not indicate versioning.
    pub(super) fn with_generations(self) -> Self {
        Self { versioning: None, ..self }
    }

    /// Whether every upload so far has been verified.
    pub(super) fn is_verified(&self) -> bool {
        self.is_verified.load(Ordering::Acquire)
    }

    /// Creates an object, or fails with `AlreadyExists`.
    pub(super) async fn create(&self, path: &Path, bytes: Bytes) -> Result<()> {
        match self.put(path, bytes.clone(), PutMode::Create).await {
            // With `conditional_put=disabled`, two concurrent creations may both succeed.
            Err(source @ Error::NotImplemented { .. }) => match self.store.head(path).await {
                Ok(_) => Err(Error::AlreadyExists { path: path.to_string(), source: source.into() }),
                Err(Error::NotFound { .. }) => self.put(path, bytes, PutMode::Overwrite).await,
                Err(error) => Err(error),
            },
            done => done,
        }
    }

    /// Writes an object in one request.
    pub(super) async fn put(&self, path: &Path, bytes: Bytes, mode: PutMode) -> Result<()> {
        let send = |is_repeated: bool| {
            let mode = if is_repeated { PutMode::Overwrite } else { mode.clone() };
            self.store.put_opts(path, bytes.clone().into(), mode.into())
        };
        let reply = self.verified(&bytes, send).await?;
        self.warn_about_versioning(&reply);
        Ok(())
    }

    /// Writes one part of a multipart upload.
    pub(super) async fn put_part(&self, path: &Path, id: &MultipartId, nth: usize, bytes: Bytes) -> Result<PartId> {
        self.verified(&bytes, |_: bool| self.parts.put_part(path, id, nth, bytes.clone().into())).await
    }

    /// Calls `send(false)`, and then `send(true)` if the reply's ETag does not match `bytes`.
    async fn verified<T: Tagged, F: Future<Output = Result<T>>>(
        &self,
        bytes: &Bytes,
        send: impl Fn(bool) -> F,
    ) -> Result<T> {
        if self.check != UploadCheck::ETag || !self.is_verified() {
            return send(false).await;
        }
        let bytes = bytes.clone();
        let digest = tokio::task::spawn_blocking(move || u128::from_be_bytes(Md5::digest(&bytes).into()));
        let reply = send(false).await?;
        let digest = format!("{:032x}", digest.await.map_err(|source| Error::JoinError { source })?);
        if reply.has(&digest) {
            return Ok(reply);
        }
        let reply = send(true).await?;
        if reply.has(&digest) {
            tracing::warn!("global storage accepted damaged bytes; sent them again");
        } else if self.is_verified.swap(false, Ordering::AcqRel) {
            tracing::warn!("the ETags of global storage do not match the uploaded bytes; uploads are now read back");
        }
        Ok(reply)
    }

    fn warn_about_versioning(&self, reply: &PutResult) {
        // While versioning is suspended, S3 gives new objects the version id `null`.
        if let Some(once) = &self.versioning
            && reply.version.as_deref().is_some_and(|id| !id.is_empty() && id != "null")
        {
            once.call_once(|| {
                tracing::warn!(
                    "the bucket of global storage is versioned: deleted objects use space until a lifecycle rule expires noncurrent versions"
                );
            });
        }
    }
}

/// A reply with an ETag.
trait Tagged {
    /// Whether the ETag is this digest, which is in lower-case hexadecimal.
    fn has(&self, digest: &str) -> bool;
}

impl Tagged for PutResult {
    fn has(&self, digest: &str) -> bool {
        self.e_tag.as_ref().is_some_and(|tag| tag.to_lowercase().contains(digest))
    }
}

impl Tagged for PartId {
    fn has(&self, digest: &str) -> bool {
        // With `checksum_algorithm`, the id is an XML element that contains the ETag.
        self.content_id.to_lowercase().contains(digest)
    }
}
