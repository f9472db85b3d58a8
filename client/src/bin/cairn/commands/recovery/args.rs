//! Arguments of `cairn meta`, `cairn cluster recover` and `cairn cluster recovery`.

use std::path::PathBuf;

use cairn_client_terminal::values::path;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum MetaCommand {
    /// Write all names, versions and digests to a file. Segment data is not included.
    Backup(BackupArgs),
    /// Verify a backup and show what it contains.
    Inspect(InspectArgs),
    /// Restore a backup into a new cluster that has no segments. Safe to repeat.
    ///
    /// Nodes that join with their old data directories (`cairnd join --adopt`) supply the copies. Restored segments
    /// have no owner. `cairn claim` gives them one, in an epoch higher than any before.
    ///
    /// Asks for confirmation on a terminal. Without a terminal it needs --yes.
    Restore(RestoreArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// Configuration file of the node, in TOML.
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) config: PathBuf,
    /// Set a configuration key, overriding the file and the environment. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Show which metadata this node has and what may be lost, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecoveryArgs {
    /// End the recovery. The cluster resumes deleting orphaned copies and repairing under-replicated versions.
    #[arg(long)]
    pub(crate) end: bool,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long, requires = "end")]
    pub(crate) yes: bool,
    /// Show the progress of the recovery without ending it.
    #[arg(long, requires = "end")]
    pub(crate) dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// File to write, or - for standard output.
    #[arg(value_parser = path())]
    pub(crate) file: PathBuf,
    /// Overwrite FILE if it exists.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Backup file, or - for standard input.
    #[arg(value_parser = path())]
    pub(crate) file: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// Backup file to restore.
    #[arg(value_parser = path())]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) options: RestoreOptions,
}

/// Limit of `--above-epoch`, which keeps epochs exact as JSON numbers.
const EPOCH_MAX: u64 = 1 << 52;

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreOptions {
    /// Start above the epochs of a discarded cluster that was restored earlier. Give any epoch that it issued.
    #[arg(long, value_name = "EPOCH", value_parser = clap::value_parser!(u64).range(..=EPOCH_MAX))]
    pub(crate) above_epoch: Option<u64>,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Show what would be restored, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
}
