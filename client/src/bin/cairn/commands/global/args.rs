//! Arguments of `cairn global`.

use std::path::PathBuf;

use cairn_client_terminal::values::path;
use cairn_store::id::ClusterId;
use clap::Subcommand;

use crate::commands::recovery::args::RestoreOptions;

#[derive(Debug, Subcommand)]
pub(crate) enum GlobalCommand {
    /// Show which nodes can reach global storage, what it holds, and pending uploads.
    Status,
    /// Download the newest backup of a cluster's metadata, for `cairn meta restore`.
    ///
    /// Later changes that the cluster's manifests record are added to the backup.
    Backup(StoredArgs),
    /// Restore a new cluster from another cluster's manifests in global storage.
    ///
    /// The new cluster must have no segments. Safe to repeat. If a metadata backup exists, prefer `cairn global
    /// backup` and `cairn meta restore`: they also restore pins and versions that are not archived.
    ///
    /// Asks for confirmation on a terminal. Without a terminal it proceeds, even without --yes.
    Adopt(AdoptArgs),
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
    /// Cluster whose manifests to adopt. Required if global storage holds more than one other cluster.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<ClusterId>,
    #[command(flatten)]
    pub(crate) options: RestoreOptions,
}
