//! Object stores through the `object_store` crate: S3, Google Cloud Storage, Azure, and directories.

mod threads;
mod upload;

use std::error::Error;
use std::fmt::Display;
use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientOptions, ObjectStore, ObjectStoreExt, ObjectStoreScheme, PutMode, PutOptions, PutPayload,
    RetryConfig,
};
use rustix::fs::{Advice, fadvise};
use url::Url;

use crate::env::{Listed, ObjectError, Objects, Upload};
use threads::Threads;
use upload::Broken;

/// Time-out for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Time-out of one request, including the transfer of a part.
const REQUEST_MAX: Duration = Duration::from_secs(60);
/// Maximum total time for the retries of a request.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Delay before the first retry.
const RETRY_FIRST: Duration = Duration::from_millis(500);
/// Maximum number of retries.
const RETRIES: usize = 4;
/// Maximum length of an error message, in characters. Some stores reply with whole pages.
const ERROR_CHARS_MAX: usize = 300;

/// Words that mark a URL option as secret. Secrets are rejected because URLs are displayed and stored in widely
/// readable files.
const SECRETS: [&str; 6] = ["secret", "token", "password", "credential", "key", "sas"];
/// An option that matches `SECRETS` but is not secret.
const NO_SECRET: &str = "bucket_key";
/// Prefixes of the environment variables that hold credentials and other options.
const VARIABLES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

/// An object store.
pub struct StoredObjects {
    store: Arc<dyn ObjectStore>,
    /// The multipart interface. `None` for a directory.
    parts: Option<Arc<dyn MultipartStore>>,
    prefix: Path,
    address: String,
    /// Whether the store verifies the checksum that is sent with each request.
    compares: bool,
    /// Root of a directory store, which the operator must create. `None` for other stores.
    folder: Option<PathBuf>,
    broken: Arc<Mutex<Broken>>,
    /// Threads for the calls to a directory store. `None` for other stores.
    threads: Option<Arc<Threads>>,
}

impl StoredObjects {
    /// Opens the store at `url`, with options from its query and from `variables`.
    ///
    /// # Errors
    /// A description of the invalid URL or option. Whether the store exists is not checked.
    pub fn open(url: &str, variables: impl IntoIterator<Item = (String, String)>) -> Result<Self, String> {
        let options = Options::read(url, variables)?;
        let (address, prefix, broken) = (options.address.clone(), options.prefix.clone(), Arc::default());
        let built = |e: object_store::Error| short(&in_full(&e));
        let (store, parts): (Arc<dyn ObjectStore>, Arc<dyn MultipartStore>) = match options.builder()? {
            Builder::Folder(folder) => {
                let store = Arc::new(LocalFileSystem::new().with_fsync(true));
                let folder = Some(folder);
                let threads = Threads::new().map_err(|e| format!("cannot start its threads: {e}"))?;
                let threads = Some(Arc::new(threads));
                return Ok(Self { store, parts: None, prefix, address, compares: false, folder, broken, threads });
            }
            Builder::S3(builder) => {
                let store = Arc::new(builder.build().map_err(built)?);
                (store.clone(), store)
            }
            Builder::Google(builder) => {
                let store = Arc::new(builder.build().map_err(built)?);
                (store.clone(), store)
            }
            Builder::Azure(builder) => {
                let store = Arc::new(builder.build().map_err(built)?);
                (store.clone(), store)
            }
        };
        // A signed S3 request includes a checksum of its body. No checksum is sent to other stores.
        let signed = !options.says("unsigned_payload") && !options.says("skip_signature");
        let compares = matches!(options.scheme, ObjectStoreScheme::AmazonS3) && signed;
        let (parts, folder, threads) = (Some(parts), None, None);
        Ok(Self { store, parts, prefix, address, compares, folder, broken, threads })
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
        let options = Options::read(url, Vec::new()).ok()?;
        let plain = |(key, value): &(String, String)| key.ends_with("endpoint") && value.starts_with("http:");
        match options.builder().ok()? {
            Builder::Folder(folder) if !folder.is_dir() => Some(format!(
                "the directory {} does not exist: create it, or mount its file system",
                folder.display()
            )),
            Builder::S3(_) if options.query.iter().any(plain) && !options.says(ALLOW_HTTP) => {
                Some(format!("an endpoint without TLS requires {ALLOW_HTTP}=true in the URL"))
            }
            _ => None,
        }
    }

    /// Checks that the directory exists, so that nothing is written in place of an unmounted file system.
    async fn check_folder(&self) -> Result<(), ObjectError> {
        let Some(folder) = self.folder.clone() else { return Ok(()) };
        let there = folder.clone();
        match self.run(async move { Ok(tokio::fs::metadata(there).await.is_ok_and(|found| found.is_dir())) }).await {
            Ok(true) => Ok(()),
            _ => Err(ObjectError::Failed(format!("the directory {} does not exist", folder.display()))),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> object_store::Result<T> {
        upload::run(self.threads.as_ref(), work).await
    }

    fn path(&self, key: &str) -> Path {
        self.prefix.parts().chain(Path::from(key).parts()).collect()
    }
}

/// Store options from a URL and the environment.
struct Options {
    scheme: ObjectStoreScheme,
    /// The URL without its query.
    url: Url,
    /// The full URL, for display.
    address: String,
    prefix: Path,
    known: Vec<(String, String)>,
    query: Vec<(String, String)>,
}

/// A configured store that has not been opened yet.
enum Builder {
    Folder(PathBuf),
    S3(AmazonS3Builder),
    Google(GoogleCloudStorageBuilder),
    Azure(MicrosoftAzureBuilder),
}

impl Options {
    fn read(url: &str, variables: impl IntoIterator<Item = (String, String)>) -> Result<Self, String> {
        let mut url = Url::parse(url).map_err(|e| format!("not a URL: {e}"))?;
        // In an Azure URL, the part before `@` is not a credential.
        let account = matches!(url.scheme(), "az" | "abfs" | "abfss");
        if url.password().is_some() || (!url.username().is_empty() && !account) {
            return Err(
                "credentials are not allowed in a URL: set them as environment variables of the daemon".into()
            );
        }
        let query: Vec<(String, String)> = url.query_pairs().into_owned().collect();
        if let Some((key, _)) = query.iter().find(|(key, _)| is_secret(key)) {
            return Err(format!("{key} is not allowed in a URL: set it as an environment variable of the daemon"));
        }
        let named =
            |value: &str| Url::parse(value).is_ok_and(|url| url.password().is_some() || !url.username().is_empty());
        // A proxy may be given without its scheme.
        let named = |value: &str| named(value) || named(&format!("http://{value}"));
        if let Some((key, _)) = query.iter().find(|(_, value)| named(value)) {
            return Err(format!(
                "credentials are not allowed in a URL: set {key} as an environment variable of the daemon"
            ));
        }
        let address = url.to_string();
        url.set_query(None);
        let forms = "write file:///DIR, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
        let (scheme, prefix) = ObjectStoreScheme::parse(&url).map_err(|_| forms.to_owned())?;
        let known = variables.into_iter().filter(|(key, _)| VARIABLES.iter().any(|known| key.starts_with(known)));
        let known = known.map(|(key, value)| (key.to_lowercase(), value)).collect();
        Ok(Self { scheme, url, address, prefix, known, query })
    }

    fn builder(&self) -> Result<Builder, String> {
        match self.scheme {
            ObjectStoreScheme::Local if !self.query.is_empty() => Err("a file:// URL takes no options".into()),
            ObjectStoreScheme::Local => {
                self.url.to_file_path().map(Builder::Folder).map_err(|()| "not a local directory".into())
            }
            ObjectStoreScheme::AmazonS3 => {
                let store = AmazonS3Builder::new().with_url(self.url.as_str());
                let store = store.with_client_options(client(self)).with_retry(retry());
                self.apply(store, AmazonS3Builder::with_config).map(Builder::S3)
            }
            ObjectStoreScheme::GoogleCloudStorage => {
                let store = GoogleCloudStorageBuilder::new().with_url(self.url.as_str());
                let store = store.with_client_options(client(self)).with_retry(retry());
                self.apply(store, GoogleCloudStorageBuilder::with_config).map(Builder::Google)
            }
            ObjectStoreScheme::MicrosoftAzure => {
                let store = MicrosoftAzureBuilder::new().with_url(self.url.as_str());
                let store = store.with_client_options(client(self)).with_retry(retry());
                self.apply(store, MicrosoftAzureBuilder::with_config).map(Builder::Azure)
            }
            _ => Err(format!("{}:// is not a supported store", self.url.scheme())),
        }
    }

    /// Applies the variables, then the URL's options, which override them. Unknown variables are ignored because they
    /// may belong to other software.
    fn apply<B, K: std::str::FromStr>(&self, builder: B, with: impl Fn(B, K, String) -> B) -> Result<B, String> {
        let mut builder = builder;
        for (key, value) in &self.known {
            if let Ok(key) = key.parse() {
                builder = with(builder, key, value.clone());
            }
        }
        for (key, value) in &self.query {
            if key == ALLOW_HTTP {
                continue;
            }
            let key = key.parse().map_err(|_| format!("the store has no option {key}"))?;
            builder = with(builder, key, value.clone());
        }
        Ok(builder)
    }

    fn says(&self, key: &str) -> bool {
        let all = self.known.iter().chain(&self.query);
        // The same spellings that `object_store` accepts.
        let yes = |value: &str| ["1", "true", "on", "yes", "y"].contains(&value.to_lowercase().as_str());
        all.rev().find(|(known, _)| known.ends_with(key)).is_some_and(|(_, value)| yes(value))
    }
}

fn is_secret(key: &str) -> bool {
    let key = key.to_lowercase();
    SECRETS.iter().any(|secret| key.contains(secret)) && !key.contains(NO_SECRET)
}

/// Option of all stores that allows an `http://` endpoint.
const ALLOW_HTTP: &str = "allow_http";

fn client(options: &Options) -> ClientOptions {
    // Fails if a provider is already installed, and any provider will do.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let options = ClientOptions::new().with_allow_http(options.says(ALLOW_HTTP));
    options.with_connect_timeout(CONNECT_MAX).with_timeout(REQUEST_MAX).with_http1_only()
}

fn retry() -> RetryConfig {
    // Delays of roughly 0.5, 1, 2 and 4 s, which cover a restart of the store.
    let backoff = BackoffConfig { init_backoff: RETRY_FIRST, max_backoff: RETRY_MAX / 2, base: 2.0 };
    RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_MAX, backoff }
}

fn failed(error: object_store::Error) -> ObjectError {
    match &error {
        object_store::Error::NotFound { .. } => ObjectError::Missing,
        object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => {
            ObjectError::Denied(short(&error))
        }
        _ => ObjectError::Failed(short(&error)),
    }
}

/// Converts the error of a write, where "not found" means that the bucket or directory is missing.
fn not_written(error: object_store::Error) -> ObjectError {
    match failed(error) {
        ObjectError::Missing => ObjectError::Failed("the bucket or directory does not exist".into()),
        error => error,
    }
}

/// Formats an error with its causes, because some top-level messages say only that something failed.
fn in_full(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let why = error.to_string();
        if !text.contains(&why) {
            text = format!("{text}: {why}");
        }
        cause = error.source();
    }
    text
}

/// Formats an error on one line and shortens it to about `ERROR_CHARS_MAX` characters.
fn short(error: &dyn Display) -> String {
    let text = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let chars: Vec<char> = text.chars().collect();
    if chars.len() <= ERROR_CHARS_MAX {
        return text;
    }
    // Keep both ends: the request comes first, and the cause last.
    let (first, rest) = chars.split_at(ERROR_CHARS_MAX / 4);
    let last = rest.split_at(rest.len() - rest.len().min(ERROR_CHARS_MAX * 3 / 4)).1;
    format!("{}… …{}", first.iter().collect::<String>(), last.iter().collect::<String>())
}

#[async_trait]
impl Objects for StoredObjects {
    fn address(&self) -> String {
        self.address.clone()
    }

    fn compares(&self) -> bool {
        self.compares
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<bool, ObjectError> {
        self.check_folder().await?;
        let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
        let (store, path) = (self.store.clone(), self.path(key));
        match self.run(async move { store.put_opts(&path, PutPayload::from_bytes(bytes), options).await }).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(not_written(error)),
        }
    }

    async fn upload(&self, key: &str, size: u64) -> Result<Box<dyn Upload>, ObjectError> {
        self.check_folder().await?;
        let path = self.path(key);
        match (&self.parts, &self.threads) {
            (Some(parts), _) => upload::begin(&self.store, parts, &self.broken, path, size).await,
            (None, threads) => upload::begin_whole(&self.store, threads.clone(), path, size).await,
        }
    }

    async fn size(&self, key: &str) -> Result<u64, ObjectError> {
        let (store, path) = (self.store.clone(), self.path(key));
        Ok(self.run(async move { store.head(&path).await }).await.map_err(failed)?.size)
    }

    async fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let wanted = range.end - range.start;
        let (store, path) = (self.store.clone(), self.path(key));
        // Drop the page cache, so that reading back an upload verifies the data on disk.
        let file = self.folder.as_ref().filter(|_| range.start == 0).map(|folder| folder.join(key));
        let read = async move {
            if let Some(file) = file.and_then(|file| File::open(file).ok()) {
                let _ = fadvise(&file, 0, None, Advice::DontNeed);
            }
            store.get_range(&path, range).await
        };
        let read = self.run(read).await.map_err(failed)?;
        if read.len() as u64 == wanted {
            Ok(read)
        } else {
            Err(ObjectError::Failed(format!("the object ended early: received {} of {wanted} bytes", read.len())))
        }
    }

    fn list(&self, folder: &str) -> BoxStream<'static, Result<Listed, ObjectError>> {
        let (path, depth) = (self.path(folder), self.prefix.parts().count());
        let key = move |path: &Path| path.parts().skip(depth).collect::<Path>().to_string();
        let listed = move |meta: object_store::ObjectMeta| Listed { key: key(&meta.location), size: meta.size };
        let found = self.store.list(Some(&path));
        let found = match &self.threads {
            Some(threads) => threads.stream(found),
            None => found,
        };
        found.map_ok(listed).map_err(failed).boxed()
    }

    async fn folders(&self) -> Result<Vec<String>, ObjectError> {
        let (store, prefix) = (self.store.clone(), self.prefix.clone());
        let found = self.run(async move { store.list_with_delimiter(Some(&prefix)).await }).await.map_err(failed)?;
        let names = found.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned));
        Ok(names.collect())
    }

    async fn delete(&self, key: &str) -> Result<(), ObjectError> {
        let (store, path) = (self.store.clone(), self.path(key));
        match self.run(async move { store.delete(&path).await }).await.map_err(failed) {
            Err(ObjectError::Missing) | Ok(()) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;
    use crate::env::PART_BYTES;

    fn refused(url: &str) -> String {
        StoredObjects::open(url, Vec::new()).map(drop).unwrap_err()
    }

    #[test]
    fn invalid_urls_are_refused_with_a_reason() {
        assert!(refused("tier").contains("not a URL"));
        assert!(refused("ftp://host/x").contains("s3://BUCKET"));
        assert!(refused("memory:///x").contains("not a supported store"));
        assert!(refused("file:///x?fsync=no").contains("no options"));
        assert!(refused("s3://key:secret@bucket/x").contains("variables of the daemon"));
        assert!(refused("s3://bucket/x?secret_access_key=1").contains("variable of the daemon"));
        assert!(refused("s3://bucket/x?proxy_url=http://me:secret@proxy:3128").contains("variable of the daemon"));
        assert!(refused("s3://bucket/x?regoin=eu").contains("no option regoin"));
        for url in ["file:///x", "s3://bucket/x?region=eu-west-1&endpoint=http://127.0.0.1:9&allow_http=true"] {
            assert_eq!(StoredObjects::open(url, Vec::new()).unwrap().address(), url);
        }
    }

    #[test]
    fn only_signed_s3_payloads_count_as_verified() {
        let compares = |url: &str| StoredObjects::open(url, Vec::new()).unwrap().compares();
        assert!(compares("s3://bucket/x?region=eu") && compares("s3://bucket/x?unsigned_payload=off"));
        for option in
            ["unsigned_payload=true", "unsigned_payload=1", "aws_unsigned_payload=Yes", "skip_signature=true"]
        {
            assert!(!compares(&format!("s3://bucket/x?{option}")), "{option}");
        }
    }

    #[test]
    fn missing_directory_and_plain_http_produce_warnings() {
        let warning = |url: &str| StoredObjects::warning(url).unwrap_or_default();
        assert!(warning("file:///no/such/folder").contains("/no/such/folder does not exist"));
        assert!(warning("s3://bucket/x?endpoint=http://127.0.0.1:9").contains("allow_http=true"));
        for url in ["file:///", "s3://bucket/x?endpoint=http://127.0.0.1:9&allow_http=true", "s3://bucket/x"] {
            assert_eq!(warning(url), "", "{url}");
        }
    }

    #[tokio::test]
    async fn directory_store_works_only_once_the_directory_exists() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("tier");
        let store = StoredObjects::open(&format!("file://{}", folder.display()), Vec::new()).unwrap();
        let bytes = Bytes::from(vec![7; PART_BYTES + 5]);
        assert!(
            matches!(store.create("a/b", bytes.clone()).await, Err(ObjectError::Failed(why)) if why.contains("not exist"))
        );
        assert!(store.upload("a/b", 1).await.is_err() && !folder.exists());
        std::fs::create_dir(&folder).unwrap();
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
        assert_eq!(listed.pop(), Some(Listed { key: "a/b".into(), size: 3 }));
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
