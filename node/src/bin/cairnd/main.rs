//! `cairnd`: runs one node of a cluster, or a whole local cluster for testing.
//!
//! - `args`: the command line; `commands`: one module for each command;
//! - `config_file`: finds the configuration; `route`: finds this machine's address;
//! - `data_dir`: a node's data directory; `process`: the set-up of its process;
//! - `output`: printing; `logs`: logging; `failure`: errors and exit codes.

// The binary builds the real `Env` and never runs in the simulation, so it may bypass `Env`.
#![allow(clippy::disallowed_methods)]

mod args;
mod commands;
mod config_file;
mod data_dir;
mod failure;
mod logs;
mod output;
mod process;
mod route;

use std::process::ExitCode;

use cairn_client_protocol::input::credentials::Environment;

use crate::args::Command;
use crate::commands::{
    completions, config, demo, dev, embedded, export, fsck, history, init, join, man, own_address, recover, start, up,
};
use crate::data_dir::local_keys;
use crate::failure::Failure;
use crate::output::Format;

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
    if matches!(command, Command::Demo(_) | Command::Dev(_) | Command::Up(_) | Command::Init(_) | Command::Join(_)) {
        local_keys::forbid_public_writes();
    }
    match command {
        Command::Demo(args) => demo::run(args, format),
        Command::Dev(args) => dev::run(args, format),
        Command::Up(args) => up::run(&args, format).map(|()| 0),
        Command::Init(args) => init::run(&args, format).map(|()| 0),
        Command::Join(args) => join::run(&args, format).map(|()| 0),
        Command::Start(args) => start::run(&args).map(|()| 0),
        Command::Config { command } => config::run(&command, format).map(|()| 0),
        Command::Recover(args) => recover::run(&args, format).map(|()| 0),
        Command::Fsck(args) => fsck::run(&args, format),
        Command::Export(args) => export::run(&args, format),
        #[cfg(all(feature = "crash-points", debug_assertions))]
        Command::CrashPoints => Ok(process::crash::list()),
        Command::Completions { shell } => Ok(completions::run(shell)),
        Command::Man { dir } => man::run(&dir).map(|()| 0),
        Command::OwnAddress(args) => own_address::run(&args).map(|()| 0),
        Command::Embedded(args) => embedded::run(&args),
        Command::History { command } => history::run(command, format).map_err(|failure| Failure {
            hint: Environment::current().complete_hint(&failure.message, failure.hint),
            ..failure
        }),
        Command::DemoApp(args) => demo::app::run(args).map(|()| 0),
    }
}

/// Builds the runtime for every command except `start`. It is single-threaded because a child gets its parent-death
/// signal when the spawning *thread* exits, and the main thread lasts as long as the process.
fn small_runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let built = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(16).build();
    built.map_err(|e| Failure::new(format!("cannot start: {e}")))
}
