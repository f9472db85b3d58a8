//! Arguments of the guard and of its ward.

use std::ffi::OsString;
use std::path::PathBuf;

use nix::unistd::{Uid, User};
use rustix::process::Signal;

use crate::address::Address;
use crate::slice::Slice;

/// Arguments of the guard, the process that supervises the command for the agent.
#[derive(Debug, clap::Args)]
pub struct GuardArgs {
    /// File to lock, so that each node runs at most one guard per name.
    #[arg(long)]
    pub(crate) lock: PathBuf,
    /// Working directory of the command.
    #[arg(long)]
    pub(crate) folder: Option<PathBuf>,
    /// The agent's mount, which is aborted if it keeps killed processes from exiting.
    #[arg(long)]
    pub(crate) mount: Option<PathBuf>,
    /// Process id of the agent, which is killed if its mount cannot be aborted.
    #[arg(long)]
    pub(crate) agent: Option<i32>,
    /// Number of the signal that asks the command to stop.
    #[arg(long, default_value_t = Signal::TERM.as_raw())]
    pub(crate) stop_signal: i32,
    /// Freeze the command while its lease is in doubt.
    #[arg(long)]
    pub(crate) freeze: bool,
    /// User of the command.
    #[arg(long)]
    pub(crate) user: Option<String>,
    /// Address that this machine has while the command runs.
    #[arg(long)]
    pub(crate) address: Vec<Address>,
    #[command(flatten)]
    pub(crate) slice: Option<Slice>,
    /// Command to run.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// Arguments of the ward, the process that the guard starts and that executes the command.
#[derive(Debug, clap::Args)]
pub struct WardArgs {
    /// Process id of the guard. The command is killed when this process exits.
    #[arg(long)]
    pub(crate) parent: i32,
    /// User of the command.
    #[arg(long, value_parser = find_user)]
    pub(crate) user: Option<User>,
    /// Keep the capabilities that the guard has for an address from the command.
    #[arg(long)]
    pub(crate) has_address: bool,
    /// Working directory of the command.
    #[arg(long)]
    pub(crate) folder: Option<PathBuf>,
    /// Command to run.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// Finds a user of this machine by name or number.
pub fn find_user(name: &str) -> Result<User, String> {
    let by_number = || User::from_uid(Uid::from_raw(name.parse().ok()?)).ok()?;
    User::from_name(name).ok().flatten().or_else(by_number).ok_or_else(|| "this machine has no such user".into())
}
