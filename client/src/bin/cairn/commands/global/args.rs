//! Arguments of `cairn global`.

use std::path::PathBuf;

use cairn_client_host::bucket::store_url;
use cairn_client_terminal::values::path;
use cairn_store::id::ClusterId;
use cairn_store::name::Name;
use clap::Subcommand;

use crate::commands::recovery::args::RestoreOptions;

#[derive(Debug, Subcommand)]
pub(crate) enum GlobalCommand {
    /// Show which nodes can reach global storage, what it holds, and pending uploads.
    Status,
    /// Download the newest backup of a cluster's metadata, for `cairn meta restore`.
    ///
    /// Later changes that the cluster's manifests and histories record are added to the backup. The file is not
    /// encrypted. Exits with 4 if the cluster has no global storage, or if the node's global.key cannot open the backup.
    Backup(StoredArgs),
    /// Restore a new cluster from another cluster's uploads, or continue one name's history.
    ///
    /// Without NAME, the new cluster must have no segments. Safe to repeat. If a metadata backup exists, prefer
    /// `cairn global backup` and `cairn meta restore`: they also restore pins and versions that are not archived.
    ///
    /// Asks for confirmation on a terminal. Without a terminal it proceeds, even without --yes.
    ///
    /// Without global storage, the command exits with 4, or with 2 if NAME is given.
    Adopt(AdoptArgs),
    /// Print a new key that encrypts histories, for CAIRN_GLOBAL_KEY or global.key.
    ///
    /// The key is printed as plain text in every output format.
    Key {
        /// Add the key to FILE instead. It encrypts from the next start on, and the former keys still decrypt.
        #[arg(long, value_name = "FILE", value_parser = path())]
        rotate: Option<PathBuf>,
    },
    /// Check the histories in a bucket or a directory, without a cluster.
    ///
    /// Downloads every object, checks that each kept version can be restored, and rebuilds the newest. Exits with 6 if
    /// anything is unreadable or missing.
    Verify(VerifyArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    /// Bucket or directory to check.
    #[arg(value_parser = store_url)]
    pub(crate) url: String,
    /// Names to check. Default: all.
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<Name>,
    /// First rebuild a missing, damaged or stale head from the other objects. Stop the writers of these names before.
    #[arg(long, requires = "names")]
    pub(crate) repair: bool,
    /// The data has no encryption key.
    #[arg(long)]
    pub(crate) unencrypted: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StoredArgs {
    /// File to write, or - for standard output.
    #[arg(value_parser = path())]
    pub(crate) file: PathBuf,
    /// Cluster whose backup to download. Required if global storage holds more than one other cluster.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<ClusterId>,
    /// Overwrite FILE if it exists.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AdoptArgs {
    /// Import the newest version of this name from its history, and continue that history. The cluster keeps running.
    #[arg(conflicts_with_all = ["cluster", "above_epoch", "dry_run"])]
    pub(crate) name: Option<Name>,
    /// With NAME: take the history from another cluster, and remove this cluster's own versions if they differ.
    #[arg(long, requires = "name")]
    pub(crate) force: bool,
    /// Cluster whose manifests to adopt. Required if global storage holds more than one other cluster.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<ClusterId>,
    #[command(flatten)]
    pub(crate) options: RestoreOptions,
}
