//! Arguments of `cairn node`.

use cairn_client_protocol::api::NodeState;
use cairn_store::node::NodeName;
use clap::{Subcommand, ValueEnum};

use crate::commands::access::args::InviteArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes.
    Ls(NodeLsArgs),
    /// Show the details of a node.
    Show(NodeNameArgs),
    /// Print the command with which one new node can join.
    Invite(InviteArgs),
    /// Move all copies and ownership off a node.
    ///
    /// The node's segments have no owner until they are claimed again. The command waits until the node is empty, and
    /// reports anything that blocks the drain. The drain continues if the command is interrupted or times out.
    Drain(DrainArgs),
    /// Stop draining a node, so that it accepts copies again.
    Undrain(NodeNameArgs),
    /// Remove a node from the cluster permanently.
    ///
    /// Its machine can join again as a new node, with an empty data directory. The removal is refused if the node
    /// holds the last good copy of a version, or if too few voters would be up afterwards.
    Remove(NodeRemoveArgs),
    /// Exit with 0 if a node can be stopped now; otherwise print the reasons and exit with 1.
    Check(NodeCheckArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeLsArgs {
    /// List only nodes in this state.
    #[arg(long, value_enum)]
    pub(crate) state: Option<StateArg>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeNameArgs {
    /// Name of the node.
    pub(crate) node: NodeName,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DrainArgs {
    /// Node to drain.
    pub(crate) node: NodeName,
    /// Start the drain and return without waiting.
    #[arg(long)]
    pub(crate) detach: bool,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Show what would be moved, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeRemoveArgs {
    /// Node to remove.
    pub(crate) node: NodeName,
    /// Remove a node that is down even if it holds the last copy of a version. Such versions are lost.
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Show what would be lost, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeCheckArgs {
    /// Node to check.
    pub(crate) node: NodeName,
    /// Check whether the node can be stopped temporarily. This is the default.
    #[arg(long)]
    maintenance: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum StateArg {
    Up,
    Down,
    Draining,
}

impl From<StateArg> for NodeState {
    fn from(state: StateArg) -> Self {
        match state {
            StateArg::Up => Self::Up,
            StateArg::Down => Self::Down,
            StateArg::Draining => Self::Draining,
        }
    }
}
