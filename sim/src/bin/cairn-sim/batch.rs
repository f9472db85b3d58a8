//! Runs many seeds, each in its own process: a seed diverges if it runs twice in one process.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::ops::Range;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use cairn_sim::chaos::{ASKED, Counts, Fault, LOSSES, REJECTIONS, UNMET};

use crate::watchdog::{SEED_MAX, watched};

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Number of random runs from which every kind of call must have succeeded.
const CALLS_COVERED_FROM: usize = 200;
/// Number of random runs from which every kind of fault and rejection must have occurred.
const FAULTS_COVERED_FROM: usize = 1_000;

/// Runs every seed with each scenario in `plays`. `None` stands for a random run.
pub(crate) fn run(scenarios: &[Option<&str>], seeds: Range<u64>, jobs: Option<usize>) -> anyhow::Result<ExitCode> {
    let runs: Vec<(Option<&str>, u64)> =
        scenarios.iter().flat_map(|play| seeds.clone().map(move |seed| (*play, seed))).collect();
    let random_runs = runs.iter().filter(|(play, _)| play.is_none()).count();
    let jobs = jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)).max(1);
    let (next, begun) = (AtomicUsize::new(0), Instant::now());
    let sum = Mutex::new(Totals::at(begun));
    std::thread::scope(|scope| {
        let worker = || -> anyhow::Result<()> {
            while let Some((play, seed)) = runs.get(next.fetch_add(1, Ordering::Relaxed)) {
                let ended = run_one(*play, *seed)?;
                lock(&sum).add(ended, begun, runs.len());
            }
            Ok(())
        };
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().unwrap_or_else(|_| bail!("a worker panicked")))
    })?;
    let sum = sum.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    let uncovered = sum.uncovered(random_runs);
    sum.print(begun.elapsed(), jobs)?;
    let mut out = std::io::stdout();
    for what in &uncovered {
        writeln!(out, "not covered: {what}")?;
    }
    if sum.failed > 0 {
        bail!("{} of {} runs failed; inspect one with `cairn-sim replay SEED --trace`", sum.failed, sum.ended);
    }
    if !uncovered.is_empty() {
        bail!(
            "no run failed, but {} kinds of faults, rejections or successful calls never occurred",
            uncovered.len()
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn lock<T>(shared: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The result of one run.
struct Ended {
    failure: Option<String>,
    counts: Counts,
}

fn run_one(play: Option<&str>, seed: u64) -> anyhow::Result<Ended> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["replay", &seed.to_string()]);
    match play {
        Some(name) => command.args(["--scenario", name]),
        None => command.arg("--tally"),
    };
    let (output, hung) = watched(&mut command)?;
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let counts = out.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap_or_default();
    let last = out.lines().last().unwrap_or_default();
    let failure = match output.status.success() {
        true => None,
        false if hung => Some(format!("FAIL seed {seed}: timed out after {SEED_MAX:?}")),
        false if last.starts_with("FAIL") => Some(last.to_owned()),
        false => Some(format!("FAIL seed {seed}: {}{}", err.trim(), if err.is_empty() { last } else { "" })),
    };
    Ok(Ended { failure, counts })
}

/// Totals over all runs.
struct Totals {
    ended: usize,
    failed: usize,
    counts: Counts,
    last_report: Instant,
}

impl Totals {
    fn at(last_report: Instant) -> Self {
        Self { ended: 0, failed: 0, counts: Counts::default(), last_report }
    }

    fn add(&mut self, ended: Ended, begun: Instant, all: usize) {
        self.ended += 1;
        self.counts.add(&ended.counts);
        let mut err = std::io::stderr();
        if let Some(failure) = ended.failure {
            self.failed += 1;
            let _ = writeln!(err, "{failure}");
        }
        if self.last_report.elapsed() >= PROGRESS_INTERVAL {
            self.last_report = Instant::now();
            let ended = self.ended;
            let failed = self.failed;
            let per_hour = self.per_hour(begun.elapsed());
            let _ = writeln!(err, "{ended} of {all} runs finished, {failed} failed, {per_hour:.0} per hour");
        }
    }

    fn per_hour(&self, span: Duration) -> f64 {
        self.ended as f64 * 3600.0 / span.as_secs_f64().max(0.001)
    }

    /// Returns the kinds of faults and rejections that occurred in no run, and the calls that never succeeded, as
    /// far as this number of random runs must cover them.
    fn uncovered(&self, runs: usize) -> Vec<String> {
        let faults = Fault::ALL.iter().map(|fault| format!("{fault:?}")).chain(LOSSES.map(str::to_owned));
        let faults = faults.filter(|fault| !self.counts.faults.contains_key(fault));
        let left_out: BTreeSet<&str> = UNMET.iter().map(|(rejection, _)| *rejection).collect();
        let rejections = REJECTIONS.iter().filter(|name| !left_out.contains(**name));
        let rejections = rejections.filter(|name| !self.counts.rejections.contains_key(**name));
        let done = ASKED.iter().map(|asked| format!("{asked} done"));
        let done = done.filter(|done| !self.counts.calls.contains_key(done));
        let rare = faults.chain(rejections.map(|name| (*name).to_owned())).filter(|_| runs >= FAULTS_COVERED_FROM);
        rare.chain(done.filter(|_| runs >= CALLS_COVERED_FROM)).collect()
    }

    fn print(&self, span: Duration, jobs: usize) -> anyhow::Result<()> {
        let mut out = std::io::stdout();
        let (ended, failed, hours) = (self.ended, self.failed, self.counts.virtual_ms as f64 / 3.6e6);
        writeln!(
            out,
            "{ended} seeds in {:.0} s with {jobs} jobs: {:.0} per hour, {hours:.1} hours of virtual time, {failed} failed",
            span.as_secs_f64(),
            self.per_hour(span)
        )?;
        let kinds =
            [("faults", &self.counts.faults), ("rejections", &self.counts.rejections), ("calls", &self.counts.calls)];
        for (what, counts) in kinds {
            writeln!(out, "{what}: {} in total", counts.values().sum::<u64>())?;
            for (kind, count) in counts {
                writeln!(out, "  {count:>9} {kind}")?;
            }
        }
        let (searched, left_out) = (self.counts.searched, self.counts.left_out);
        writeln!(out, "names searched for a linearisation: {searched}; skipped: {left_out}")?;
        Ok(())
    }
}
