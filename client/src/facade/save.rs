//! The source, the options and the result of a save.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use cairn_client_files::tree::Selection;
use cairn_client_protocol::{api, request_id};
use cairn_client_requests::save::{self, Payload};
use cairn_store::archive::Policy;
use cairn_store::name::Name;
use cairn_store::{digest, segment};

use super::error::Error;
use super::patch::Patch;
use super::value::{Digest, Epoch, Version, durable_nodes};

/// The content to save. The path of a file or a directory converts into a source.
#[derive(Debug)]
pub struct Source(Content);

#[derive(Debug)]
enum Content {
    Whole(save::Source),
    Bytes(Payload),
    Patch(Patch),
}

impl Source {
    /// Creates a source from bytes in memory.
    pub fn bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self(Content::Bytes(Payload::of(Vec::new(), bytes.into())))
    }

    /// Creates a source that reads `reader` to its end, on a thread that may block.
    pub fn reader(reader: impl Read + Send + 'static) -> Self {
        Self(Content::Whole(save::Source::stream(reader)))
    }

    /// Creates a source that moves a file into the node's storage, which avoids a copy on the same file system. The
    /// file is removed from `path` only if the save succeeds.
    pub fn moved_file(path: impl AsRef<Path>) -> Self {
        Self(Content::Whole(save::Source::File { path: path.as_ref().into(), take: true }))
    }

    /// Creates a source from the changes since the newest version.
    pub fn patch(patch: Patch) -> Self {
        Self(Content::Patch(patch))
    }

    /// Returns the wrapped source, as a tree if its path is a directory, and the parent of a patch.
    async fn resolve(self) -> Result<(Payload, Option<digest::Digest>), Error> {
        let source = match self.0 {
            Content::Whole(save::Source::File { path, take: false }) => match tokio::fs::metadata(&path).await {
                Ok(found) if found.is_dir() => save::Source::Tree(path),
                // The save reports a path that cannot be read.
                _ => save::Source::File { path, take: false },
            },
            Content::Whole(source) => source,
            Content::Bytes(bytes) => return Ok((bytes, None)),
            Content::Patch(patch) => {
                let (header, data, parent) = patch.into_inner()?;
                return Ok((Payload::of(header, data), Some(parent)));
            }
        };
        Ok((Payload::Files(source), None))
    }
}

impl<P: AsRef<Path>> From<P> for Source {
    fn from(path: P) -> Self {
        Self(Content::Whole(save::Source::File { path: path.as_ref().into(), take: false }))
    }
}

/// The durable copies that a save waits for. The owner's own copy is always one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ack {
    /// All requested replicas.
    All,
    /// More than half of the requested replicas.
    Quorum,
    /// One replica.
    One,
    /// No replica. The version is lost if the owner is lost before the replicas are made.
    Local,
    /// An object in global storage.
    Global,
}

impl Ack {
    fn into_inner(self) -> segment::Ack {
        match self {
            Self::All => segment::Ack::All,
            Self::Quorum => segment::Ack::Quorum,
            Self::One => segment::Ack::One,
            Self::Local => segment::Ack::Local,
            Self::Global => segment::Ack::Global,
        }
    }
}

/// The versions of a segment that are uploaded to global storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Archive {
    /// No version, unless its save waits for [`Ack::Global`].
    Never,
    /// The newest version. A version that is superseded before its upload starts is skipped.
    Background,
    /// Every version that is retained long enough to be uploaded.
    Always,
    /// Every version whose number is a multiple of this one, which must be from 1 to 1,000,000.
    Every(u32),
}

impl Archive {
    fn into_inner(self) -> Policy {
        match self {
            Self::Never => Policy::Never,
            Self::Background => Policy::Background,
            Self::Always => Policy::Always,
            Self::Every(nth) => Policy::Every(nth),
        }
    }
}

/// Options of [`Client::save_with`](super::Client::save_with).
///
/// By default a save waits for durable copies on two other nodes, and the two newest versions are kept. While a node
/// is down, one copy on another node is enough, and a cluster of one or two nodes makes the copies that it can. Setting
/// [`replicas`](Self::replicas) or [`ack`](Self::ack) makes the save strict.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SaveOptions {
    replicas: Option<u8>,
    ack: Option<Ack>,
    keep: Option<u32>,
    epoch: Option<Epoch>,
    if_version: Option<Version>,
    labels: BTreeMap<String, String>,
    archive: Option<Archive>,
    request_id: Option<String>,
    exclude: Vec<String>,
    dereference: bool,
    pin: bool,
    upload: bool,
    claim: bool,
    base: Option<(String, Option<Version>)>,
}

impl SaveOptions {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of other nodes that must hold a durable copy, from 0 to 16.
    pub fn replicas(self, replicas: u8) -> Self {
        Self { replicas: Some(replicas), ..self }
    }

    /// Sets the durable copies to wait for. The default is [`Ack::All`].
    pub fn ack(self, ack: Ack) -> Self {
        Self { ack: Some(ack), ..self }
    }

    /// Sets the number of versions to keep from now on, from 1 to 1024. The default is as many as before, and 2 for a
    /// new name.
    pub fn keep(self, versions: u32) -> Self {
        Self { keep: Some(versions), ..self }
    }

    /// Saves only if `epoch` is the current epoch, which fences a previous owner. Required while a lease is held.
    pub fn epoch(self, epoch: Epoch) -> Self {
        Self { epoch: Some(epoch), ..self }
    }

    /// Saves only if `version` is the newest version.
    pub fn if_version(self, version: Version) -> Self {
        Self { if_version: Some(version), ..self }
    }

    /// Saves only if the name has no version yet.
    pub fn if_new(self) -> Self {
        self.if_version(Version(segment::Version::NONE))
    }

    /// Sets a label of the new version and of the segment. An empty value removes it from the segment.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.labels.insert(key.into(), value.into());
        self
    }

    /// Pins the version with its commit, so that it is kept until it is unpinned.
    pub fn pin(self) -> Self {
        Self { pin: true, ..self }
    }

    /// Sends the content to the contacted node over the network. By default, only a machine without a node does that.
    pub fn upload(self) -> Self {
        Self { upload: true, ..self }
    }

    /// Makes the node that takes the save the owner first, unless another node holds a lease. This suits a writer whose
    /// content does not depend on the previous version, such as a CI job. It needs the rights to watch and to claim.
    pub fn claim(self) -> Self {
        Self { claim: true, ..self }
    }

    /// Compares the content with a version of another name, or with its newest, instead of with the previous version.
    /// The save prefers the holders of that *base*, and sends them only the changes. It needs the right to load the base.
    ///
    /// A base that does not exist is ignored, unless the source is a [`Patch`] of it.
    pub fn base(self, name: impl Into<String>, version: Option<Version>) -> Self {
        Self { base: Some((name.into(), version)), ..self }
    }

    /// Selects the versions that are uploaded to global storage from now on.
    pub fn archive(self, archive: Archive) -> Self {
        Self { archive: Some(archive), ..self }
    }

    /// Identifies the save by a text of 1 to 255 bytes. While the cluster remembers the reply, a save with the same
    /// id and content returns the same version instead of committing another one.
    pub fn request_id(self, id: impl Into<String>) -> Self {
        Self { request_id: Some(id.into()), ..self }
    }

    /// Leaves out the entries of a directory that match `pattern`, in addition to earlier patterns.
    ///
    /// The wildcards are `*`, `?`, `[…]` and `**`. A pattern matches names at any depth, such as `*.log`. With a slash
    /// at its start or in its middle, it matches paths from the saved directory, and with one at its end only
    /// directories.
    pub fn exclude(mut self, pattern: impl Into<String>) -> Self {
        self.exclude.push(pattern.into());
        self
    }

    /// Saves the targets of symbolic links that are absolute or lead out of a directory, in place of these links.
    pub fn dereference(self) -> Self {
        Self { dereference: true, ..self }
    }

    fn selection(&self) -> Result<Selection, Error> {
        let parse = |text: &String| {
            let invalid = |why: String| {
                Error::invalid(format!("invalid pattern {text:?}: {why}"), "use a pattern such as *.log")
            };
            text.parse().map_err(invalid)
        };
        let exclude = self.exclude.iter().map(parse).collect::<Result<_, _>>()?;
        Ok(Selection { exclude, dereference: self.dereference })
    }

    pub(super) async fn into_inner(self, name: Name, source: Source) -> Result<save::SaveOptions<Payload>, Error> {
        let selection = self.selection()?;
        let base = |(name, version): (String, Option<Version>)| {
            super::client::parse(&name)
                .map(|name| api::file::Base { name, version: version.map(|version| version.0) })
        };
        let base = self.base.map(base).transpose()?;
        let request = self.request_id.as_deref().map(request_id::id_of).transpose();
        let request = request.map_err(|error| Error::invalid(error.to_string(), "choose another id"))?;
        let request = request.map(|request| match &source.0 {
            Content::Patch(patch) => patch.id_for(request),
            Content::Whole(_) | Content::Bytes(_) => request,
        });
        let (source, parent) = source.resolve().await?;
        let defaults = save::SaveOptions::new(name, source);
        Ok(save::SaveOptions {
            replicas: self.replicas.unwrap_or(defaults.replicas),
            ack: self.ack.map_or(defaults.ack, Ack::into_inner),
            keep: self.keep.unwrap_or(defaults.keep),
            epoch: self.epoch.map(|epoch| epoch.0),
            if_version: self.if_version.map(|version| version.0),
            labels: self.labels,
            archive: self.archive.map(Archive::into_inner),
            request: request.unwrap_or(defaults.request),
            repeats: request.is_some(),
            may_degrade: self.replicas.is_none() && self.ack.is_none(),
            selection,
            keep_as_before: self.keep.is_none(),
            pin: self.pin,
            upload: self.upload,
            claim: self.claim,
            parent,
            base,
            ..defaults
        })
    }
}

/// The result of a save.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    pub(super) inner: api::Saved,
    pub(super) is_degraded: bool,
    pub(super) warnings: Vec<String>,
}

impl Saved {
    /// Returns the number of the new version.
    pub fn version(&self) -> Version {
        Version(self.inner.version)
    }

    /// Returns the epoch in which the version was committed.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.inner.epoch)
    }

    /// Returns the size of the content, in bytes.
    pub fn size(&self) -> u64 {
        self.inner.size
    }

    /// Returns the digest of the content.
    pub fn digest(&self) -> Digest {
        Digest(self.inner.digest)
    }

    /// Returns the names of the other nodes that hold a durable copy.
    pub fn replicas(&self) -> Vec<&str> {
        durable_nodes(&self.inner.replicas)
    }

    /// Returns whether the save waited for fewer replicas, because a node was down or the cluster has too few members.
    /// The cluster makes the missing copies later.
    pub fn is_degraded(&self) -> bool {
        self.is_degraded
    }

    /// Returns messages for a person about a saved directory: links that lead out of it, and files that grew while it
    /// was read.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns whether the version is in global storage.
    pub fn is_archived(&self) -> bool {
        self.inner.archived
    }
}
