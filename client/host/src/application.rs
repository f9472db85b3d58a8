//! An application, as its agent receives it.

use std::time::Duration;

use cairn_client_files::tree::Owner;
use cairn_client_guard::child::Program;

use crate::findings::InstallationWatch;
use crate::hook::HookCommands;

/// The application that an agent runs. Under a cluster manager, it is the default: there is none.
#[derive(Clone, Default)]
pub struct Application<W = Program> {
    /// The processes that use the state.
    pub workload: W,
    /// The user's hooks.
    pub hooks: HookCommands,
    /// Longest pause of the command.
    pub pause_max: Duration,
    /// The user and group that own a loaded state.
    pub owner: Owner,
    /// Its presence on this machine. `None` if a cluster manager provides it.
    pub installation: Option<InstallationWatch>,
}
