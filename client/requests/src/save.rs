//! Saving: the client puts a file, stream or tree into a node's spool, then polls the node until the save is
//! done.
//!
//! An attempt connects, sends a hello, puts the file into *that* node's spool and polls
//! a [`Save`](cairn_client_protocol::api::file::Save). After a lost connection, a new attempt uses the same request id. It spools the
//! file again only if it reaches a different node. All spooled files are removed at the end, whatever the outcome.
//!
//! - `job`: the state of a save and its attempts. `stream`: sources that can be read only once.
//! - `route`: chooses between the local spool and an `upload`.
//! - `owner`: claims the name first, on request.
//! - `degrade`: saving with fewer copies while a node is down.
//! - `synced`: the save of a directory that an agent with `--sync` serves.
//! - `omitted`: the warnings during an unfinished upgrade.

mod degrade;
mod job;
mod omitted;
mod owner;
mod payload;
mod route;
mod stream;
mod synced;
mod upload;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_files::synced::SyncedState;
use cairn_client_files::tree::Selection;
use cairn_client_protocol::api::file::{Base, SaveDetails};
use cairn_client_protocol::api::{SaveRequest, Saved};
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::limits::check_save;
use cairn_client_protocol::request_id;
use cairn_store::archive::Policy;
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Ack, Epoch, KEEP_DEFAULT, Kind, Version};
use futures::future::BoxFuture;

use crate::connection::Client;
use crate::progress::Observer;
use crate::spool::Spooled;
use job::SaveJob;
use omitted::Omissions;

pub use payload::Payload;

/// The content to save.
pub enum Source {
    /// A regular file.
    File {
        /// The file's path.
        path: PathBuf,
        /// Move the file instead of copying it. It is restored if the save fails.
        take: bool,
    },
    /// A file that the application wrote into the spool, with [`Spool::writer`](crate::spool::Spool::writer).
    Spooled(Spooled),
    /// A stream, which is read to its end and written to the spool first.
    Stream(Box<dyn Read + Send>),
    /// A directory tree, which is written to the spool as a tar stream first.
    Tree(PathBuf),
}

impl Source {
    /// Creates a source that reads from `stream`.
    pub fn stream(stream: impl Read + Send + 'static) -> Self {
        Self::Stream(Box::new(stream))
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, take } => f.debug_struct("File").field("path", path).field("take", take).finish(),
            Self::Spooled(spooled) => f.debug_tuple("Spooled").field(spooled).finish(),
            Self::Stream(_) => f.write_str("Stream"),
            Self::Tree(path) => f.debug_tuple("Tree").field(path).finish(),
        }
    }
}

/// Content in memory. Up to [`INLINE_BYTES_MAX`](cairn_client_protocol::api::file::INLINE_BYTES_MAX) travel in the request
/// itself, unless the save is an upload.
#[derive(Clone)]
pub struct InMemory {
    /// The kind of the version.
    pub kind: Kind,
    /// The content, or with [`SaveOptions::parent`] the patch.
    pub bytes: Arc<[u8]>,
    /// The file in the node's spool to which the caller has written the bytes. With `None`, they are sent to the node.
    pub spool_file: Option<String>,
}

impl fmt::Debug for InMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "InMemory({} bytes)", self.bytes.len())
    }
}

/// Options of [`Client::save_version`].
pub struct SaveOptions<S = Source> {
    /// The name to save under. A new name is registered.
    pub name: Name,
    /// The content to save.
    pub source: S,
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
    /// Accept fewer replicas while a node cannot take a copy or the cluster has too few members.
    pub may_degrade: bool,
    /// With `may_degrade`, still fail unless another node has a durable copy.
    pub needs_replica: bool,
    /// With `may_degrade`, need no replica while all nodes that could hold one are down.
    pub allows_single_copy: bool,
    /// Use the space that an embedded node leaves to the program, because that is not running.
    pub may_use_reserve: bool,
    /// The entries to save if the source is a directory.
    pub selection: Selection,
    /// Keep as many versions as before. `keep` then applies only to a new name, or if the node runs
    /// release 0.1.0.
    pub keep_as_before: bool,
    /// The attributes to save with a single file. By default, a [`Source::File`] has its own, and other sources none.
    pub attributes: Option<Attributes>,
    /// Pin the version with its commit, so that no other save can displace it first.
    pub pin: bool,
    /// Send the content over the connection, even if this machine has a node. A [`Source::Spooled`] ignores it.
    pub upload: bool,
    /// Make the node that takes the save the owner first. It stays the owner if the save then fails.
    pub claim: bool,
    /// The digest of the base or else of the newest version, if the source is a
    /// [patch](cairn_store::disk::patch_file_header) of it.
    pub parent: Option<Digest>,
    /// The version that the content resembles. `None` stands for the newest version of the same name.
    pub base: Option<Base>,
}

impl<S> SaveOptions<S> {
    /// Creates options with a new request id that wait for durable copies on two other nodes and keep two versions.
    pub fn new(name: Name, source: S) -> Self {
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
            may_degrade: false,
            needs_replica: false,
            allows_single_copy: false,
            may_use_reserve: false,
            selection: Selection::default(),
            keep_as_before: false,
            attributes: None,
            pin: false,
            upload: false,
            claim: false,
            parent: None,
            base: None,
        }
    }

    /// Returns the same options with another source, and the previous source.
    pub fn with_source<T>(self, source: T) -> (SaveOptions<T>, S) {
        let options = SaveOptions {
            name: self.name,
            source,
            replicas: self.replicas,
            ack: self.ack,
            keep: self.keep,
            if_version: self.if_version,
            epoch: self.epoch,
            labels: self.labels,
            archive: self.archive,
            request: self.request,
            repeats: self.repeats,
            observer: self.observer,
            may_degrade: self.may_degrade,
            needs_replica: self.needs_replica,
            allows_single_copy: self.allows_single_copy,
            may_use_reserve: self.may_use_reserve,
            selection: self.selection,
            keep_as_before: self.keep_as_before,
            attributes: self.attributes,
            pin: self.pin,
            upload: self.upload,
            claim: self.claim,
            parent: self.parent,
            base: self.base,
        };
        (options, self.source)
    }

    /// Converts the source.
    pub fn map_source<T>(self, convert: impl FnOnce(S) -> T) -> SaveOptions<T> {
        let (options, source) = self.with_source(());
        options.with_source(convert(source)).0
    }
}

/// A committed version, and whether it has the copies that were requested.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SaveOutcome {
    /// The committed version.
    pub saved: Saved,
    /// Whether the version was committed with fewer replicas than requested. The cluster creates the missing copies
    /// once nodes can take them.
    pub under_replicated: bool,
    /// The nodes that were down, if the client has had to find them. See also [`Client::down_for`].
    pub down: Vec<NodeName>,
    /// Warnings about the content, such as links that lead out of a directory.
    pub warnings: Vec<String>,
}

impl SaveOptions<()> {
    /// Checks the options against the limits of a save, without a request.
    pub fn check_limits(&self) -> Result<(), Fault> {
        Ok(check_save(&self.request().0)?)
    }

    /// Returns the request for these options. It names no file yet.
    fn request(&self) -> (SaveRequest, SaveDetails) {
        let request = SaveRequest {
            request: self.request,
            wait: Duration::ZERO,
            name: self.name.clone(),
            file: String::new(),
            kind: Kind::File,
            replicas: self.replicas,
            ack: self.ack,
            keep: self.keep,
            if_version: self.if_version,
            epoch: self.epoch,
            labels: self.labels.clone(),
            archive: self.archive,
        };
        let details = SaveDetails {
            keep_as_before: self.keep_as_before,
            attributes: self.attributes.clone(),
            pin: self.pin,
            is_uploaded: false,
            is_private: false,
            copies_newest: false,
            may_degrade: self.may_degrade,
            needs_replica: self.needs_replica,
            allows_single_copy: self.allows_single_copy,
            may_use_reserve: self.may_use_reserve,
            parent: self.parent,
            base: self.base.clone(),
        };
        (request, details)
    }
}

impl Client {
    /// Saves a file, stream or directory through the node on this machine. A machine without a node uploads to the
    /// first endpoint that replies.
    ///
    /// The client's time-out limits the time without progress. Needs a tokio runtime with a blocking thread pool. If
    /// the future is dropped, the spool is still cleaned up, but the node may complete the save.
    pub fn save_version(&self, options: SaveOptions) -> BoxFuture<'_, Result<SaveOutcome, Fault>> {
        Box::pin(async move {
            if let (Source::Tree(path), Some(_)) = (&options.source, options.epoch)
                && let Some(state) = SyncedState::find(path.clone(), options.name.clone()).await?
            {
                return Box::pin(self.save_synced(state, options.map_source(drop))).await;
            }
            let may_degrade = options.may_degrade;
            let omissions = Omissions::of(&options, matches!(options.source, Source::File { .. }));
            omissions.report(self, self.complete(SaveJob::open(options).await?, may_degrade).await).await
        })
    }

    /// Works like [`Client::save_version`], for content in memory.
    pub fn save_from_memory(&self, options: SaveOptions<InMemory>) -> BoxFuture<'_, Result<SaveOutcome, Fault>> {
        Box::pin(async move {
            let may_degrade = options.may_degrade;
            let omissions = Omissions::of(&options, false);
            omissions.report(self, self.complete(SaveJob::in_memory(options), may_degrade).await).await
        })
    }

    fn complete(&self, mut job: SaveJob, may_degrade: bool) -> BoxFuture<'_, Result<SaveOutcome, Fault>> {
        Box::pin(async move {
            let outcome = job.run(self).await;
            let (outcome, down) = if may_degrade { self.degrade(&mut job, outcome).await } else { (outcome, None) };
            let warnings = job.take_warnings();
            let saved = job.end(outcome).await?;
            Ok(SaveOutcome { saved, under_replicated: down.is_some(), down: down.unwrap_or_default(), warnings })
        })
    }
}
