//! `cairnd demo`: a save, a node failure and a load, with real processes.
//!
//! - `steps`: the steps and their output;
//! - `app`: the application, a separate process that knows only its node's address;
//! - `compare`: file comparison.
//!
//! Exits with 0 only if the loaded bytes equal the saved bytes.

pub(crate) mod app;
mod compare;
mod steps;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::args::DemoArgs;
use crate::commands::dev::temporary_dir;
use crate::commands::local_cluster::{BasePort, Cluster, ClusterLayout, Spec};
use crate::failure::{Failure, USAGE};
use crate::output::Format;
use crate::process::signals::Signals;
use crate::{output, small_runtime};

pub(crate) fn run(args: DemoArgs, format: Format) -> Result<u8, Failure> {
    let file = match args.file {
        Some(file) => file,
        None => std::env::current_exe().map_err(Failure::io("cannot find the cairnd executable"))?,
    };
    check(&file)?;
    let runtime = small_runtime()?;
    // Install the handlers first, so that a signal cannot skip the clean-up.
    let signals = runtime.block_on(async { Signals::listen() })?;
    let folder = temporary_dir()?;
    let spec = Spec { dir: folder.path(), executors: 3, storage: 1, base: BasePort::Free, capacity: None, set: &[] };
    let mut plan = ClusterLayout::make(&spec)?;
    plan.write()?;
    let ended = runtime.block_on(until_signal(plan, &file, signals, format));
    // The order matters: remove the directory only after all writers have stopped.
    drop(runtime);
    drop(folder);
    ended
}

/// Checks that `file` is readable before anything is created. Opens only regular files, because a FIFO would block.
fn check(file: &Path) -> Result<(), Failure> {
    let regular = fs::metadata(file).and_then(|found| match found.is_file() {
        true => File::open(file).map(drop),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")),
    });
    let hint = "specify a readable file, or omit it to save the cairnd executable";
    regular.map_err(|error| Failure::io(file.display())(error).exit(USAGE).hint(hint))
}

async fn until_signal(plan: ClusterLayout, file: &Path, mut signals: Signals, format: Format) -> Result<u8, Failure> {
    let file: PathBuf = std::path::absolute(file).map_err(Failure::io(file.display()))?;
    let mut cluster = Cluster::new(plan)?;
    let ended = tokio::select! {
        result = steps::run(&mut cluster, &file, format) => Ok(result),
        code = signals.next() => Err(code),
    };
    cluster.stop().await;
    let summary = match ended {
        Ok(result) => result?,
        Err(code) => return Ok(code),
    };
    output::line(&match format {
        Format::Table => format!(
            "\nAll processes have exited, and the temporary directory is removed.\n\n\
             Next, start a cluster of your own. It prints commands to try:\n  {}",
            next_commands().join("\n  ")
        ),
        Format::Json => format!("{summary:#}"),
        Format::Jsonl => summary.to_string(),
    });
    Ok(0)
}

/// Returns the shell commands that lead from the demo to a running `cairnd dev`.
fn next_commands() -> Vec<String> {
    let program = std::env::current_exe().unwrap_or_default();
    let mut commands = Vec::new();
    if let Some(dir) = program.parent() {
        // `cargo run` sets this variable, and builds only `cairnd`. The directory is named after the profile.
        if std::env::var_os("CARGO_MANIFEST_DIR").is_some() {
            commands.push(match dir.file_name().and_then(|name| name.to_str()) {
                None | Some("debug") => "cargo build".to_owned(),
                Some(profile) => format!("cargo build --profile {profile}"),
            });
        }
        let path = std::env::var_os("PATH").unwrap_or_default();
        if !std::env::split_paths(&path).any(|listed| listed == dir) {
            commands.push(format!("export PATH=\"{}:$PATH\"", dir.display()));
        }
    }
    commands.push("cairnd dev".to_owned());
    commands
}
