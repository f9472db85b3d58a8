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
use object_store::{Error, MultipartId, ObjectStore, ObjectStoreExt, PutMode, PutResult, Result, UpdateVersion};

use crate::env::Tag;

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

    /// Replaces the object that has this tag, or creates one for `None`. Returns `None` if that condition fails.
    pub(super) async fn replace(&self, path: &Path, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>> {
        // A repetition may replace only the damaged bytes, because another writer may have followed them.
        let send = |damaged: Option<PutResult>| {
            self.put_if(path, damaged.map(|it| tag_of(it.e_tag, it.version)).or_else(|| tag.cloned()), bytes.clone())
        };
        match self.verified(&bytes, send).await {
            Ok(reply) => Ok(Some(tag_of(reply.e_tag, reply.version))),
            Err(Error::Precondition { .. } | Error::AlreadyExists { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn put_if(&self, path: &Path, tag: Option<Tag>, bytes: Bytes) -> Result<PutResult> {
        let mode = tag.as_ref().map_or(PutMode::Create, |tag| PutMode::Update(version_of(tag)));
        let source = match self.store.put_opts(path, bytes.clone().into(), mode.into()).await {
            Err(error @ Error::NotImplemented { .. }) => error.into(),
            done => return done,
        };
        // With `conditional_put=disabled`, two concurrent writes may both pass this check.
        let found = match self.store.head(path).await {
            Err(Error::NotFound { .. }) => None,
            found => Some(found?.e_tag),
        };
        if found != tag.map(|tag| version_of(&tag).e_tag) {
            return Err(Error::Precondition { path: path.to_string(), source });
        }
        self.store.put(path, bytes.into()).await
    }

    /// Writes an object in one request.
    pub(super) async fn put(&self, path: &Path, bytes: Bytes, mode: PutMode) -> Result<()> {
        let send = |damaged: Option<PutResult>| {
            let mode = if damaged.is_some() { PutMode::Overwrite } else { mode.clone() };
            self.store.put_opts(path, bytes.clone().into(), mode.into())
        };
        let reply = self.verified(&bytes, send).await?;
        self.warn_about_versioning(&reply);
        Ok(())
    }

    /// Writes one part of a multipart upload.
    pub(super) async fn put_part(&self, path: &Path, id: &MultipartId, nth: usize, bytes: Bytes) -> Result<PartId> {
        self.verified(&bytes, |_| self.parts.put_part(path, id, nth, bytes.clone().into())).await
    }

    /// Calls `send(None)`. If the reply's ETag does not match `bytes`, calls it again with that reply.
    async fn verified<T: Tagged, F: Future<Output = Result<T>>>(
        &self,
        bytes: &Bytes,
        send: impl Fn(Option<T>) -> F,
    ) -> Result<T> {
        if self.check != UploadCheck::ETag || !self.is_verified() {
            return send(None).await;
        }
        let bytes = bytes.clone();
        let digest = tokio::task::spawn_blocking(move || u128::from_be_bytes(Md5::digest(&bytes).into()));
        let reply = send(None).await?;
        let digest = format!("{:032x}", digest.await.map_err(|source| Error::JoinError { source })?);
        if reply.has(&digest) {
            return Ok(reply);
        }
        let reply = send(Some(reply)).await?;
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

/// Joins the two values by which stores identify a content. Google's needs the second.
pub(super) fn tag_of(e_tag: Option<String>, version: Option<String>) -> Tag {
    Tag([e_tag, version].map(Option::unwrap_or_default).join("\n"))
}

fn version_of(tag: &Tag) -> UpdateVersion {
    let mut values = tag.0.split('\n').map(|value| (!value.is_empty()).then(|| value.to_owned()));
    UpdateVersion { e_tag: values.next().flatten(), version: values.next().flatten() }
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
