//! The options and the result of a load.

use std::path::Path;
use std::time::Duration;

use cairn_client_files::tree::Owner;
use cairn_client_protocol::api;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::load;
use cairn_store::name::Name;

use super::error::Error;
use super::value::{Digest, Epoch, Kind, Version, node_name};

/// Options of [`Client::load_with`](super::Client::load_with).
///
/// By default a load returns the newest version, does not change the owner, and fails if the destination exists.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct LoadOptions {
    version: Option<Version>,
    claim: bool,
    lease: Option<Duration>,
    overwrite: bool,
    stale: bool,
    file_owner: Option<String>,
}

impl LoadOptions {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Loads `version` instead of the newest one.
    pub fn version(self, version: Version) -> Self {
        Self { version: Some(version), ..self }
    }

    /// Also makes the node that replies the owner, in a new epoch.
    pub fn claim(self) -> Self {
        Self { claim: true, ..self }
    }

    /// Claims the name under a lease of 1 second to 1 hour. See [`Client::renew`](super::Client::renew).
    pub fn lease(self, duration: Duration) -> Self {
        Self { claim: true, lease: Some(duration), ..self }
    }

    /// Replaces the destination if it exists. A directory is kept as `PATH.replaced`, unless it is the unmodified
    /// result of an earlier load.
    pub fn overwrite(self) -> Self {
        Self { overwrite: true, ..self }
    }

    /// Loads without a quorum. The version may be out of date, and the name cannot be claimed.
    pub fn stale(self) -> Self {
        Self { stale: true, ..self }
    }

    /// Gives a loaded file, or a directory and its entries, to `owner`: `USER`, `USER:GROUP` or `:GROUP`, with names or numbers.
    /// By default, root restores the saved users and groups, and any other user owns the files itself.
    pub fn file_owner(self, owner: impl Into<String>) -> Self {
        Self { file_owner: Some(owner.into()), ..self }
    }

    pub(super) fn parse_file_owner(&self) -> Result<Owner, Error> {
        let Some(text) = &self.file_owner else { return Ok(Owner::default()) };
        text.parse().map_err(|why| Error::invalid(format!("invalid owner {text:?}: {why}"), "choose another owner"))
    }

    /// Returns the output that writes to `path`.
    pub(super) fn output_at(&self, path: &Path) -> Output {
        Output::File { path: path.into(), force: self.overwrite, link: false }
    }

    pub(super) fn into_inner(self, name: Name, output: Output) -> load::LoadOptions {
        load::LoadOptions {
            version: self.version.map(|version| version.0),
            claim: self.claim,
            lease: self.lease,
            stale: self.stale,
            output: Some(output),
            ..load::LoadOptions::new(name)
        }
    }
}

/// The result of a load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    pub(super) inner: api::Loaded,
    pub(super) stored: Option<(u64, cairn_store::digest::Digest)>,
}

impl Loaded {
    /// Returns the number of the loaded version.
    pub fn version(&self) -> Version {
        Version(self.inner.version)
    }

    /// Returns the current epoch, after the claim if there was one.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.inner.epoch)
    }

    /// Returns whether the content is a file or a tree.
    pub fn kind(&self) -> Kind {
        Kind::wrap(self.inner.kind)
    }

    /// Returns the size of the content, in bytes.
    pub fn size(&self) -> u64 {
        self.inner.size
    }

    /// Returns the verified digest of the content.
    pub fn digest(&self) -> Digest {
        Digest(self.inner.digest)
    }

    /// Returns the size of the version as the cluster lists it, in bytes. See [`Loaded::version_digest`].
    pub fn version_size(&self) -> Option<u64> {
        self.stored.map(|(size, _)| size)
    }

    /// Returns the digest of the version as the cluster lists it, or `None` if that is no longer known. It differs from
    /// [`Loaded::digest`] only if a directory that an agent has saved is loaded as a tar stream.
    pub fn version_digest(&self) -> Option<Digest> {
        self.stored.map(|(_, digest)| Digest(digest))
    }

    /// Returns the name of the node that owns the segment, if any does.
    pub fn owner(&self) -> Option<&str> {
        node_name(&self.inner.owner)
    }
}
