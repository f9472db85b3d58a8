//! A local S3 server: `s3d` in a temporary directory.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::below;
use crate::bins;

/// Name of the bucket.
pub const BUCKET: &str = "cairn";
/// Key prefix of the global storage in the bucket.
pub(super) const PREFIX: &str = "tier";
/// Credentials that the server accepts.
pub(super) const KEY: &str = "AKIDFORTESTS";
pub(super) const SECRET: &str = "known-to-tests-alone";

/// An `s3d` process with one bucket. Dropping it kills the process and removes its directory.
pub struct S3 {
    dir: TempDir,
    /// Listening port, which is kept across restarts.
    port: u16,
    server: Option<Child>,
}

impl S3 {
    /// Starts a server on a free port.
    pub fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut new = Self { dir, port: 0, server: None };
        std::fs::create_dir_all(new.bucket()).expect("the bucket");
        new.restart();
        new
    }

    /// Restarts the server after [`S3::kill`].
    pub fn restart(&mut self) {
        assert!(self.server.is_none(), "s3d is already running");
        let mut command = Command::new(bins::s3d());
        command.arg("--dir").arg(self.root()).arg("--faults").arg(self.dir.path().join(FAULTS));
        command.args(["--port", &self.port.to_string(), "--key", KEY, "--secret", SECRET]);
        let mut server = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("s3d starts");
        let mut line = String::new();
        let mut stdout = BufReader::new(server.stdout.take().expect("a pipe"));
        stdout.read_line(&mut line).expect("s3d prints its address");
        self.server = Some(server);
        let port = line.trim_end().rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        self.port = port.unwrap_or_else(|| panic!("s3d is not listening: {line:?}"));
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        let mut server = self.server.take().expect("s3d is running");
        server.kill().expect("s3d is running");
        server.wait().expect("a child");
    }

    /// Returns the `global.url` value for this server.
    pub fn url(&self) -> String {
        url_at(self.port)
    }

    /// Returns the server's own URL.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Returns environment variables with valid credentials.
    pub fn env(&self) -> Vec<(String, String)> {
        variables(SECRET)
    }

    /// Returns environment variables with a wrong secret.
    pub fn wrong_env(&self) -> Vec<(String, String)> {
        variables("guessed")
    }

    /// Injects `faults` from the next request on. `tests/s3d/src/faults.rs` describes the fields.
    pub fn faults(&self, faults: Value) {
        let (new, path) = (self.dir.path().join("faults.new"), self.dir.path().join(FAULTS));
        std::fs::write(&new, faults.to_string()).expect("the faults can be written");
        std::fs::rename(new, path).expect("the fault file can be replaced");
    }

    /// Stops injecting faults from the next request on.
    pub fn heal(&self) {
        self.faults(json!({}));
    }

    /// Makes the bucket and its contents disappear.
    pub fn take_bucket(&self) {
        std::fs::rename(self.bucket(), self.dir.path().join("taken")).expect("the bucket exists");
    }

    /// Restores the bucket after [`S3::take_bucket`].
    pub fn give_bucket(&self) {
        std::fs::rename(self.dir.path().join("taken"), self.bucket()).expect("the bucket was taken");
    }

    /// Returns the file that stores the object with `key`, which is relative to the global storage prefix.
    pub fn object(&self, key: &str) -> PathBuf {
        // The server stores long key components under aliases.
        let aliases = std::fs::read_to_string(self.root().join(".aliases")).unwrap_or_default();
        let known = aliases.lines().filter_map(|line| serde_json::from_str::<(String, String)>(line).ok());
        let known: BTreeMap<String, String> = known.map(|(alias, part)| (part, alias)).collect();
        let name = |part: &str| known.get(part).map_or_else(|| part.to_owned(), Clone::clone);
        key.split('/').fold(self.bucket().join(PREFIX), |path, part| path.join(name(part)))
    }

    /// Returns the paths of the objects that hold the bytes of versions, relative to the global storage prefix.
    pub fn objects(&self) -> Vec<String> {
        let all = below(&self.bucket().join(PREFIX)).into_iter();
        all.filter(|path| path.split('/').nth(1) == Some("objects")).collect()
    }

    /// Returns the number of stored parts of incomplete multipart uploads.
    pub fn parts(&self) -> usize {
        let entries = std::fs::read_dir(self.root()).expect("the server's directory can be read").flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(".upload_id-")).count()
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("store")
    }

    fn bucket(&self) -> PathBuf {
        self.root().join(BUCKET)
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        if let Some(mut server) = self.server.take() {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

const FAULTS: &str = "faults.json";

/// Returns the `global.url` value for a server on a loopback port.
pub(super) fn url_at(port: u16) -> String {
    format!("s3://{BUCKET}/{PREFIX}?endpoint=http://127.0.0.1:{port}&region=us-east-1&allow_http=true")
}

pub(super) fn variables(secret: &str) -> Vec<(String, String)> {
    [("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", secret)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .to_vec()
}
