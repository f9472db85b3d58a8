//! Writes to a store that is reached over HTTP, and checks the replies.
//!
//! Some S3-compatible stores ignore both the signed hash of a request and its checksum header, and others reject that
//! header. Most reply with the MD5 digest of the bytes they received, as the ETag. An upload therefore counts as
//! verified if its ETag matches. Otherwise it is sent again, and if that does not help, callers read uploads back.
//!
//! Ceph's gateway returns an ETag in quotes, but many releases accept it in `If-Match` only without them. The first
//! replacement that succeeds settles the form. That is the one of a history's probe, which then checks that the store
//! refuses an outdated ETag in the same form.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use cairn_node_history::Unfit;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStore, ObjectStoreExt, PutMode, PutResult, Result, UpdateVersion};

use super::checksums::Checksums;
use super::error::{describe, is_about_checksum, is_not_implemented, not_written};
use crate::env::{ObjectError, Observed, Tag};

/// Lengths of the hexadecimal ids with which Cloudflare R2 and Garage reply to writes, although they keep no versions.
const WRITE_ID_DIGITS: [usize; 2] = [32, 64];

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
    /// Whether a reply has shown versioning. `None` if the store returns version ids even without versioning.
    is_versioned: Option<AtomicBool>,
    /// The client that writes to an S3 store. `None` for other stores.
    checksums: Option<Arc<Checksums>>,
    skips_conditions: bool,
    /// Whether `If-Match` has its ETag without quotes. Empty until that is known.
    drops_quotes: OnceLock<bool>,
    /// See [`Observed::unfit`].
    unfit: Mutex<Option<Unfit>>,
}

impl Bucket {
    pub(super) fn new(store: impl ObjectStore + MultipartStore, check: UploadCheck) -> Self {
        let store = Arc::new(store);
        Self::of_parts(store.clone(), store, check)
    }

    /// Opens an S3 store, and adapts to its demands.
    pub(super) fn s3(builder: AmazonS3Builder, check: UploadCheck) -> Result<Self> {
        let conditions = builder.get_config_value(&AmazonS3ConfigKey::ConditionalPut);
        let store = builder.clone().build()?;
        let checksums = Arc::new(Checksums::new(store.clone(), builder));
        Ok(Self {
            checksums: Some(checksums.clone()),
            skips_conditions: conditions.is_some_and(|value| value.trim() == "disabled"),
            drops_quotes: OnceLock::new(),
            ..Self::of_parts(Arc::new(store), checksums, check)
        })
    }

    pub(super) fn of_parts(store: Arc<dyn ObjectStore>, parts: Arc<dyn MultipartStore>, check: UploadCheck) -> Self {
        Self {
            store,
            parts,
            check,
            is_verified: AtomicBool::new(check != UploadCheck::ReadBack),
            is_versioned: Some(false.into()),
            checksums: None,
            skips_conditions: false,
            drops_quotes: false.into(),
            unfit: Mutex::default(),
        }
    }

    /// Declares that version ids in replies do not indicate versioning.
    pub(super) fn with_generations(self) -> Self {
        Self { is_versioned: None, ..self }
    }

    pub(super) fn observed(&self) -> Observed {
        Observed {
            is_versioned: self.is_versioned.as_ref().is_some_and(|it| it.load(Ordering::Relaxed)),
            skips_conditions: self.skips_conditions,
            unfit: self.unfit.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }

    /// Converts the error of a conditional write, and records whether it shows the store to be unfit.
    pub(super) fn classify<T>(&self, written: Result<T>) -> Result<T, ObjectError> {
        let unfit = match &written {
            Err(error) if is_about_checksum(error) => Some(Unfit::RejectsChecksum(describe(error))),
            Err(error) if is_not_implemented(error) && !self.skips_conditions => {
                Some(Unfit::RejectsConditions(describe(error)))
            }
            _ => None,
        };
        self.unfit.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&unfit);
        written.map_err(|error| unfit.map_or_else(|| not_written(error), ObjectError::Unfit))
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
        let version = tag.as_ref().map(version_of);
        let written = match &version {
            Some(version) => self.update(path, version, bytes.clone()).await,
            None => self.send(path, bytes.clone(), PutMode::Create).await,
        };
        let Err(source @ Error::NotImplemented { .. }) = written else { return written };
        // With `conditional_put=disabled`, two concurrent writes may both pass this check.
        if self.e_tag(path).await? != version.map(|version| version.e_tag) {
            return Err(Error::Precondition { path: path.to_string(), source: source.into() });
        }
        self.send(path, bytes, PutMode::Overwrite).await
    }

    /// Replaces a version, with its ETag in the form that the store accepts.
    async fn update(&self, path: &Path, version: &UpdateVersion, bytes: Bytes) -> Result<PutResult> {
        let send = async |drops_quotes: bool| {
            let e_tag = version.e_tag.as_deref().map(|tag| if drops_quotes { tag.trim_matches('"') } else { tag });
            let version = UpdateVersion { e_tag: e_tag.map(str::to_owned), version: version.version.clone() };
            let reply = self.send(path, bytes.clone(), PutMode::Update(version)).await?;
            self.drops_quotes.get_or_init(|| drops_quotes);
            Ok(reply)
        };
        let known = self.drops_quotes.get().copied();
        let sent = send(known.unwrap_or(false)).await;
        // A store might ignore a malformed condition, so the other form is only for one that has refused a right ETag.
        let is_wrongly_refused = known.is_none()
            && matches!(sent, Err(Error::Precondition { .. }))
            && self.e_tag(path).await?.as_ref() == Some(&version.e_tag);
        if is_wrongly_refused { send(true).await } else { sent }
    }

    /// Returns an object's ETag, which it may lack, or `None` if there is no such object.
    async fn e_tag(&self, path: &Path) -> Result<Option<Option<String>>> {
        match self.store.head(path).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found?.e_tag)),
        }
    }

    async fn send(&self, path: &Path, bytes: Bytes, mode: PutMode) -> Result<PutResult> {
        let reply = match &self.checksums {
            Some(checksums) => checksums.put(path, bytes.into(), mode).await?,
            None => self.store.put_opts(path, bytes.into(), mode.into()).await?,
        };
        // A versioned store with ids of that form also has them in its replies to reads.
        let is_write_id =
            |id: &str| WRITE_ID_DIGITS.contains(&id.len()) && id.bytes().all(|it| it.is_ascii_hexdigit());
        self.note_version(reply.version.as_deref().filter(|id| !is_write_id(id)));
        Ok(reply)
    }

    /// Writes an object in one request.
    pub(super) async fn put(&self, path: &Path, bytes: Bytes, mode: PutMode) -> Result<()> {
        let send = |damaged: Option<PutResult>| {
            let mode = if damaged.is_some() { PutMode::Overwrite } else { mode.clone() };
            self.send(path, bytes.clone(), mode)
        };
        self.verified(&bytes, send).await.map(drop)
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

    /// Records the version id of a reply.
    pub(super) fn note_version(&self, id: Option<&str>) {
        // While versioning is suspended, S3 gives new objects the version id `null`.
        if id.is_some_and(|id| !id.is_empty() && id != "null")
            && self.is_versioned.as_ref().is_some_and(|was| !was.swap(true, Ordering::Relaxed))
        {
            tracing::warn!(
                "the bucket of global storage is versioned: deleted objects use space until a lifecycle rule expires noncurrent versions"
            );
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
