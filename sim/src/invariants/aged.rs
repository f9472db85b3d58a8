//! J: the unsaved age that an agent reports is never less than the true one.

use std::time::Duration;

use cairn_client_agent::machine::Proof;

/// A step of the state, and the time at which its write has completed.
pub type Write = (u64, Duration);

/// Returns a violation if the steps that are `saved` in the proof's version lack a write from before the proof's time.
pub fn violation(machine: &str, proof: Proof, writes: &[Write], saved: &[u64]) -> Option<String> {
    let Proof { version, until } = proof;
    let oldest = writes.iter().filter(|(step, _)| !saved.contains(step)).map(|(_, at)| *at).min()?;
    (oldest < until).then(|| {
        format!("J: {machine} reports version {version} as current at {until:?}, but it lacks a write at {oldest:?}")
    })
}
