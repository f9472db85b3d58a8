//! `cairnd`: runs one node of a cluster, or a whole local cluster for testing.
//!
//! - `args`: the command line;
//! - `init`, `join`, `start`: set up and run a node; `data_dir`: its data directory; `owner`: the user who owns it;
//!   `role`: the role that it joined with; `logs`: logging; `descriptors`: the limit on open files; `spool`:
//!   leftovers of dead clients, and the status of agents;
//! - `access`: the keys with which a node creates or joins a cluster; `local_keys`: the keys for local users;
//! - `recover`: creates a new cluster from a node of a lost one; `former`: the lost cluster's data in the data
//!   directory; `relocate`: moves that data aside;
//! - `dev`, `demo`: a local cluster on loopback; `cluster`: plans, starts, monitors and stops it;
//! - `crash`: crash points, in test builds;
//! - `config`: checks and prints a configuration; `fsck`: checks a stopped node; `man`: manual pages;
//!   `completions`: shell completions;
//! - `output`: printing; `failure`: errors and exit codes; `durable`: files that survive a power cut; `parent`: exit
//!   with the parent process; `signals`: shutdown signals.

// The binary builds the real `Env` and never runs in the simulation, so it may bypass `Env`.
#![allow(clippy::disallowed_methods)]

mod access;
mod args;
mod cluster;
mod completions;
mod config;
#[cfg(all(feature = "crash-points", debug_assertions))]
mod crash;
mod data_dir;
mod demo;
mod descriptors;
mod dev;
mod durable;
mod failure;
mod former;
mod fsck;
mod init;
mod join;
mod local_keys;
mod logs;
mod man;
mod output;
mod owner;
mod parent;
mod recover;
mod relocate;
mod role;
mod signals;
mod spool;
mod start;

use std::process::ExitCode;

use crate::args::Command;
use crate::failure::Failure;
use crate::output::Format;

/// A request is allocated on one thread and freed on another, which is slow in the C library's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let args = match args::parse() {
        Ok(args) => args,
        Err(code) => return ExitCode::from(code),
    };
    let format = args.output;
    match run(args.command, format).and_then(|code| output::check().map(|()| code)) {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            output::error(&failure, format);
            ExitCode::from(failure.exit)
        }
    }
}

fn run(command: Command, format: Format) -> Result<u8, Failure> {
    if matches!(command, Command::Demo(_) | Command::Dev(_) | Command::Init(_) | Command::Join(_)) {
        local_keys::forbid_public_writes();
    }
    match command {
        Command::Demo(args) => demo::run(args, format),
        Command::Dev(args) => dev::run(args, format),
        Command::Init(args) => init::run(&args, format).map(|()| 0),
        Command::Join(args) => join::run(&args, format).map(|()| 0),
        Command::Start(args) => start::run(&args).map(|()| 0),
        Command::Config { command } => config::run(&command, format).map(|()| 0),
        Command::Recover(args) => recover::run(&args, format).map(|()| 0),
        Command::Fsck(args) => fsck::run(&args, format),
        #[cfg(all(feature = "crash-points", debug_assertions))]
        Command::CrashPoints => Ok(crash::list()),
        Command::Completions { shell } => Ok(completions::run(shell)),
        Command::Man { dir } => man::run(&dir).map(|()| 0),
        Command::DemoApp(args) => demo::app::run(args).map(|()| 0),
    }
}

/// Builds the runtime for every command except `start`. It is single-threaded because a child gets its parent-death
/// signal when the spawning *thread* exits, and the main thread lasts as long as the process.
fn small_runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let built = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(16).build();
    built.map_err(|e| Failure::new(format!("cannot start: {e}")))
}
