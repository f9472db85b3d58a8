//! J: a command of `cairn run` starts with the state that was last reported as saved, or a newer one.

use cairn_store::name::Name;
use cairn_store::segment::Version;

/// The state with which a command started. A state is the list of the steps that led to it.
#[derive(Clone, Copy, Debug)]
pub struct Beginning<'a> {
    /// The machine that runs the command.
    pub node: &'a str,
    /// The state that the command found.
    pub found: &'a [u64],
    /// The newest version that an agent has reported as saved, and all later versions.
    pub saved: &'a [(Version, &'a [u64])],
    /// The state that the last command left on this machine, if no other node has owned the name since.
    pub left: Option<&'a [u64]>,
}

/// Returns the violations at the start of a command.
pub fn violations(name: &Name, beginning: &Beginning<'_>) -> Vec<String> {
    let Beginning { node, found, saved, left } = beginning;
    let mut wrong = Vec::new();
    if let Some((version, _)) = saved.first()
        && !saved.iter().any(|(_, steps)| found.starts_with(steps))
    {
        wrong.push(format!("J: {name} starts on {node} without version {version}, which was reported as saved"));
    }
    if left.is_some_and(|left| !found.starts_with(left)) {
        wrong.push(format!("J: {name} starts on {node} without the state that its last command left there"));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_must_start_with_the_saved_state_or_a_newer_one() {
        let saved: &[(Version, &[u64])] = &[(Version(2), &[1, 2]), (Version(3), &[1, 3])];
        let check = |found: &[u64], left: Option<&[u64]>| {
            violations(&"app/state".parse().unwrap(), &Beginning { node: "n1", found, saved, left }).len()
        };
        assert_eq!(check(&[1, 2], None), 0);
        assert_eq!(check(&[1, 3, 4], Some(&[1, 3])), 0);
        assert_eq!(check(&[1], None), 1);
        assert_eq!(check(&[1, 2], Some(&[1, 2, 5])), 1);
    }
}
