//! The queries that `cairnd` executes on a store, without a node.

use std::process::Stdio;
use std::time::Duration;

use cairn_client_protocol::api::history::{StoredNewest, Which};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::args::Store;

const RETRY_DELAY: Duration = Duration::from_millis(250);

impl Store {
    /// Describes the newest version of a name.
    pub async fn newest(&self, name: &Name, timeout: Duration) -> Result<StoredNewest, Report> {
        self.query(&["history", "newest", name.as_str()], timeout).await
    }

    /// Refuses a version that is a [checkpoint](cairn_client_protocol::checkpoint) without all its parts.
    pub async fn check_parts(&self, name: &Name, which: Which, timeout: Duration) -> Result<(), Report> {
        self.query(&["history", "check-parts", name.as_str(), &serde_json::json!(which).to_string()], timeout).await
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
