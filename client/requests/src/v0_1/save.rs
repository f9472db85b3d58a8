//! Saves with the options of release 0.1.0, to which no field can be added.

use std::collections::BTreeMap;

use cairn_client_protocol::api::Saved;
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::request_id;
use cairn_store::archive::Policy;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::{Ack, Epoch, KEEP_DEFAULT, Version};

use crate::connection::Client;
use crate::progress::Observer;
use crate::save;

pub use save::Source;

/// Options of [`Client::save`]. The defaults are those of the CLI.
pub struct SaveOptions {
    /// The name to save under. A new name is registered.
    pub name: Name,
    /// The content to save.
    pub source: Source,
    /// Number of other nodes that must hold a durable copy.
    pub replicas: u8,
    /// The durable copies to wait for before the save returns.
    pub ack: Ack,
    /// Number of versions to keep.
    pub keep: u32,
    /// Save only if this is the newest version. `Version::NONE` means that the name must be new.
    pub if_version: Option<Version>,
    /// Save only if this is the current epoch.
    pub epoch: Option<Epoch>,
    /// Labels to set.
    pub labels: BTreeMap<String, String>,
    /// The policy that selects versions for global storage from now on. `None` keeps the current policy.
    pub archive: Option<Policy>,
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Whether an earlier save may have used the same request id, for example because the user chose it. The earlier
    /// result is then returned even if the source file no longer exists. The save fails if the content differs.
    pub repeats: bool,
    /// Callback for progress reports.
    pub observer: Option<Observer>,
}

impl SaveOptions {
    /// Creates options with a new request id that wait for durable copies on two other nodes and keep two versions.
    pub fn new(name: Name, source: Source) -> Self {
        Self {
            name,
            source,
            replicas: 2,
            ack: Ack::All,
            keep: KEEP_DEFAULT,
            if_version: None,
            epoch: None,
            labels: BTreeMap::new(),
            archive: None,
            request: request_id::new_id(),
            repeats: false,
            observer: None,
        }
    }
}

impl From<SaveOptions> for save::SaveOptions {
    fn from(old: SaveOptions) -> Self {
        let SaveOptions {
            name,
            source,
            replicas,
            ack,
            keep,
            if_version,
            epoch,
            labels,
            archive,
            request,
            repeats,
            observer,
        } = old;
        Self {
            replicas,
            ack,
            keep,
            if_version,
            epoch,
            labels,
            archive,
            request,
            repeats,
            observer,
            ..Self::new(name, source)
        }
    }
}

impl Client {
    /// Works like [`Client::save_version`], and logs its warnings.
    pub async fn save(&self, options: SaveOptions) -> Result<Saved, Fault> {
        let outcome = self.save_version(options.into()).await?;
        for warning in outcome.warnings {
            tracing::warn!("{warning}");
        }
        Ok(outcome.saved)
    }
}
