//! Runs a few random seeds twice to check that runs are deterministic.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod support;

/// Runs one seed and returns its result line, which contains a hash of all events.
fn replay(seed: u64) -> String {
    let mut run = support::simulator();
    let run = run.args(["replay", &seed.to_string()]).env("RUST_BACKTRACE", "0").output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success(), "{out}{err}");
    out.trim().to_owned()
}

#[test]
fn same_seed_gives_the_same_run() {
    let seeds = 9_001..9_001 + 2 * support::seeds();
    let runs: Vec<_> = seeds.clone().map(replay).collect();
    // Repeat them concurrently: the load exposes any dependence on real time.
    let again: Vec<_> = seeds.map(|seed| std::thread::spawn(move || replay(seed))).collect();
    let again: Vec<_> = again.into_iter().map(|line| line.join().unwrap()).collect();
    assert_eq!(again, runs);
    let trace = |line: &str| line.split_once("trace ").unwrap().1.to_owned();
    let mut traces: Vec<_> = runs.iter().map(|line| trace(line)).collect();
    traces.sort();
    traces.dedup();
    assert_eq!(traces.len(), runs.len(), "two seeds produced the same trace");
}
