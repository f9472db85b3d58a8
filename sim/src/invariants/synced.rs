//! R23: an fsync that has returned under `--sync` is in the state of every later command.

/// A step whose fsync has returned, and the number of the run that wrote it.
pub type Fsync = (u64, usize);

/// Returns a violation for each fsync of an earlier run that the state at the start of `run` lacks.
pub fn violations(machine: &str, run: usize, found: &[u64], fsyncs: &[Fsync]) -> Vec<String> {
    let lost = fsyncs.iter().filter(|(step, writer)| *writer < run && !found.contains(step));
    lost.map(|(step, _)| {
        format!("R23: the command on {machine} starts without step {step}, whose fsync has returned")
    })
    .collect()
}
