//! Arguments of `cairn attend` and `cairn order`, which the Pacemaker resource agent uses.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_terminal::save_args::CopiesArgs;
use cairn_client_terminal::values::{lease, state_path};
use cairn_store::name::Name;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::args::Every;

/// Arguments of `cairn attend`.
#[derive(Debug, clap::Args)]
pub struct AttendArgs {
    /// Segment to follow, and to own while the agent is promoted.
    pub(crate) name: Name,
    /// Path of the application's state. PATH.epoch holds the epoch while the agent is promoted.
    #[arg(long, value_name = "PATH", value_parser = state_path())]
    pub(crate) state: PathBuf,
    /// Socket to create for `cairn order`, in a directory that only this user can access.
    #[arg(long, value_name = "SOCKET")]
    pub(crate) control: PathBuf,
    /// Interval between saves.
    #[arg(long, value_name = "TIME|never", default_value = "10s")]
    pub(crate) every: Every,
    /// Lease duration. Default: own the name without a lease.
    #[arg(long, value_name = "TIME", value_parser = lease)]
    pub(crate) lease: Option<Duration>,
    #[command(flatten)]
    #[expect(missing_docs, reason = "clap would add them to the help")]
    pub copies: CopiesArgs,
    /// Claim the name again and save the state. Use this after a promoted agent was killed.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Only check the arguments. Exits with 2 if they are invalid, and with another non-zero code if they do not work
    /// on this machine.
    #[arg(long)]
    pub(crate) check: bool,
}

/// Arguments of `cairn order`.
#[derive(Debug, clap::Args)]
pub struct OrderArgs {
    /// Order to send to the agent.
    #[arg(value_enum)]
    pub(crate) order: OrderArg,
    /// Control socket of the agent.
    pub(crate) control: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderArg {
    /// Report the role.
    Status,
    /// Report the role once the newest version is on this machine.
    Receive,
    Promote,
    Demote,
}
