//! Arguments of the guard and of its ward.

use std::ffi::OsString;
use std::path::PathBuf;

use rustix::process::Signal;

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
    /// Working directory of the command.
    #[arg(long)]
    pub(crate) folder: Option<PathBuf>,
    /// Command to run.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}
