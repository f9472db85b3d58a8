//! `cairn --call`: one call in a process of its own, behind a wrapper that passes only arguments and standard streams.
//!
//! The output is that of `--output jsonl`. Standard error also gets empty lines as heartbeats, and `{"exit":CODE}` at
//! the end, because the caller may never see the exit status.

use std::io::{self, Write};

use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;

use super::calls::HEARTBEAT_INTERVAL;
use super::workers::Workers;
use crate::args::Args;
use crate::{CLEANUP_TIMEOUT, run_until_signal};

/// The exit code that a shell reports after SIGPIPE.
const EXIT_WITHOUT_READER: u8 = 141;

/// Runs a command, and returns its exit code.
pub(crate) fn run(args: Args) -> u8 {
    let output = Output::of_single_call();
    let exit = output.exit_code(supervise(args, &output));
    // A failed write to stderr cannot be reported.
    let _ = io::stderr().write_all(format!("{{\"exit\":{exit}}}\n").as_bytes());
    exit
}

fn supervise(args: Args, output: &Output) -> Result<u8, Report> {
    let (runtime, workers) = Workers::start().map_err(Report::io("cannot start the async runtime"))?;
    let limit = Workers::limit_for(&args);
    let done = runtime.block_on(async {
        tokio::select! {
            biased;
            done = run_until_signal(args, output) => done,
            report = workers.until_hung(limit) => Err(report),
            () = send_heartbeats() => Err(Report::interrupted(EXIT_WITHOUT_READER)),
        }
    });
    runtime.shutdown_timeout(CLEANUP_TIMEOUT);
    done
}

/// Sends heartbeats until the caller has ended.
async fn send_heartbeats() {
    while io::stderr().write_all(b"\n").is_ok() {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}
