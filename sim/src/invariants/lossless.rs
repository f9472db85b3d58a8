//! R24: no write is lost unless its machine or its files are lost or cut off.

/// Returns a violation if a command starts with the steps `found`, and lacks one that an intact machine has `written`.
pub fn violation(machine: &str, found: &[u64], written: &[u64]) -> Option<String> {
    let lost = written.iter().filter(|step| !found.contains(step)).count();
    (lost > 0)
        .then(|| format!("R24: the command on {machine} starts without {lost} writes, although no machine was lost"))
}
