//! A store and a key for the commands with `--to` and `--from`, and a directory for their machines.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_client_protocol::key::GLOBAL_KEY_VARIABLE;
use serde_json::Value;
use tempfile::TempDir;

use crate::account::Account;
use crate::wait::until;
use crate::{Run, bins};

/// A store with a new key.
pub struct Bucket {
    /// The value of `--to`.
    pub url: String,
    env: Vec<(String, String)>,
    dir: TempDir,
}

impl Bucket {
    /// Creates the directory `store` as the store.
    pub fn in_directory() -> Self {
        let mut bucket = Self::at(String::new(), Vec::new());
        bucket.url = bucket.folder("store").to_str().expect("a path in UTF-8").into();
        bucket
    }

    /// Uses a server with these credentials.
    pub fn at(url: String, env: Vec<(String, String)>) -> Self {
        let bucket = Self { url, env, dir: tempfile::tempdir().expect("a temporary directory") };
        fs::set_permissions(bucket.dir(), Permissions::from_mode(0o755)).expect("the mode can be changed");
        fs::write(bucket.key_file(), bucket.cairn("global key").expect(0).stdout).expect("the key can be written");
        bucket
    }

    /// Returns the working directory of all commands.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns a directory in there, and creates it if necessary.
    pub fn folder(&self, name: &str) -> PathBuf {
        let path = self.dir().join(name);
        fs::create_dir_all(&path).expect("the directory can be created");
        path
    }

    /// Returns the path of the key file.
    pub fn key_file(&self) -> PathBuf {
        self.dir().join("key")
    }

    /// Returns `cairn -o json` with the words of `line`, in which `URL` stands for the store.
    pub fn command(&self, line: &str) -> Command {
        self.command_by(&bins::cairn(), line)
    }

    /// Works like [`Bucket::command`] for another user, who gets the store and copies of the programs.
    pub fn command_as(&self, account: Account, line: &str) -> Command {
        let programs = self.folder("programs");
        if !programs.join("cairn").exists() {
            // The build directory may be closed to other users.
            Run::of(Command::new("install").args([&bins::cairn(), &bins::cairnd(), &programs])).expect(0);
            account.give(&self.folder("store"));
        }
        let mut command = account.command(&self.command_by(&programs.join("cairn"), line));
        command.current_dir(self.dir());
        command
    }

    /// Works like [`Bucket::command`] with another `cairn`.
    pub fn command_by(&self, program: &Path, line: &str) -> Command {
        let mut command = Command::new(program);
        command.args(["-o", "json"]).args(line.split_whitespace().map(|word| word.replace("URL", &self.url)));
        command.current_dir(self.dir()).envs(self.env.clone()).env(GLOBAL_KEY_VARIABLE, self.key_file());
        command
    }

    /// Runs [`Bucket::command`]. These forms of the commands print other JSON keys, so none are compared.
    pub fn cairn(&self, line: &str) -> Run {
        self.command(line).output().expect("cairn starts").into()
    }

    /// Returns the versions of a name, oldest first, or none if they cannot be listed.
    pub fn versions(&self, name: &str) -> Vec<Value> {
        let listed = Some(self.cairn(&format!("history {name} --from URL"))).filter(|listed| listed.code == 0);
        listed.and_then(|listed| listed.json()["versions"].as_array().cloned()).unwrap_or_default()
    }

    /// Waits until the store has this version of a name, or a later one.
    #[track_caller]
    pub fn until_uploaded(&self, name: &str, version: u64) {
        let is_late_enough = |newest: &Value| newest["version"].as_u64() >= Some(version);
        until(&format!("version {version} is uploaded"), || self.versions(name).pop().filter(is_late_enough));
    }
}
