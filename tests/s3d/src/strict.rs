//! A wrapper that adds the S3 guarantees that `s3s-fs` 0.14.1 lacks:
//!
//! - a body with a wrong checksum is rejected *before* it becomes visible, and the checksums of parts are verified;
//! - only one of two concurrent creations of a key succeeds, and writing requires an existing bucket;
//! - a read during a write returns the bytes and the ETag of the same object;
//! - an unknown upload yields `NoSuchUpload`, and an upload survives a failed attempt to complete it;
//! - an uploaded object does not inherit the checksums of the object that it replaces;
//! - long key components are stored under aliases, and a key that is still too long is rejected before it becomes
//!   visible;
//! - a listing does not fail because of a concurrent deletion.
//!
//! Writes are checked after the whole body has been read, so that the client gets an error reply instead of a broken
//! pipe.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::{FutureExt, TryFutureExt};
use s3s::dto::{
    AbortMultipartUploadInput, AbortMultipartUploadOutput, Checksum, CommonPrefix, CompleteMultipartUploadInput,
    CompleteMultipartUploadOutput, CopyObjectInput, CopyObjectOutput, CopySource, CreateBucketInput,
    CreateBucketOutput, CreateMultipartUploadInput, CreateMultipartUploadOutput, DeleteBucketInput,
    DeleteBucketOutput, DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput,
    GetBucketLocationInput, GetBucketLocationOutput, GetObjectInput, GetObjectOutput, HeadBucketInput,
    HeadBucketOutput, HeadObjectInput, HeadObjectOutput, ListBucketsInput, ListBucketsOutput, ListObjectsInput,
    ListObjectsOutput, ListObjectsV2Input, ListObjectsV2Output, ListPartsInput, ListPartsOutput, Object,
    PutObjectInput, PutObjectOutput, UploadPartCopyInput, UploadPartCopyOutput, UploadPartInput, UploadPartOutput,
};
use s3s::{S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use s3s_fs::FileSystem;

use crate::aliases::Aliases;
use crate::checked::{Gate, Outcome, checked, flipped};
use crate::faults::Fault;

/// Number of key locks. Two keys may share a lock, which only makes them wait for each other.
const LOCKS: usize = 64;

/// Attempts per listing. A listing fails if an object is deleted while it runs.
const LIST_ATTEMPTS: usize = 20;

/// Default for a listing's `max-keys`.
const DEFAULT_MAX_KEYS: i32 = 1000;

/// Name of the alias file in the root directory.
const ALIASES: &str = ".aliases";

/// Placeholder key for all multipart uploads. `s3s-fs` uses the key only in a file name, which would exceed the
/// length limit sooner than its other file names.
const UPLOAD: &str = "upload";

/// Longest file name, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// Suffix of the sidecar file with an object's ETag and checksums.
const INFO: &str = ".internal.json";

/// Suffix of the sidecar file with an object's content type and other attributes.
const ATTRIBUTES: &str = ".metadata.json";

/// S3's minimum size for every part except the last, in bytes.
const PART_BYTES_MIN: i64 = 5 << 20;

/// An object store backed by a directory.
pub(crate) struct Strict {
    files: FileSystem,
    root: PathBuf,
    aliases: Aliases,
    locks: Vec<Arc<tokio::sync::Mutex<()>>>,
    /// Ids of the uploads that met the fault `late_part`.
    replaced: Mutex<BTreeSet<String>>,
}

/// Implements `S3` for `Strict`. The listed methods are forwarded unchanged to `s3s-fs`.
macro_rules! store {
    ($($name:ident $input:ident $output:ident;)*) => {
        #[async_trait::async_trait]
        impl S3 for Strict {
            $(async fn $name(&self, req: S3Request<$input>) -> S3Result<S3Response<$output>> {
                self.files.$name(req).await
            })*

            async fn put_object(&self, req: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
                self.put(req).await
            }

            async fn get_object(&self, mut req: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
                req.input.key = self.aliases.short(&req.input.key)?;
                let _held = self.lock(&req.input.bucket, &req.input.key).lock_owned().await;
                self.files.get_object(req).await
            }

            async fn head_object(
                &self,
                mut req: S3Request<HeadObjectInput>,
            ) -> S3Result<S3Response<HeadObjectOutput>> {
                req.input.key = self.aliases.short(&req.input.key)?;
                let _held = self.lock(&req.input.bucket, &req.input.key).lock_owned().await;
                self.files.head_object(req).await
            }

            async fn copy_object(
                &self,
                mut req: S3Request<CopyObjectInput>,
            ) -> S3Result<S3Response<CopyObjectOutput>> {
                self.source(&mut req.input.copy_source)?;
                (req.input.key, _) = self.place(&req.input.bucket, &req.input.key)?;
                self.files.copy_object(req).await
            }

            async fn delete_object(
                &self,
                mut req: S3Request<DeleteObjectInput>,
            ) -> S3Result<S3Response<DeleteObjectOutput>> {
                req.input.key = self.aliases.short(&req.input.key)?;
                self.files.delete_object(req).await
            }

            async fn delete_objects(
                &self,
                req: S3Request<DeleteObjectsInput>,
            ) -> S3Result<S3Response<DeleteObjectsOutput>> {
                self.delete(req).await
            }

            async fn list_objects(
                &self,
                req: S3Request<ListObjectsInput>,
            ) -> S3Result<S3Response<ListObjectsOutput>> {
                self.list_v1(req).await
            }

            async fn list_objects_v2(
                &self,
                req: S3Request<ListObjectsV2Input>,
            ) -> S3Result<S3Response<ListObjectsV2Output>> {
                self.list(req).await
            }

            async fn create_multipart_upload(
                &self,
                req: S3Request<CreateMultipartUploadInput>,
            ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
                self.create(req).await
            }

            async fn upload_part(&self, req: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
                self.put_part(req).await
            }

            async fn complete_multipart_upload(
                &self,
                req: S3Request<CompleteMultipartUploadInput>,
            ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
                self.complete(req).await
            }

            async fn abort_multipart_upload(
                &self,
                mut req: S3Request<AbortMultipartUploadInput>,
            ) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
                UPLOAD.clone_into(&mut req.input.key);
                self.files.abort_multipart_upload(req).await.map_err(no_upload)
            }

            async fn upload_part_copy(
                &self,
                mut req: S3Request<UploadPartCopyInput>,
            ) -> S3Result<S3Response<UploadPartCopyOutput>> {
                self.source(&mut req.input.copy_source)?;
                self.files.upload_part_copy(req).await.map_err(no_upload)
            }
        }
    };
}

store! {
    create_bucket CreateBucketInput CreateBucketOutput;
    delete_bucket DeleteBucketInput DeleteBucketOutput;
    get_bucket_location GetBucketLocationInput GetBucketLocationOutput;
    head_bucket HeadBucketInput HeadBucketOutput;
    list_buckets ListBucketsInput ListBucketsOutput;
    list_parts ListPartsInput ListPartsOutput;
}

impl Strict {
    /// Wraps `files`, whose directory is the absolute path `root`.
    pub(crate) fn new(files: FileSystem, root: PathBuf) -> io::Result<Self> {
        let aliases = Aliases::open(&root.join(ALIASES))?;
        let locks = std::iter::repeat_with(Arc::default).take(LOCKS).collect();
        Ok(Self { files, root, aliases, locks, replaced: Mutex::default() })
    }

    async fn put(&self, mut req: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
        let input = &mut req.input;
        let wanted = Checksum {
            checksum_crc32: input.checksum_crc32.clone(),
            checksum_crc32c: input.checksum_crc32c.clone(),
            checksum_crc64nvme: input.checksum_crc64nvme.clone(),
            checksum_sha1: input.checksum_sha1.clone(),
            checksum_sha256: input.checksum_sha256.clone(),
            ..Checksum::default()
        };
        // Remove the condition, or `s3s-fs` would check it before reading the body and without the lock.
        let is_create = input.if_none_match.take_if(|condition| condition.is_any()).is_some();
        let (key, object) = self.place(&input.bucket, &input.key)?;
        input.key = key;
        let gate = Gate {
            bucket: self.root.join(&input.bucket),
            object,
            is_create,
            lock: self.lock(&input.bucket, &input.key),
        };
        let outcome = Outcome::default();
        input.body = input.body.take().map(|body| checked(body, wanted, Some(gate), &outcome));
        if req.extensions.get::<Fault>().is_some_and(|fault| fault.flip) {
            input.body = input.body.take().map(flipped);
        }
        input.if_match.take_if(|_| req.extensions.get::<Fault>().is_some_and(|fault| fault.unconditional));
        let done = self.files.put_object(req).await;
        outcome.or(done)
    }

    async fn put_part(&self, mut req: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
        let input = &mut req.input;
        let wanted = Checksum {
            checksum_crc32: input.checksum_crc32.clone(),
            checksum_crc32c: input.checksum_crc32c.clone(),
            checksum_crc64nvme: input.checksum_crc64nvme.clone(),
            checksum_sha1: input.checksum_sha1.clone(),
            checksum_sha256: input.checksum_sha256.clone(),
            ..Checksum::default()
        };
        let outcome = Outcome::default();
        input.body = input.body.take().map(|body| checked(body, wanted.clone(), None, &outcome));
        let fault = req.extensions.get::<Fault>().cloned().unwrap_or_default();
        if fault.flip {
            input.body = input.body.take().map(flipped);
        }
        if fault.late_part {
            self.replaced.lock().unwrap_or_else(PoisonError::into_inner).insert(input.upload_id.clone());
        }
        let done = self.files.upload_part(req).await.map_err(no_upload);
        let mut response = outcome.or(done)?;
        response.output.checksum_crc32 = wanted.checksum_crc32;
        response.output.checksum_crc32c = wanted.checksum_crc32c;
        response.output.checksum_crc64nvme = wanted.checksum_crc64nvme;
        response.output.checksum_sha1 = wanted.checksum_sha1;
        response.output.checksum_sha256 = wanted.checksum_sha256;
        Ok(response)
    }

    async fn create(
        &self,
        mut req: S3Request<CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
        self.place(&req.input.bucket, &req.input.key)?;
        let key = std::mem::replace(&mut req.input.key, UPLOAD.to_owned());
        let created = self.files.create_multipart_upload(req).await?;
        Ok(created.map_output(|output| CreateMultipartUploadOutput { key: Some(key), ..output }))
    }

    /// Completes an upload. The parts are validated here, because `s3s-fs` discards the upload before it validates
    /// them.
    async fn complete(
        &self,
        mut req: S3Request<CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
        if self.replaced.lock().unwrap_or_else(PoisonError::into_inner).contains(&req.input.upload_id) {
            return Err(s3_error!(InvalidPart));
        }
        let (short, object) = self.place(&req.input.bucket, &req.input.key)?;
        let key = std::mem::replace(&mut req.input.key, short);
        let input = &req.input;
        let sidecar = |key: &str, what: &str| self.root.join(sidecar(&input.bucket, key, what));
        let info = sidecar(&input.key, INFO);
        let attributes = sidecar(UPLOAD, &format!(".upload-{}{ATTRIBUTES}", input.upload_id));
        let attributes_then = sidecar(&input.key, ATTRIBUTES);
        let _held = self.lock(&input.bucket, &input.key).lock_owned().await;
        let list = ListPartsInput {
            bucket: input.bucket.clone(),
            key: input.key.clone(),
            upload_id: input.upload_id.clone(),
            ..ListPartsInput::default()
        };
        let there = self.files.list_parts(req.clone().map_input(|_| list)).await?.output.parts.unwrap_or_default();
        let asked = input.multipart_upload.as_ref().and_then(|upload| upload.parts.as_deref()).unwrap_or_default();
        for (index, part) in asked.iter().enumerate() {
            let Some(found) = there.iter().find(|found| found.part_number == part.part_number) else {
                // No parts at all means that the upload does not exist, which is reported below.
                if there.is_empty() {
                    break;
                }
                return Err(s3_error!(InvalidPart));
            };
            if found.part_number != i32::try_from(index + 1).ok() {
                return Err(s3_error!(InvalidPartOrder, "parts must be numbered consecutively from 1"));
            }
            if index + 1 < asked.len() && found.size.unwrap_or_default() < PART_BYTES_MIN {
                return Err(s3_error!(EntityTooSmall));
            }
        }
        let is_condition = input.if_none_match.is_some() || input.if_match.is_some();
        let is_checked_later = is_condition && object.is_file();
        if !there.is_empty() && !is_checked_later {
            // Otherwise the sidecar would keep the checksums of the previous object.
            let _ = tokio::fs::remove_file(info).await;
        }
        let mut response = self.files.complete_multipart_upload(req).await.map_err(no_upload)?;
        let _ = tokio::fs::rename(attributes, attributes_then).await;
        response.output.future = response.output.future.map(|done| {
            let done = done.map_ok(|output| CompleteMultipartUploadOutput { key: Some(key), ..output });
            done.boxed()
        });
        Ok(response)
    }

    async fn delete(&self, mut req: S3Request<DeleteObjectsInput>) -> S3Result<S3Response<DeleteObjectsOutput>> {
        let mut keys = Vec::new();
        for object in &mut req.input.delete.objects {
            let short = self.aliases.short(&object.key)?;
            keys.push(std::mem::replace(&mut object.key, short));
        }
        let mut response = self.files.delete_objects(req).await?;
        for (deleted, key) in response.output.deleted.iter_mut().flatten().zip(keys) {
            deleted.key = Some(key);
        }
        Ok(response)
    }

    async fn list_v1(&self, req: S3Request<ListObjectsInput>) -> S3Result<S3Response<ListObjectsOutput>> {
        let marker = req.input.marker.clone();
        let response = self.list(req.map_input(Into::into)).await?;
        Ok(response.map_output(|output| ListObjectsOutput {
            name: output.name,
            prefix: output.prefix,
            marker,
            max_keys: output.max_keys,
            is_truncated: output.is_truncated,
            contents: output.contents,
            common_prefixes: output.common_prefixes,
            delimiter: output.delimiter,
            next_marker: output.next_continuation_token,
            encoding_type: output.encoding_type,
            ..ListObjectsOutput::default()
        }))
    }

    /// Lists objects. Filtering and paging are done here and not in `s3s-fs`, because aliases sort differently from
    /// keys.
    async fn list(&self, req: S3Request<ListObjectsV2Input>) -> S3Result<S3Response<ListObjectsV2Output>> {
        let input = req.input.clone();
        let prefix = input.prefix.as_deref().unwrap_or_default();
        let delimiter = input.delimiter.as_deref().filter(|end| !end.is_empty());
        let mut names = BTreeMap::new();
        for mut object in self.objects(req, input.bucket.clone(), prefix).await? {
            let key = self.aliases.long(object.key.as_deref().unwrap_or_default());
            let Some(rest) = key.strip_prefix(prefix) else { continue };
            let folder = delimiter.and_then(|end| Some(format!("{prefix}{}{end}", rest.split_once(end)?.0)));
            if let Some(folder) = folder {
                names.insert(folder, None);
            } else {
                object.key = Some(key.clone());
                names.insert(key, Some(object));
            }
        }
        let after = input.start_after.as_deref().max(input.continuation_token.as_deref()).unwrap_or_default();
        names.retain(|name, _| name.as_str() > after);
        let max_keys = input.max_keys.unwrap_or(DEFAULT_MAX_KEYS);
        let most = usize::try_from(max_keys).unwrap_or_default();
        let is_truncated = most > 0 && names.len() > most;
        let (mut contents, mut common_prefixes, mut last) = (Vec::new(), Vec::new(), None);
        for (name, object) in names.into_iter().take(most) {
            last = Some(name.clone());
            match object {
                Some(object) => contents.push(object),
                None => common_prefixes.push(CommonPrefix { prefix: Some(name) }),
            }
        }
        Ok(S3Response::new(ListObjectsV2Output {
            name: Some(input.bucket),
            prefix: input.prefix,
            max_keys: Some(max_keys),
            key_count: i32::try_from(contents.len() + common_prefixes.len()).ok(),
            continuation_token: input.continuation_token,
            is_truncated: Some(is_truncated),
            next_continuation_token: last.filter(|_| is_truncated),
            contents: Some(contents),
            common_prefixes: Some(common_prefixes),
            delimiter: input.delimiter,
            encoding_type: input.encoding_type,
            start_after: input.start_after,
            ..ListObjectsV2Output::default()
        }))
    }

    /// Returns all objects in the directory that `prefix` names, with their stored keys.
    async fn objects<T>(&self, req: S3Request<T>, bucket: String, prefix: &str) -> S3Result<Vec<Object>> {
        let folder = prefix.rsplit_once('/').map(|(folder, _)| self.aliases.short(folder)).transpose()?;
        let all = ListObjectsV2Input {
            bucket,
            prefix: folder.map(|folder| folder + "/"),
            max_keys: Some(i32::MAX),
            ..ListObjectsV2Input::default()
        };
        let req = req.map_input(|_| all);
        for _ in 1..LIST_ATTEMPTS {
            match self.files.list_objects_v2(req.clone()).await {
                Err(error) if *error.code() == S3ErrorCode::InternalError => {}
                done => return Ok(done?.output.contents.unwrap_or_default()),
            }
        }
        Ok(self.files.list_objects_v2(req).await?.output.contents.unwrap_or_default())
    }

    /// Returns the stored key and the path of an object. Rejects keys that `s3s-fs` would confuse with other keys.
    fn place(&self, bucket: &str, key: &str) -> S3Result<(String, PathBuf)> {
        let is_plain = Path::new(key).components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || key.contains("//") || key.contains("/./") || key.ends_with("/.") {
            return Err(s3_error!(NotImplemented, "the key is not a plain path"));
        }
        if sidecar(bucket, &self.aliases.short(key)?, INFO).len() > NAME_BYTES_MAX {
            return Err(s3_error!(KeyTooLongError));
        }
        let short = self.aliases.keep(key)?;
        let object = self.root.join(bucket).join(&short);
        Ok((short, object))
    }

    /// Replaces the source key of a copy request with its stored key.
    fn source(&self, source: &mut CopySource) -> S3Result<()> {
        if let CopySource::Bucket { key, .. } = source {
            *key = self.aliases.short(key)?.into();
        }
        Ok(())
    }

    fn lock(&self, bucket: &str, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut hasher = DefaultHasher::new();
        (bucket, key).hash(&mut hasher);
        let index = usize::try_from(hasher.finish() % LOCKS as u64).unwrap_or_default();
        self.locks.get(index).map(Arc::clone).unwrap_or_default()
    }
}

/// Returns the name of an object's sidecar file in `s3s-fs`.
fn sidecar(bucket: &str, key: &str, what: &str) -> String {
    let encode = |name: &str| base64_simd::URL_SAFE_NO_PAD.encode_to_string(name);
    format!(".bucket-{}.object-{}{what}", encode(bucket), encode(key))
}

/// Maps `AccessDenied`, which `s3s-fs` returns for an unknown upload, to `NoSuchUpload`.
fn no_upload(error: S3Error) -> S3Error {
    if *error.code() == S3ErrorCode::AccessDenied { s3_error!(NoSuchUpload) } else { error }
}
