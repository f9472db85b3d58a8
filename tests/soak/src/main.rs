//! `soak`: injects faults into a cluster of real processes on real disks, and checks that no acknowledged data is
//! lost.
//!
//! - `args`: the command line; `report`: the final report;
//! - `namespaces`: private mount and network namespaces;
//! - `ground`: state shared by all soaks: the directory, the random generator, the history and the checker;
//! - `terms`: the leader of each term; `rounds`: the loop for temporary faults; `tracer`: system call fault
//!   injection;
//! - `load`, `recorder`: the clients and their history; `checker`: the simulation's invariants, from the outside;
//! - `recover`: the crash points of a recovery;
//! - the remaining modules: one kind of fault each.
//!
//! The soak's processes, mounts and networks are removed however it exits.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is reported as a failed soak"
)]

mod args;
mod checker;
mod crash;
mod eio;
mod failover;
mod full;
mod ground;
mod kill;
mod load;
mod namespaces;
mod partition;
mod power;
mod recorder;
mod recover;
mod report;
mod rounds;
mod slow;
mod stall;
mod terms;
mod tracer;

use std::process::ExitCode;

use cairn_tests::{bins, wait};
use clap::Parser;

use args::{Args, FaultKind};
use ground::Ground;
use report::Report;

/// Exit code if the soak cannot run on this machine. It is not 0, because nothing was verified.
const SKIPPED: u8 = 77;

fn main() -> ExitCode {
    // Read the path before building: the build may replace this executable, which invalidates the path.
    let own = std::env::current_exe().expect("the path of this executable is known");
    let args = Args::parse();
    if let Some(programs) = &args.programs {
        bins::take_from(programs);
    }
    if let Err(error) = listen() {
        report::note(&format!("cannot install signal handlers: {error}"));
    }
    let seed = args.seed.unwrap_or_else(|| uuid::Uuid::now_v7().as_u128() as u64 % 1_000_000_000);
    // Power cuts need small logs, which only a build with crash points supports.
    if matches!(args.trouble, FaultKind::Crash(_) | FaultKind::Power(_)) && args.programs.is_none() {
        bins::with_crash_points();
    }
    let programs = bins::folder();
    match namespaces::enter(&args.trouble, &own) {
        namespaces::Entered::Here => {}
        namespaces::Entered::Done(code) => return code,
        namespaces::Entered::Impossible(why) => {
            let mut report = Report::new(args.trouble.name(), seed);
            report.skipped = Some(why);
            report.print(args.output);
            return ExitCode::from(SKIPPED);
        }
    }
    report::note(&format!("seed {seed}; programs in {}", programs.display()));
    let report = run(&args, seed);
    report.print(args.output);
    match (&report.skipped, report.wrong.is_empty()) {
        (Some(_), _) => ExitCode::from(SKIPPED),
        (None, true) => ExitCode::SUCCESS,
        (None, false) => ExitCode::FAILURE,
    }
}

fn run(args: &Args, seed: u64) -> Report {
    let name = args.trouble.name();
    let mut ground = match Ground::new(name, seed, args.dir.as_deref()) {
        Ok(mut ground) => {
            ground.is_open = args.open;
            ground
        }
        Err(error) => {
            let wrong = vec![format!("{error:#}")];
            return Report { wrong, ..Report::new(name, seed) };
        }
    };
    // A panic in the harness must not suppress the violations found so far.
    let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| match &args.trouble {
        FaultKind::Kill(options) => kill::run(&mut ground, options),
        FaultKind::Crash(options) => crash::run(&mut ground, options),
        FaultKind::Power(options) => power::run(&mut ground, options),
        FaultKind::Failover(options) => failover::run(&mut ground, options),
        FaultKind::Full(options) => full::run(&mut ground, options),
        FaultKind::Eio(options) => eio::run(&mut ground, options),
        FaultKind::Slow(options) => slow::run(&mut ground, options),
        FaultKind::Stall(options) => stall::run(&mut ground, options),
        FaultKind::Partition(options) => partition::run(&mut ground, options),
    }));
    match done {
        Ok(Ok(())) => {}
        Ok(Err(error)) => ground.checker.wrong.push(format!("{error:#}")),
        Err(_) => ground.checker.wrong.push("the harness panicked: see above".into()),
    }
    ground.report()
}

/// Makes SIGINT, SIGTERM and SIGHUP interrupt all waits.
fn listen() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::spawn(move || {
        runtime.block_on(async {
            let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
            let [int, term, hup] = kinds.map(signal);
            let (Ok(mut int), Ok(mut term), Ok(mut hup)) = (int, term, hup) else { return };
            tokio::select! { _ = int.recv() => {}, _ = term.recv() => {}, _ = hup.recv() => {} }
            wait::interrupt();
        });
    });
    Ok(())
}
