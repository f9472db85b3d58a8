//! `cairn-sim`: runs seeds, each in its own process.
//!
//! - `batch`: runs seeds concurrently and sums up the results. `watchdog`: kills a run that hangs.
//! - `shrink`: finds a smaller plan that still fails. `parts`: selects steps and faults of a plan.

mod batch;
mod parts;
mod shrink;
mod watchdog;

use std::io::Write as _;
use std::ops::Range;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::{Context as _, ensure};
use cairn_sim::chaos::{self, Plan, Tally};
use cairn_sim::scenarios::{ALL, Play};
use cairn_sim::trace::Trace;
use cairn_sim::world;
use clap::{Parser, Subcommand};

use crate::parts::Parts;

/// Run a simulated cluster through random faults or fixed scenarios. The same seed reproduces the same failure.
#[derive(Debug, Parser)]
#[command(name = "cairn-sim", version)]
struct Args {
    #[command(subcommand)]
    command: Task,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Run a range of seeds, and report failures and coverage.
    ///
    /// With 200 or more random runs, every kind of call must succeed at least once. With 1000 or more, every kind of
    /// fault and rejection must occur.
    Run {
        /// Range of seeds, as FROM..TO. TO is excluded.
        #[arg(long, value_parser = seeds)]
        seeds: Range<u64>,
        /// Number of concurrent runs. Defaults to the number of processors.
        #[arg(long)]
        jobs: Option<usize>,
        /// Run this scenario instead of random runs, or `all` for every scenario.
        #[arg(long)]
        scenario: Option<String>,
    },
    /// Run one seed in this process.
    Replay {
        /// Seed to run.
        seed: u64,
        /// Run this scenario instead of a random run.
        #[arg(long)]
        scenario: Option<String>,
        /// Add executors to the scenario's cluster until it has this number of nodes.
        #[arg(long, requires = "scenario")]
        nodes: Option<usize>,
        /// Print every event to stderr.
        #[arg(long)]
        trace: bool,
        /// Run only these steps and faults of the plan, as printed by `shrink`. Example: 3,17-40.
        #[arg(long, value_name = "PARTS", conflicts_with = "scenario")]
        only: Option<Parts>,
        /// Print the plan first.
        #[arg(long, conflicts_with = "scenario")]
        plan: bool,
        /// Print the counts of faults, calls and rejections as JSON.
        #[arg(long, conflicts_with = "scenario")]
        tally: bool,
    },
    /// Reduce a failing seed to the steps and faults that the failure needs, and print the command to replay it.
    Shrink {
        /// Seed that fails.
        seed: u64,
    },
}

fn seeds(text: &str) -> anyhow::Result<Range<u64>> {
    let (from, to) = text.split_once("..").context("expected FROM..TO")?;
    let seeds = from.parse()?..to.parse()?;
    ensure!(!seeds.is_empty(), "the range is empty: TO is excluded, so it must be greater than FROM");
    Ok(seeds)
}

fn named(name: &str) -> anyhow::Result<&'static Play> {
    let names = || ALL.iter().map(|play| play.name).collect::<Vec<_>>().join(", ");
    ALL.iter()
        .find(|play| play.name == name)
        .with_context(|| format!("unknown scenario {name}; choose one of {}", names()))
}

/// A run spends a tenth of its time in the C library's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<ExitCode> {
    match Args::parse().command {
        Task::Run { seeds, jobs, scenario } => {
            let scenarios = match scenario.as_deref() {
                None => vec![None],
                Some("all") => ALL.iter().map(|play| Some(play.name)).collect(),
                Some(name) => vec![Some(named(name)?.name)],
            };
            batch::run(&scenarios, seeds, jobs)
        }
        Task::Replay { seed, scenario: Some(name), nodes, trace, .. } => {
            let (play, trace) = (named(&name)?, Trace::begin(trace)?);
            let mut spec = (play.spec)();
            spec.executors = spec.executors.max(nodes.unwrap_or_default().saturating_sub(spec.storage));
            let outcome = world::run(spec, seed, &trace, (play.scenario)());
            report(&format!("{name} seed {seed}"), &trace, outcome)
        }
        Task::Replay { seed, trace, only, plan, tally: counted, .. } => {
            let mut planned = Plan::of(seed);
            if let Some(parts) = only {
                planned.keep(|id| parts.contains(id));
            }
            let mut out = std::io::stdout();
            if plan {
                writeln!(out, "{planned:#?}")?;
            }
            let (trace, tally) = (Trace::begin(trace)?, Tally::default());
            let spec = planned.spec.clone();
            let planned = Rc::new(planned);
            let counts = tally.clone();
            let outcome = world::run(spec, seed, &trace, chaos::random_run(planned, tally));
            if counted {
                let span = outcome.as_ref().map_or(0, |span| u64::try_from(span.as_millis()).unwrap_or(0));
                writeln!(out, "{}", serde_json::to_string(&counts.counts(trace.rejections(), span))?)?;
            }
            report(&format!("seed {seed}"), &trace, outcome)
        }
        Task::Shrink { seed } => shrink::shrink(seed),
    }
}

fn report(what: &str, trace: &Trace, outcome: anyhow::Result<std::time::Duration>) -> anyhow::Result<ExitCode> {
    let (hash, mut out) = (trace.hash(), std::io::stdout());
    match outcome {
        Ok(span) => {
            writeln!(out, "ok   {what} trace {hash} in {:.1} s", span.as_secs_f64())?;
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => {
            writeln!(out, "FAIL {what} trace {hash}: {error:#}")?;
            Ok(ExitCode::FAILURE)
        }
    }
}
