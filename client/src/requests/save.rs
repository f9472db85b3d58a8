//! Saving: the client puts a file, stream or tree into a node's spool, then polls the node until the save is
//! done.
//!
//! An attempt connects, sends a hello, puts the file into *that* node's spool and polls
//! a [`Save`](crate::protocol::api::file::Save). After a lost connection, a new attempt uses the same request id. It spools the
//! file again only if it reaches a different node. All spooled files are removed at the end, whatever the outcome.
//!
//! - `job`: the state of a save and its attempts. `supply`: sources that can be read only once.
//! - `route`: chooses between the local spool and an `upload`.
//! - `degrade`: saving with fewer copies while a node is down.

mod degrade;
mod job;
mod route;
mod stream;
mod upload;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::path::PathBuf;

use cairn_store::archive::Policy;
use cairn_store::attributes::Attributes;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::{Ack, Epoch, KEEP_DEFAULT, Version};

use crate::connection::Client;
use crate::files::tree::Selection;
use crate::protocol::api::Saved;
use crate::protocol::fault::Fault;
use crate::protocol::request_id;
use crate::requests::progress::Observer;
use crate::requests::spool::Spooled;
use job::SaveJob;

pub use degrade::Degraded;

/// The content to save.
pub enum Source {
    /// A regular file.
    File {
        /// The file's path.
        path: PathBuf,
        /// Move the file instead of copying it. It is restored if the save fails.
        take: bool,
    },
    /// A file that the application wrote into the spool, with [`Spool::writer`](crate::requests::spool::Spool::writer).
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

/// The options of [`Client::save_with`] that [`SaveOptions`] lacks, because its fields are those of release 0.1.0.
#[derive(Clone, Debug, Default)]
pub struct MoreOptions {
    /// Accept one copy on another node while a node is down, as [`Client::save_degraded`] does.
    pub may_degrade: bool,
    /// The entries to save if the source is a directory.
    pub selection: Selection,
    /// Keep as many versions as before. [`SaveOptions::keep`] then applies only to a new name, or if the node runs
    /// release 0.1.0.
    pub keep_as_before: bool,
    /// The attributes to save with a single file. By default, a [`Source::File`] has its own, and other sources none.
    pub attributes: Option<Attributes>,
    /// Pin the version with its commit, so that no other save can displace it first.
    pub pin: bool,
    /// Send the content over the connection, even if this machine has a node. A [`Source::Spooled`] ignores it.
    pub upload: bool,
}

impl Client {
    /// Saves a file, stream or directory through the node on this machine. A machine without a node uploads to the
    /// first endpoint that replies.
    ///
    /// The client's time-out limits the time without progress. Needs a tokio runtime with a blocking thread pool. If
    /// the future is dropped, the spool is still cleaned up, but the node may complete the save.
    ///
    /// ```no_run
    /// # async fn example(client: cairn_client::connection::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use cairn_client::protocol::api::Code;
    /// use cairn_client::protocol::fault::Fault;
    /// use cairn_client::requests::save::{SaveOptions, Source};
    ///
    /// let source = Source::File { path: "state.db".into(), take: false };
    /// let options = SaveOptions { replicas: 1, ..SaveOptions::new("jobs/one".parse()?, source) };
    /// match client.save(options).await {
    ///     Ok(saved) => println!("version {} is durable on {} nodes", saved.version, saved.replicas.len() + 1),
    ///     Err(Fault::Request(error)) if error.code == Code::Conflict => println!("another node owns it: {error}"),
    ///     Err(fault) => return Err(fault.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn save(&self, options: SaveOptions) -> Result<Saved, Fault> {
        let mut job = SaveJob::open(options, MoreOptions::default()).await?;
        let outcome = job.run(self).await;
        for warning in job.take_warnings() {
            tracing::warn!("{warning}");
        }
        job.end(outcome).await
    }
}
