//! Object stores through the `object_store` crate: S3, Google Cloud Storage, Azure, and directories.
//!
//! - `options`: the URL and the environment variables;
//! - `http`, `line`: the time-outs, the rate and the concurrency of requests;
//! - `bucket`: writes over HTTP, and their verification; `checksums`: the checksums that an S3 store may demand;
//! - `directory`, `threads`: a store in a directory, and the threads that access it;
//! - `draft`, `conditional`: its temporary files, and its conditional writes;
//! - `upload`: uploads in one request, in parts, or through a temporary file;
//! - `error`: error messages.

mod bucket;
mod checksums;
mod conditional;
mod directory;
mod draft;
mod error;
mod http;
mod line;
mod options;
mod threads;
mod upload;

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_store::time::WallTime;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::env::{Checkpoint, Listed, ObjectError, Objects, Observed, Tag, Upload};
use bucket::Bucket;
use directory::Directory;
use error::{describe, failed, is_refusal, not_written};
use http::Connector;
use line::Line;
use options::{Builder, Options};
use upload::Broken;

/// An object store.
pub struct StoredObjects {
    backend: Backend,
    prefix: Path,
    address: String,
    broken: Arc<Mutex<Broken>>,
    line: Arc<Line>,
}

enum Backend {
    Bucket(Arc<Bucket>),
    Directory(Directory),
}

impl StoredObjects {
    /// Opens the store at `url`, with options from its query and from `variables`.
    ///
    /// # Errors
    /// A description of the invalid URL or option. Whether the store exists is not checked.
    pub fn open(url: &str, variables: impl IntoIterator<Item = (String, String)>) -> Result<Self, String> {
        let options = Options::read(url, variables)?;
        let check = options.check();
        let opened = |bucket: object_store::Result<Bucket>| {
            bucket.map(|bucket| Backend::Bucket(Arc::new(bucket))).map_err(|e| describe(&e))
        };
        let line = Arc::<Line>::default();
        let backend = match options.builder()?.with_connector(Connector(line.clone())) {
            Builder::Folder(root) => {
                Backend::Directory(Directory::new(root).map_err(|e| format!("cannot start its threads: {e}"))?)
            }
            Builder::S3(builder) => opened(Bucket::s3(builder, check))?,
            Builder::Azure(builder) => opened(builder.build().map(|store| Bucket::new(store, check)))?,
            Builder::Google(builder) => {
                opened(builder.build().map(|store| Bucket::new(store, check).with_generations()))?
            }
        };
        Ok(Self { backend, prefix: options.prefix(), address: options.address(), broken: Arc::default(), line })
    }

    /// Limits all uploads together to this number of bytes per second.
    pub fn limit_rate(&self, rate: u64) {
        self.line.limit_rate(rate);
    }

    /// Validates a URL as far as possible without credentials.
    ///
    /// # Errors
    /// See [`StoredObjects::open`].
    pub fn check(url: &str) -> Result<(), String> {
        Options::read(url, Vec::new())?.builder().map(drop)
    }

    /// Returns a warning if a valid URL is likely to be unusable on this machine.
    pub fn warning(url: &str) -> Option<String> {
        Options::read(url, Vec::new()).ok()?.warning()
    }

    fn store(&self) -> Arc<dyn ObjectStore> {
        match &self.backend {
            Backend::Bucket(bucket) => bucket.store.clone(),
            Backend::Directory(directory) => directory.store.clone(),
        }
    }

    /// Runs `work` on the directory's threads, or directly for other stores.
    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> object_store::Result<T> {
        match &self.backend {
            Backend::Bucket(_) => work.await,
            Backend::Directory(directory) => directory.threads.run(work).await,
        }
    }

    fn path(&self, key: &str) -> Path {
        self.prefix.parts().chain(Path::from(key).parts()).collect()
    }
}

#[async_trait]
impl Objects for StoredObjects {
    fn address(&self) -> String {
        self.address.clone()
    }

    fn compares(&self) -> bool {
        matches!(&self.backend, Backend::Bucket(bucket) if bucket.is_verified())
    }

    fn idle_for(&self) -> Duration {
        self.line.idle_for()
    }

    fn in_flight(&self, key: &str) -> u64 {
        self.line.in_flight(key.rsplit('/').next().unwrap_or(key))
    }

    fn observed(&self) -> Observed {
        match &self.backend {
            Backend::Bucket(bucket) => bucket.observed(),
            Backend::Directory(_) => Observed::default(),
        }
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<bool, ObjectError> {
        let path = self.path(key);
        match &self.backend {
            Backend::Bucket(bucket) => {
                let created = self.line.turn(bytes.len()).await.send(bucket.create(&path, bytes)).await;
                bucket.classify(is_created(created))
            }
            Backend::Directory(directory) => {
                directory.check(key).await?;
                self.line.pace(bytes.len()).await;
                is_created(directory.create(path, bytes).await).map_err(not_written)
            }
        }
    }

    async fn replace(&self, key: &str, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>, ObjectError> {
        match &self.backend {
            Backend::Bucket(bucket) => bucket.classify(bucket.replace(&self.path(key), tag, bytes).await),
            Backend::Directory(directory) => {
                directory.check(key).await?;
                directory.replace(self.path(key), tag.cloned(), bytes).await.map_err(not_written)
            }
        }
    }

    async fn read_tagged(&self, key: &str, bytes_max: u64) -> Result<(Bytes, Tag), ObjectError> {
        if let Backend::Directory(directory) = &self.backend {
            directory.check(key).await?;
        }
        let (store, path) = (self.store(), self.path(key));
        let found = self.run(async move { store.get(&path).await }).await.map_err(failed)?;
        let meta = found.meta.clone();
        if meta.size > bytes_max {
            return Err(ObjectError::Failed(format!("{key} has {} bytes, and can have {bytes_max}", meta.size)));
        }
        let bytes = self.run(found.bytes()).await.map_err(failed)?;
        let tag = match &self.backend {
            Backend::Bucket(bucket) => {
                bucket.note_version(meta.version.as_deref());
                bucket::tag_of(meta.e_tag, meta.version)
            }
            Backend::Directory(_) => conditional::tag_of(&bytes),
        };
        Ok((bytes, tag))
    }

    async fn upload(&self, key: &str, size: u64) -> Result<Box<dyn Upload>, ObjectError> {
        let path = self.path(key);
        match &self.backend {
            Backend::Bucket(bucket) => upload::begin(bucket, &self.line, &self.broken, path, size).await,
            Backend::Directory(directory) => {
                directory.check(key).await?;
                upload::begin_whole(directory, &self.line, path, size).await
            }
        }
    }

    async fn resume(&self, key: &str, size: u64, from: Checkpoint) -> Result<Box<dyn Upload>, ObjectError> {
        match &self.backend {
            Backend::Bucket(bucket) => {
                Ok(upload::resume(bucket, &self.line, &self.broken, self.path(key), size, from))
            }
            Backend::Directory(_) => Err(ObjectError::Discarded("a directory cannot continue an upload".into())),
        }
    }

    async fn size(&self, key: &str) -> Result<u64, ObjectError> {
        let (store, path) = (self.store(), self.path(key));
        let size = async move {
            match store.head(&path).await {
                // The reply to a HEAD request has no body. A GET request is refused with the reason.
                Err(refusal) if is_refusal(&refusal) => {
                    Err(store.get_range(&path, 0..1).await.err().filter(is_refusal).unwrap_or(refusal))
                }
                found => Ok(found?.size),
            }
        };
        self.run(size).await.map_err(failed)
    }

    async fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let wanted = range.end - range.start;
        let path = self.path(key);
        let read = match &self.backend {
            Backend::Bucket(bucket) => bucket.store.get_range(&path, range).await,
            Backend::Directory(directory) => directory.read(path, range).await,
        };
        let read = read.map_err(failed)?;
        if read.len() as u64 == wanted {
            Ok(read)
        } else {
            Err(ObjectError::Failed(format!("the object ended early: received {} of {wanted} bytes", read.len())))
        }
    }

    fn list_after(&self, folder: &str, after: &str) -> BoxStream<'static, Result<Listed, ObjectError>> {
        let (path, depth) = (self.path(folder), self.prefix.parts().count());
        let key = move |path: &Path| path.parts().skip(depth).collect::<Path>().to_string();
        let listed = move |meta: object_store::ObjectMeta| Listed {
            key: key(&meta.location),
            size: meta.size,
            modified: WallTime(meta.last_modified.timestamp_millis().try_into().unwrap_or(0)),
        };
        let found = match after {
            "" => self.store().list(Some(&path)),
            after => self.store().list_with_offset(Some(&path), &self.path(after)),
        };
        let found = match &self.backend {
            Backend::Bucket(_) => found,
            Backend::Directory(directory) => directory.threads.stream(found),
        };
        found.map_ok(listed).map_err(failed).boxed()
    }

    async fn folders(&self) -> Result<Vec<String>, ObjectError> {
        let (store, prefix) = (self.store(), self.prefix.clone());
        let found = self.run(async move { store.list_with_delimiter(Some(&prefix)).await }).await.map_err(failed)?;
        let names = found.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned));
        Ok(names.collect())
    }

    async fn delete(&self, key: &str) -> Result<(), ObjectError> {
        let (store, path) = (self.store(), self.path(key));
        match self.run(async move { store.delete(&path).await }).await.map_err(failed) {
            Err(ObjectError::Missing) | Ok(()) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn delete_leftovers(&self, folder: &str) -> Result<(), ObjectError> {
        match &self.backend {
            Backend::Bucket(_) => Ok(()),
            Backend::Directory(directory) => directory.delete_leftovers(folder).await.map_err(failed),
        }
    }
}

fn is_created(result: object_store::Result<()>) -> object_store::Result<bool> {
    match result {
        Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
        result => result.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;
    use crate::env::PART_BYTES;

    #[tokio::test]
    async fn directory_store_works_only_once_the_directory_and_its_mark_exist() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("tier");
        let store = StoredObjects::open(&format!("file://{}", folder.display()), Vec::new()).unwrap();
        let bytes = Bytes::from(vec![7; PART_BYTES + 5]);
        assert!(
            matches!(store.create("a/b", bytes.clone()).await, Err(ObjectError::Failed(why)) if why.contains("not exist"))
        );
        assert!(store.upload("a/b", 1).await.is_err() && !folder.exists());
        std::fs::create_dir(&folder).unwrap();
        // A mount point is empty while nothing is mounted.
        assert!(store.upload("a/b", 1).await.is_err() && store.create("a/b", "one".into()).await.is_err());
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 0);
        assert_eq!(store.create(cairn_store::archive::key::MARK, "{}".into()).await, Ok(true));
        assert_eq!(store.size("a/b").await, Err(ObjectError::Missing));
        assert_eq!(
            (store.create("a/b", "one".into()).await, store.create("a/b", "two".into()).await),
            (Ok(true), Ok(false))
        );
        assert_eq!(store.read("a/b", 0..3).await.unwrap(), "one");
        assert!(store.read("a/b", 0..4).await.is_err(), "a read past the end fails");
        // A dropped, incomplete upload leaves no object.
        let size = bytes.len() as u64;
        let mut dropped = store.upload("c", size).await.unwrap();
        dropped.part(bytes.slice(..PART_BYTES)).await.unwrap();
        drop(dropped);
        assert_eq!(store.size("c").await, Err(ObjectError::Missing));
        let mut whole = store.upload("c", size).await.unwrap();
        while whole.offset() < size {
            let from = usize::try_from(whole.offset()).unwrap();
            whole.part(bytes.slice(from..bytes.len().min(from + whole.part_bytes()))).await.unwrap();
        }
        whole.finish().await.unwrap();
        assert_eq!(store.read("c", 0..size).await.unwrap(), bytes);
        let mut listed: Vec<Listed> = store.list("a").try_collect().await.unwrap();
        assert_eq!(listed.pop().map(|it| (it.key, it.size)), Some(("a/b".into(), 3)));
        assert_eq!(store.folders().await.unwrap(), ["a"]);
        store.delete("c").await.unwrap();
        store.delete("c").await.unwrap();
        assert_eq!(store.size("c").await, Err(ObjectError::Missing));
    }

    #[test]
    fn part_size_keeps_large_objects_within_the_part_limit() {
        for (size, part) in [(0, 8 << 20), (80_000 << 20, 8 << 20), (1 << 40, 105 << 20)] {
            let bytes = upload::part_bytes(size);
            assert_eq!(bytes, part, "{size}");
            assert!(size.div_ceil(bytes as u64) <= 10_000 && bytes.is_multiple_of(1 << 20));
        }
    }
}
