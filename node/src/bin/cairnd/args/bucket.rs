//! Arguments of the hidden commands through which `cairn` uses a bucket.

use std::path::PathBuf;

use cairn_client_protocol::api::history::Which;
use cairn_store::name::Name;

#[derive(Debug, clap::Args)]
pub(crate) struct StoreArgs {
    /// URL of the store, or the absolute path of a directory.
    #[arg(long)]
    pub(crate) url: String,
    /// Use no key.
    #[arg(long)]
    pub(crate) unencrypted: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct EmbeddedArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,
    /// Data directory.
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// Lease on each head, in milliseconds. Without it, the node only reads the store.
    #[arg(long)]
    pub(crate) lease_ms: Option<u64>,
    /// Replace the head for each renewal of an agent's lease.
    #[arg(long)]
    pub(crate) fenced: bool,
    /// Acknowledge only uploaded saves, and delete the histories of removed names.
    #[arg(long, conflicts_with = "fenced")]
    pub(crate) mirrored: bool,
    /// Start although the store is a missing directory, if the data directory already has a store.
    #[arg(long, conflicts_with = "fenced")]
    pub(crate) offline: bool,
    /// Refuse to create the data directory for a store that was never used.
    #[arg(long)]
    pub(crate) must_exist: bool,
    /// Also refuse that for a store that lacks this name.
    #[arg(long, requires = "must_exist")]
    pub(crate) name: Option<Name>,
    /// Set a configuration key.
    #[arg(long)]
    pub(crate) set: Vec<String>,
    /// Exit immediately when the parent process PID exits.
    #[arg(long, value_name = "PID")]
    pub(crate) die_with_parent: u32,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum HistoryCommand {
    /// List the versions of a name.
    List {
        #[command(flatten)]
        store: StoreArgs,
        /// Earliest time, in milliseconds since 1970.
        #[arg(long, default_value_t = 0)]
        since: u64,
        /// Name of the segment.
        name: Name,
    },
    /// Check every object of these names, or of all.
    Verify {
        #[command(flatten)]
        store: StoreArgs,
        /// Rebuild lost or stale heads first.
        #[arg(long)]
        repair: bool,
        /// Names of the segments.
        names: Vec<Name>,
    },
    /// Print one line of JSON: the names that have a version and the removed ones, or an error.
    Names(StoreArgs),
    /// Print one line of JSON: the description of a name's newest version, or an error.
    Newest {
        #[command(flatten)]
        store: StoreArgs,
        /// Name of the segment.
        name: Name,
    },
    /// Print one line of JSON: an error if a version is a checkpoint without all its parts.
    CheckParts {
        #[command(flatten)]
        store: StoreArgs,
        /// Name of the segment.
        name: Name,
        /// Version, in the JSON of a request.
        #[arg(value_parser = |text: &str| serde_json::from_str::<Which>(text))]
        which: Which,
    },
    /// Print a new key.
    Key {
        /// Put it at the start of this key file instead.
        rotate: Option<PathBuf>,
    },
}
