//! The queries and changes that `cairnd` executes on a store, without a node.

use std::process::Stdio;
use std::time::Duration;

use cairn_client_protocol::api::history::{StoredNewest, Which};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::args::Store;

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The choices of a removal.
#[derive(Clone, Copy, Debug)]
pub struct Removal {
    /// Also delete the versions.
    pub purge: bool,
    /// Ignore the hold of a cluster.
    pub take_over: bool,
}

impl Removal {
    fn words(self, name: &Name) -> Vec<&str> {
        let flags = [self.purge.then_some("--purge"), self.take_over.then_some("--take-over")];
        ["history", "remove", name.as_str()].into_iter().chain(flags.into_iter().flatten()).collect()
    }
}

impl Store {
    /// Describes the newest version of a name.
    pub async fn newest(&self, name: &Name, timeout: Duration) -> Result<StoredNewest, Report> {
        self.query(&["history", "newest", name.as_str()], timeout).await
    }

    /// Refuses a version that is a [checkpoint](cairn_client_protocol::checkpoint) without all its parts.
    pub async fn check_parts(&self, name: &Name, which: Which, timeout: Duration) -> Result<(), Report> {
        self.query(&["history", "check-parts", name.as_str(), &serde_json::json!(which).to_string()], timeout).await
    }

    /// Returns the newest version that was saved by `time` and has all these labels.
    pub async fn find(
        &self,
        name: &Name,
        time: WallTime,
        labels: &Labels,
        timeout: Duration,
    ) -> Result<Version, Report> {
        let labels = serde_json::json!(labels).to_string();
        self.query(&["history", "find", name.as_str(), &time.0.to_string(), &labels], timeout).await
    }

    /// Pins a version that the history still keeps.
    pub async fn pin(&self, name: &Name, version: Version, timeout: Duration) -> Result<(), Report> {
        self.query(&["history", "pin", name.as_str(), &version.to_string()], timeout).await
    }

    /// Unpins a version, or all for `None`.
    pub async fn unpin(&self, name: &Name, version: Option<Version>, timeout: Duration) -> Result<(), Report> {
        let version = version.map(|version| version.to_string());
        let words = ["history", "unpin", name.as_str()].into_iter().chain(version.as_deref());
        self.query(&Vec::from_iter(words), timeout).await
    }

    /// Checks a removal. Returns the pinned versions, and the lease that a machine may still have.
    pub async fn check_removal(
        &self,
        name: &Name,
        removal: Removal,
        timeout: Duration,
    ) -> Result<(Vec<Version>, Option<Duration>), Report> {
        self.query(&[removal.words(name), vec!["--check"]].concat(), timeout).await
    }

    /// Removes a name, once no machine has a lease on it.
    pub async fn remove(&self, name: &Name, removal: Removal, timeout: Duration) -> Result<(), Report> {
        self.query(&removal.words(name), timeout).await
    }

    /// Runs a command that prints its result as JSON. Retries for `timeout` while the store is unreachable.
    async fn query<T: DeserializeOwned>(&self, words: &[&str], timeout: Duration) -> Result<T, Report> {
        let mut command = tokio::process::Command::from(self.command(words)?);
        command.stdin(Stdio::null()).kill_on_drop(true);
        let begun = Instant::now();
        loop {
            let printed = command.output().await.map_err(Report::io("cannot start cairnd"))?;
            match serde_json::from_slice(&printed.stdout) {
                Ok(Err(Error { code: Code::Unavailable, .. })) if begun.elapsed() < timeout => {
                    sleep(RETRY_DELAY).await
                }
                Ok(result) => return Ok(result?),
                Err(_) => {
                    let why = String::from_utf8_lossy(&printed.stderr);
                    return Err(Report::internal(format!("cairnd cannot read {}: {}", self.url, why.trim())));
                }
            }
        }
    }
}
