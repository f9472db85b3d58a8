//! Shrinks a failing plan: removes steps and faults for as long as the failure stays the same.

use std::io::Write as _;
use std::process::{Command, ExitCode};

use cairn_sim::chaos::Plan;

use crate::parts::Parts;
use crate::watchdog::{SEED_MAX, watched};

/// Length of the prefix by which two failures are compared, in characters.
const ALIKE_CHARS: usize = 60;

/// Prints the smallest failing set of parts that it finds, and the command to replay it.
pub(crate) fn shrink(seed: u64) -> anyhow::Result<ExitCode> {
    let mut parts = Parts::below(Plan::of(seed).parts());
    let mut out = std::io::stdout();
    let Some(failure) = failure(seed, &parts)? else {
        writeln!(out, "seed {seed} does not fail")?;
        return Ok(ExitCode::SUCCESS);
    };
    let wanted = alike(&failure);
    writeln!(out, "{} parts: {failure}", parts.len())?;
    let mut size = parts.len().div_ceil(2);
    while size > 0 {
        let before = parts.len();
        let mut position = 0;
        while position < parts.len() {
            let fewer = parts.without(position, size);
            if self::failure(seed, &fewer)?.is_some_and(|failure| alike(&failure) == wanted) {
                parts = fewer;
                writeln!(out, "{} parts", parts.len())?;
            } else {
                position += size;
            }
        }
        // Repeat the pass with single parts until it removes none.
        size = if size == 1 && parts.len() < before { 1 } else { size / 2 };
    }
    writeln!(out, "replay it with `cairn-sim replay {seed} --only {parts} --trace`")?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the plan with only `parts`, and returns the failure message. `None` if the run passes.
fn failure(seed: u64, parts: &Parts) -> anyhow::Result<Option<String>> {
    let mut child = Command::new(std::env::current_exe()?);
    let (output, hung) = watched(child.args(["replay", &seed.to_string(), "--only", &parts.to_string()]))?;
    if hung {
        return Ok(Some(format!("FAIL: timed out after {SEED_MAX:?}")));
    }
    let stdout = String::from_utf8_lossy(&output.stdout);
    let fail_line = stdout.lines().rev().find(|line| line.starts_with("FAIL")).map(str::to_owned);
    Ok(match output.status.success() {
        true => None,
        false => Some(fail_line.unwrap_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())),
    })
}

/// Strips the details that vary between runs from a failure: numbers, ids and the trace hash.
fn alike(failure: &str) -> String {
    let text = failure.split_once(": ").map_or(failure, |(_, text)| text);
    // A failure reported by the oracle starts with the time.
    let text = if text.starts_with("after ") { text.split_once(": ").map_or(text, |(_, text)| text) } else { text };
    text.chars().filter(|c| !c.is_ascii_digit()).take(ALIKE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_that_differ_only_in_numbers_are_alike() {
        let one = "FAIL seed 7 trace 00ff: after 3.2s: the state of n1 at revision 12 differs from the log";
        let other = "FAIL seed 7 trace 11ee: after 9s: the state of n2 at revision 7 differs from the log";
        assert_eq!(alike(one), alike(other));
        assert_ne!(alike(one), alike("FAIL seed 7 trace 00ff: A: version 1 of a was acknowledged"));
    }
}
