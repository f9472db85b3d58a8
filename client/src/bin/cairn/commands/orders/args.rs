//! Arguments of the commands that steer a segment.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_host::bucket::{Store, store_url};
use cairn_client_protocol::input::duration;
use cairn_client_terminal::values::path;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::KEEP_MAX;
use clap::ArgGroup;

use crate::commands::segments::args::{NamesArgs, WhichArgs};

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("rule").required(true).multiple(true).args(["prefer", "never", "anywhere"]))]
pub(crate) struct PlaceArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    /// Node whose agent goes first in a takeover.
    #[arg(long, value_name = "NODE")]
    pub(crate) prefer: Option<NodeName>,
    /// Nodes that can never claim the name, separated by commas.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub(crate) never: Vec<NodeName>,
    /// Prefer no node, and exclude none.
    #[arg(long, conflicts_with_all = ["prefer", "never"])]
    anywhere: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct MaintenanceArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    /// End the maintenance.
    #[arg(long)]
    pub(crate) end: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("rule").required(true).multiple(true).args(["within", "hourly", "daily", "every", "none", "keep"]))]
pub(crate) struct RetainArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    /// Keep every version that is at most this much older than the newest.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) within: Option<Duration>,
    /// Keep the last version of each of the last N hours that have one.
    #[arg(long, value_name = "N")]
    pub(crate) hourly: Option<u32>,
    /// Keep the last version of each of the last N days, in UTC, that have one.
    #[arg(long, value_name = "N")]
    pub(crate) daily: Option<u32>,
    /// Keep every version whose number is a multiple of K.
    #[arg(long, value_name = "K", value_parser = multiple)]
    pub(crate) every: Option<u64>,
    /// Keep no versions by these rules.
    #[arg(long, conflicts_with_all = ["within", "hourly", "daily", "every"])]
    none: bool,
    /// Change only the number of newest versions to keep, without a save. A later save with --keep changes it again.
    #[arg(long, value_name = "N", conflicts_with_all = ["within", "hourly", "daily", "every", "none"])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(KEEP_MAX)))]
    pub(crate) keep: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// Name of the segment.
    pub(crate) name: Name,
    /// Node to move it to. Default: its preferred node.
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<NodeName>,
    /// Wait until the application is healthy there, and fail if it is not within TIME (default: 2m).
    ///
    /// An application is healthy once its --health check passes or, without a check, once it has run for 5 s. The
    /// command exits with 4 if the application leaves that node, and with 5 on time-out.
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "2m", value_parser = duration::parse)]
    pub(crate) wait_healthy: Option<Duration>,
}

#[derive(Debug, clap::Args)]
#[command(mut_group("which", |which| which.required(true)))]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    #[command(flatten)]
    pub(crate) which: WhichArgs,
    /// Use this file or directory instead of an older version.
    ///
    /// It must have data, and no process may write to it. It is uploaded before the application stops, and stays as it is.
    #[arg(long, value_name = "PATH", value_parser = path(), group = "which", conflicts_with = "prefix")]
    pub(crate) files: Option<PathBuf>,
    /// Roll back the history in this bucket or directory, without a cluster. Stop its agent first.
    #[arg(long, value_name = "URL", value_parser = store_url, conflicts_with = "prefix")]
    to: Option<String>,
    /// With --to: the data has no encryption key.
    #[arg(long, requires = "to")]
    unencrypted: bool,
}

impl RollbackArgs {
    pub(crate) fn store(&self) -> Option<Store> {
        Some(Store { url: self.to.clone()?, unencrypted: self.unencrypted })
    }
}

fn multiple(text: &str) -> Result<u64, &'static str> {
    text.parse()
        .map_err(|_| "expected a number of versions; to keep versions by time, use --within, --hourly or --daily")
}
