//! Arguments of the hidden commands through which `cairn` uses a bucket.

use std::path::PathBuf;

use cairn_client_protocol::api::history::Which;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use cairn_store::steering::Labels;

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

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct RemovalArgs {
    /// Also delete the versions.
    #[arg(long)]
    pub(crate) purge: bool,
    /// Ignore the hold of a cluster.
    #[arg(long)]
    pub(crate) take_over: bool,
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
    /// Print one line of JSON: the newest version that was saved by a time and has these labels, or an error.
    Find {
        #[command(flatten)]
        store: StoreArgs,
        /// Name of the segment.
        name: Name,
        /// Time, in milliseconds since 1970.
        time: u64,
        /// Labels, as a JSON object.
        #[arg(value_parser = |text: &str| serde_json::from_str::<Labels>(text))]
        labels: Labels,
    },
    /// Pin a version, and print one line of JSON.
    Pin {
        #[command(flatten)]
        store: StoreArgs,
        /// Name of the segment.
        name: Name,
        /// Number of the version.
        #[arg(value_parser = |text: &str| text.parse().map(Version))]
        version: Version,
    },
    /// Unpin a version or all, and print one line of JSON.
    Unpin {
        #[command(flatten)]
        store: StoreArgs,
        /// Name of the segment.
        name: Name,
        /// Number of the version.
        #[arg(value_parser = |text: &str| text.parse().map(Version))]
        version: Option<Version>,
    },
    /// Remove a name, and print one line of JSON.
    Remove {
        #[command(flatten)]
        store: StoreArgs,
        #[command(flatten)]
        removal: RemovalArgs,
        /// Only check the removal, and print the pinned versions and the lease on the head.
        #[arg(long)]
        check: bool,
        /// Name of the segment.
        name: Name,
    },
    /// Print a new key.
    Key {
        /// Put it at the start of this key file instead.
        rotate: Option<PathBuf>,
    },
}
