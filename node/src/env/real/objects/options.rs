//! The options of an object store, from its URL and the daemon's environment. The URL takes precedence.
//!
//! `form` explains an invalid URL, and `variables` selects the variables.

mod form;
mod variables;

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use cairn_client_protocol::input::credentials::Environment;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, ObjectStoreScheme, RetryConfig};
use url::Url;

use super::StoredObjects;
use super::bucket::UploadCheck;

/// Time-out for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Time without progress after which a request fails.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Maximum number of retries of a request.
const RETRIES: usize = 4;
/// Delay before the first retry.
const RETRY_DELAY_FIRST: Duration = Duration::from_millis(500);
/// Maximum delay before a retry.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// Age of a request from which it is no longer retried. The age includes the transfers, so this must be well above
/// `STALL_MAX`. Retries reuse the signature, which may expire after five minutes.
const RETRY_AGE_MAX: Duration = Duration::from_secs(270);

/// Words that mark a URL option as secret. Secrets are rejected because URLs are displayed and stored in widely
/// readable files.
const SECRETS: [&str; 6] = ["secret", "token", "password", "credential", "key", "sas"];
/// An option that matches `SECRETS` but is not secret.
const NO_SECRET: &str = "bucket_key";

/// Option of all stores that allows an `http://` endpoint.
const ALLOW_HTTP: &str = "allow_http";
/// Cairn's own option, which declares that an S3-compatible store verifies the signed hash of each upload.
const TRUST_SIGNED_HASH: &str = "trust_signed_hash";
/// The spelling of the endpoint that `object_store` prefers to all others, whatever their order.
const S3_ENDPOINT: &str = "aws_endpoint_url_s3";
/// All spellings of the option that names the store's server.
const ENDPOINTS: [&str; 9] = [
    "endpoint",
    "endpoint_url",
    "aws_endpoint",
    "aws_endpoint_url",
    S3_ENDPOINT,
    "azure_endpoint",
    "azure_storage_endpoint",
    "base_url",
    "google_base_url",
];
/// Variable that replaces any Azure endpoint with that of a local emulator.
const AZURE_EMULATOR: &str = "azure_storage_use_emulator";
/// Endings of the options whose values become part of a host name or an HTTP header.
const SINGLE_WORDS: [&str; 3] = ["region", "access_key_id", "_token"];

/// An option's name, in lower case if it is a variable, and its value.
type Setting = (String, String);

/// Store options from a URL and the environment.
pub(super) struct Options {
    scheme: ObjectStoreScheme,
    /// The URL without its query.
    url: Url,
    /// The URL with its query.
    written: Url,
    prefix: Path,
    variables: Vec<Setting>,
    query: Vec<Setting>,
}

/// A configured store that has not been opened yet.
pub(super) enum Builder {
    Folder(PathBuf),
    S3(AmazonS3Builder),
    Google(GoogleCloudStorageBuilder),
    Azure(MicrosoftAzureBuilder),
}

impl Options {
    pub(super) fn read(url: &str, variables: impl IntoIterator<Item = Setting>) -> Result<Self, String> {
        let written = form::parse(url)?;
        let query: Vec<Setting> = written.query_pairs().into_owned().collect();
        refuse_credentials(&written, &query)?;
        let mut url = written.clone();
        url.set_query(None);
        let (scheme, prefix) = form::split(&url)?;
        let mut variables = variables::read(&scheme, &Environment::new(variables))?;
        if url.scheme() == "https" || query.iter().any(is_endpoint) {
            variables.retain(|it| !is_endpoint(&it.setting) && it.setting.0 != AZURE_EMULATOR);
        }
        variables.iter().try_for_each(|it| refuse_malformed(&it.name, &it.setting))?;
        query.iter().try_for_each(|setting| refuse_malformed(&setting.0, setting))?;
        let variables = variables.into_iter().map(|it| it.setting).collect();
        Ok(Self { scheme, url, written, prefix, variables, query })
    }

    pub(super) fn prefix(&self) -> Path {
        self.prefix.clone()
    }

    /// Returns the URL for display. An endpoint from the environment is added, without any credentials.
    pub(super) fn address(&self) -> String {
        let from_environment = self.endpoint().filter(|_| self.variables.iter().any(is_endpoint));
        let Some(endpoint) = from_environment else { return self.written.to_string() };
        let separator = if self.written.query().is_some() { '&' } else { '?' };
        let origin = endpoint.origin().ascii_serialization();
        format!("{}{separator}endpoint={origin}{}", self.written, endpoint.path().trim_end_matches('/'))
    }

    /// Returns how uploads to this store are verified.
    pub(super) fn check(&self) -> UploadCheck {
        let is_signed = !self.says("unsigned_payload") && !self.says("skip_signature");
        if self.scheme != ObjectStoreScheme::AmazonS3 || !is_signed {
            UploadCheck::ReadBack
        } else if self.is_amazon() || self.says(TRUST_SIGNED_HASH) {
            UploadCheck::SignedHash
        } else {
            UploadCheck::ETag
        }
    }

    /// Returns a warning if the store is a directory that is missing on this machine, or open to all its users.
    pub(super) fn warning(&self) -> Option<String> {
        match self.builder().ok()? {
            Builder::Folder(folder) if is_public(&folder) => {
                let folder = folder.display();
                Some(format!(
                    "every user can enter {folder}, and may read the versions in it: run `chmod o= {folder}`"
                ))
            }
            Builder::Folder(folder) => (!folder.is_dir()).then(|| {
                format!("the directory {} does not exist: create it, or mount its file system", folder.display())
            }),
            _ => None,
        }
    }

    pub(super) fn builder(&self) -> Result<Builder, String> {
        match self.scheme {
            ObjectStoreScheme::Local if !self.query.is_empty() => Err("a file:// URL takes no options".into()),
            ObjectStoreScheme::Local => {
                self.url.to_file_path().map(Builder::Folder).map_err(|()| "not a local directory".into())
            }
            ObjectStoreScheme::AmazonS3 => {
                let store = AmazonS3Builder::new().with_url(self.url.as_str());
                let store = store.with_client_options(client()).with_retry(retry());
                // Cairn deletes one key at a time, and not every store has the request for several.
                let store = store.with_config(AmazonS3ConfigKey::DisableBulkDelete, "true");
                self.apply(store, AmazonS3Builder::with_config).map(Builder::S3)
            }
            ObjectStoreScheme::GoogleCloudStorage => {
                let store = GoogleCloudStorageBuilder::new().with_url(self.url.as_str());
                let store = store.with_client_options(client()).with_retry(retry());
                self.apply(store, GoogleCloudStorageBuilder::with_config).map(Builder::Google)
            }
            ObjectStoreScheme::MicrosoftAzure => {
                let store = MicrosoftAzureBuilder::new().with_url(self.url.as_str());
                let store = store.with_client_options(client()).with_retry(retry());
                self.apply(store, MicrosoftAzureBuilder::with_config).map(Builder::Azure)
            }
            _ => Err(format!("{}:// is not a supported store", self.url.scheme())),
        }
    }

    /// Applies the variables, then the URL's options, which override them. Unknown variables are ignored because they
    /// may belong to other software.
    fn apply<B, K: std::str::FromStr>(&self, builder: B, with: impl Fn(B, K, String) -> B) -> Result<B, String> {
        let mut builder = builder;
        for (key, value) in &self.variables {
            if let Ok(key) = key.parse() {
                builder = with(builder, key, value.clone());
            }
        }
        for (key, value) in self.query.iter().filter(|(key, _)| key != TRUST_SIGNED_HASH) {
            let value = if key == ALLOW_HTTP { is_yes(value).to_string() } else { value.clone() };
            let key = key.parse().map_err(|_| format!("the store has no option {key}"))?;
            builder = with(builder, key, value);
        }
        Ok(builder)
    }

    /// Returns all settings, those that take precedence first.
    fn settings(&self) -> impl Iterator<Item = &Setting> {
        self.variables.iter().chain(&self.query).rev()
    }

    fn says(&self, key: &str) -> bool {
        self.settings().find(|(known, _)| known.ends_with(key)).is_some_and(|(_, value)| is_yes(value))
    }

    /// Returns the endpoint that is used. `None` for the provider's default.
    fn endpoint(&self) -> Option<Url> {
        let preferred = self.settings().find(|(key, _)| key == S3_ENDPOINT);
        let (_, value) = preferred.or_else(|| self.settings().find(|setting| is_endpoint(setting)))?;
        Url::parse(value).ok()
    }

    fn is_amazon(&self) -> bool {
        let server = self.endpoint().or_else(|| Some(self.url.clone()).filter(|url| url.scheme() == "https"));
        server.is_none_or(|server| server.host_str().is_some_and(|host| host.ends_with(".amazonaws.com")))
    }
}

impl StoredObjects {
    /// Checks that an endpoint without TLS is allowed. [`StoredObjects::open`] reports all other faults.
    ///
    /// # Errors
    /// Every request would fail.
    pub fn check_tls(url: &str, variables: impl IntoIterator<Item = (String, String)>) -> Result<(), String> {
        let Ok(options) = Options::read(url, variables) else { return Ok(()) };
        let is_plain = options.endpoint().is_some_and(|endpoint| endpoint.scheme() == "http");
        match is_plain && !options.says(ALLOW_HTTP) && !options.says("use_emulator") {
            true => Err(format!("an endpoint with http:// has no TLS, and needs {ALLOW_HTTP}=true in the URL")),
            false => Ok(()),
        }
    }
}

/// Refuses a value with which `object_store` would panic at the first request.
fn refuse_malformed(name: &str, setting: &Setting) -> Result<(), String> {
    let (key, value) = setting;
    let is_word = value.bytes().all(|byte| byte.is_ascii_graphic());
    let is_http = ["http://", "https://"].iter().any(|scheme| value.to_lowercase().starts_with(scheme));
    if is_endpoint(setting) && !(is_word && is_http && Url::parse(value).is_ok()) {
        return Err(format!("{name} must have the form https://HOST:PORT or http://HOST:PORT"));
    }
    if key.ends_with("conditional_put") && !["etag", "disabled"].contains(&value.trim()) {
        return Err(format!("{name} must be etag or disabled"));
    }
    if SINGLE_WORDS.iter().any(|ending| key.ends_with(ending)) && !is_word {
        return Err(format!("{name} must consist of ASCII letters, digits and punctuation"));
    }
    Ok(())
}

/// Whether every user of this machine can enter a directory.
fn is_public(dir: &std::path::Path) -> bool {
    dir.ancestors().all(|path| path.metadata().is_ok_and(|about| about.is_dir() && about.mode() & 0o001 != 0))
}

fn refuse_credentials(url: &Url, query: &[Setting]) -> Result<(), String> {
    // In an Azure URL, the part before `@` is not a credential.
    let account = matches!(url.scheme(), "az" | "abfs" | "abfss");
    if url.password().is_some() || (!url.username().is_empty() && !account) {
        return Err("credentials are not allowed in a URL: set them as environment variables".into());
    }
    if let Some((key, _)) = query.iter().find(|(key, _)| is_secret(key)) {
        return Err(format!("{key} is not allowed in a URL: set it as an environment variable"));
    }
    let named =
        |value: &str| Url::parse(value).is_ok_and(|url| url.password().is_some() || !url.username().is_empty());
    // A proxy may be given without its scheme.
    match query.iter().find(|(_, value)| named(value) || named(&format!("http://{value}"))) {
        Some((key, _)) => Err(format!("credentials are not allowed in a URL: set {key} as an environment variable")),
        None => Ok(()),
    }
}

fn is_secret(key: &str) -> bool {
    let key = key.to_lowercase();
    SECRETS.iter().any(|secret| key.contains(secret)) && !key.contains(NO_SECRET)
}

fn is_endpoint((key, _): &Setting) -> bool {
    ENDPOINTS.contains(&key.as_str())
}

/// Accepts the same spellings as `object_store`.
fn is_yes(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&value.to_lowercase().as_str())
}

fn client() -> ClientOptions {
    cairn_client_protocol::tls::install_for_https();
    ClientOptions::new().with_connect_timeout(CONNECT_MAX).with_timeout(STALL_MAX).with_http1_only()
}

fn retry() -> RetryConfig {
    // Random delays of up to 0.5, 1, 2 and 4 s, which cover a restart of the store.
    let backoff = BackoffConfig { init_backoff: RETRY_DELAY_FIRST, max_backoff: RETRY_DELAY_MAX, base: 2.0 };
    RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_AGE_MAX, backoff }
}

#[cfg(test)]
mod tests {
    use object_store::ClientConfigKey;

    use super::*;

    fn read(url: &str, variables: &[(&str, &str)]) -> Result<Options, String> {
        let options = Options::read(url, variables.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())))?;
        options.builder().map(|_| options)
    }

    fn value(url: &str, variables: &[(&str, &str)], key: AmazonS3ConfigKey) -> Option<String> {
        let Ok(Builder::S3(builder)) = read(url, variables).unwrap().builder() else { panic!("{url} is not S3") };
        builder.get_config_value(&key)
    }

    #[test]
    fn invalid_urls_and_variables_are_refused_with_a_reason() {
        let refused = |url: &str| read(url, &[]).map(drop).unwrap_err();
        assert!(refused("tier").contains("not a URL"));
        assert!(refused("ftp://host/x").contains("s3://BUCKET"));
        for (url, words) in [
            ("'s3://bucket/x'", "quotes"),
            ("s3://key:se/cret@bucket/x", "has a colon"),
            ("http://127.0.0.1:9/bucket", "?endpoint="),
            ("file://~/x", "absolute path"),
            ("s3://bucket//x", "empty part"),
            ("s3:///x", "no bucket"),
            ("s3://bucket/x?conditional_put=disable", "etag or disabled"),
            ("s3://bucket/x&endpoint=http://127.0.0.1:9", "first option with ?"),
        ] {
            assert!(refused(url).contains(words), "{url}: {}", refused(url));
        }
        assert!(refused("memory:///x").contains("not a supported store"));
        assert!(refused("file:///x?fsync=no").contains("no options"));
        assert!(refused("s3://key:secret@bucket/x").contains("environment variables"));
        assert!(refused("s3://bucket/x?secret_access_key=1").contains("environment variable"));
        assert!(refused("s3://bucket/x?proxy_url=http://me:secret@proxy:3128").contains("environment variable"));
        assert!(refused("s3://bucket/x?regoin=eu").contains("no option regoin"));
        assert!(refused("s3://bucket/x?region=eu%20west").starts_with("region must"));
        for endpoint in ["127.0.0.1:9", "localhost:9", "", "http://", "http:localhost", "http://localhost/a%20b"] {
            assert!(refused(&format!("s3://bucket/x?endpoint={endpoint}")).contains("https://HOST"), "{endpoint}");
        }
        for name in ["AWS_ENDPOINT_URL_S3", "AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "CAIRN_AWS_REGION"] {
            let why = read("s3://bucket/x", &[(name, "two\nlines")]).map(drop).unwrap_err();
            assert!(why.starts_with(name) && !why.contains("lines"), "{why}");
        }
    }

    #[test]
    fn url_takes_precedence_over_variables() {
        let url = "s3://bucket/x?endpoint=http://127.0.0.1:9&allow_http=true";
        let variables = [
            ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:1"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:2"),
            ("AWS_ALLOW_HTTP", "false"),
        ];
        assert_eq!(value(url, &variables, AmazonS3ConfigKey::Endpoint).unwrap(), "http://127.0.0.1:9");
        assert_eq!(value(url, &variables, AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp)).unwrap(), "true");
        for url in [url, "https://s3.eu-west-1.amazonaws.com/bucket/x"] {
            assert_eq!(value(url, &variables, AmazonS3ConfigKey::S3Endpoint), None, "{url}");
            assert_eq!(read(url, &variables).unwrap().address(), url);
        }
    }

    #[test]
    fn address_shows_an_endpoint_from_the_environment_without_credentials() {
        let variables =
            [("AWS_ENDPOINT_URL_S3", "http://me:secret@127.0.0.1:1/"), ("AWS_ENDPOINT_URL", "http://127.0.0.1:2")];
        let address = |url: &str| read(url, &variables).unwrap().address();
        assert_eq!(address("s3://bucket/x"), "s3://bucket/x?endpoint=http://127.0.0.1:1");
        assert_eq!(address("s3://bucket/x?region=eu"), "s3://bucket/x?region=eu&endpoint=http://127.0.0.1:1");
        assert_eq!(address("file:///x"), "file:///x");
    }

    #[test]
    fn variables_are_trimmed_and_empty_ones_are_unset() {
        let variables = [("AWS_ACCESS_KEY_ID", "key\n"), ("AWS_SESSION_TOKEN", ""), ("AWS_ENDPOINT_URL", " ")];
        let value = |key| value("s3://bucket/x", &variables, key);
        assert_eq!(value(AmazonS3ConfigKey::AccessKeyId).unwrap(), "key");
        assert_eq!((value(AmazonS3ConfigKey::Token), value(AmazonS3ConfigKey::Endpoint)), (None, None));
    }

    #[test]
    fn only_amazon_is_trusted_to_verify_the_signed_hash() {
        for (url, check) in [
            ("s3://bucket/x?region=eu&unsigned_payload=off", UploadCheck::SignedHash),
            ("s3://bucket/x?endpoint=https://s3-fips.us-east-1.amazonaws.com", UploadCheck::SignedHash),
            ("s3://bucket/x?endpoint=https://127.0.0.1:9&trust_signed_hash=true", UploadCheck::SignedHash),
            ("s3://bucket/x?endpoint=https://127.0.0.1:9", UploadCheck::ETag),
            ("s3://bucket/x?endpoint=https://127.0.0.1:9&checksum_algorithm=sha256", UploadCheck::ETag),
            ("https://account.r2.cloudflarestorage.com/bucket/x", UploadCheck::ETag),
            ("s3://bucket/x?unsigned_payload=1", UploadCheck::ReadBack),
            ("s3://bucket/x?aws_unsigned_payload=Yes&trust_signed_hash=true", UploadCheck::ReadBack),
            ("s3://bucket/x?skip_signature=true", UploadCheck::ReadBack),
            ("gs://bucket/x", UploadCheck::ReadBack),
        ] {
            assert_eq!(read(url, &[]).unwrap().check(), check, "{url}");
        }
        assert_eq!(
            read("s3://bucket/x", &[("AWS_ENDPOINT", "https://127.0.0.1:9")]).unwrap().check(),
            UploadCheck::ETag
        );
    }

    #[test]
    fn missing_or_public_directory_produces_a_warning() {
        let warning = |url: &str| read(url, &[]).unwrap().warning().unwrap_or_default();
        assert!(warning("file:///no/such/folder").contains("/no/such/folder does not exist"));
        assert!(warning("file:///").contains("every user can enter"));
        let dir = tempfile::tempdir().unwrap();
        rustix::fs::chmod(dir.path(), rustix::fs::Mode::RWXU).unwrap();
        let private = format!("file://{}", dir.path().display());
        for url in [private.as_str(), "s3://bucket/x?endpoint=http://127.0.0.1:9&allow_http=true", "s3://bucket/x"] {
            assert_eq!(warning(url), "", "{url}");
        }
    }
}
