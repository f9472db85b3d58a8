//! A program's own save of its state under `--sync` (R23).
//!
//! Files that the client read could be older than an fsync that returns before their commit. The client therefore lets
//! the agent commit the state, and then saves a copy of the newest version with the caller's options.

use cairn_client_files::synced::SyncedState;
use cairn_client_protocol::api::Error;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::disk::empty_patch_file;
use cairn_store::segment::{Ack, Kind};

use super::job::SaveJob;
use super::{InMemory, SaveOptions, SaveOutcome};
use crate::connection::Client;

impl Client {
    pub(super) async fn save_synced(
        &self,
        state: SyncedState,
        mut options: SaveOptions<()>,
    ) -> Result<SaveOutcome, Fault> {
        // The agent's commit is a part of this save, and must not fail its condition.
        if let Some(expected) = options.if_version
            && self.show(&options.name).await?.summary.head.unwrap_or_default() == expected
        {
            options.if_version = None;
        }
        state.commit().await?;
        let newest = self.show(&options.name).await?.summary;
        let missing = || Error::unavailable(format!("the agent has not saved {}", options.name));
        let (digest, size) = newest.digest.zip(newest.size).ok_or_else(missing)?;
        let patch = empty_patch_file(size).map_err(|error| FileFault::other(error.to_string()))?;
        let options = SaveOptions {
            parent: Some(digest),
            base: None,
            // A standby must be able to load the newest version.
            replicas: options.replicas.max(1),
            ack: if options.ack == Ack::Local { Ack::One } else { options.ack },
            needs_replica: true,
            ..options.map_source(|()| InMemory { kind: Kind::Tree, bytes: patch.into(), spool_file: None })
        };
        let may_degrade = options.may_degrade;
        self.complete(SaveJob::copy_of_newest(options), may_degrade).await
    }
}
