//! `cairn service` installs an agent as a unit of systemd. `cairn supervise` runs containers and other units under it.
//!
//! ```text
//! cairn service add ──► cairn-run@NAME.service ──► agent ──► guard ──► cairn supervise ──► Docker, Podman or systemd
//!                                                              └──freezes and kills──► the slice ◄──starts──┘
//! ```
//!
//! No code here is needed to stop an application in time: the guard does that through its
//! [slice](cairn_client_guard::slice).
//!
//! - [`args`]: the flags; `add`, `remove`: the commands; `checks`: the checks before an installation; `files`: its files;
//! - `supervise`: one run of a `workload`, which is a `unit`, a [`run_command`] or a `compose` project with its [`env_file`];
//! - `engine`: Docker and Podman; `volumes`: moves named volumes into the state; `mounts`: checks what containers write to;
//!   `coverage`: finds out which of their mounts are saved;
//! - `agent`: checks around `cairn run`, such as that of the `installation`; `flows`: leads UDP clients to a new container; `tool`: runs other programs.

mod add;
mod agent;
pub mod args;
mod checks;
mod compose;
mod coverage;
mod engine;
pub mod env_file;
mod files;
mod flows;
mod installation;
mod mounts;
mod remove;
pub mod run_command;
mod supervise;
mod tool;
mod unit;
mod volumes;
mod workload;

use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;

pub use agent::run_agent;
use args::ServiceCommand;
pub use installation::print_outline;
pub use supervise::supervise;
pub use unit::script::leaves_containers;

/// Runs `cairn service`, and returns its exit code.
pub async fn run(globals: &Globals, command: ServiceCommand, output: &Output) -> Result<u8, Report> {
    match command {
        ServiceCommand::Add(args) => Box::pin(add::run(globals, *args, output)).await?,
        ServiceCommand::Rm { name } => remove::run(&name, output).await?,
    }
    Ok(0)
}
