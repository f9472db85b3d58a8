//! R27, R28: each version descends from the one before it, or that one has a safety pin until a version returns to it.

use std::collections::BTreeSet;

use cairn_store::name::Name;
use cairn_store::safety::SAFETY_PINS_MAX;
use cairn_store::segment::Version;

/// Returns the first violation. `versions` ascend, each with the list of the steps that led to its state. `pinned` are
/// those that still exist and have a safety pin.
///
/// An ordinary pin does not count, because an agent removes it once its command has run for a minute.
pub fn violation(name: &Name, versions: &[(Version, Vec<u64>)], pinned: &BTreeSet<Version>) -> Option<String> {
    let may_be_displaced = |version| pinned.len() >= SAFETY_PINS_MAX && pinned.last() > Some(version);
    // A rollback to a version ends its pin.
    let is_continued = |version, steps| versions.iter().any(|later| later.0 > version && later.1.starts_with(steps));
    versions.array_windows().find_map(|[(version, before), (next, _)]| {
        let is_lost = !pinned.contains(version) && !is_continued(*version, before) && !may_be_displaced(version);
        is_lost.then(|| {
            format!(
                "R28: version {version} of {name} has no safety pin, although version {next} does not continue it"
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_that_is_not_continued_needs_a_pin_until_later_ones_displace_it() {
        let is_wrong = |after: &[u64], pinned: &[u64]| {
            let versions = [(Version(7), vec![1, 2]), (Version(8), after.to_vec())];
            let pinned = pinned.iter().copied().map(Version).collect();
            violation(&"app/state".parse().unwrap(), &versions, &pinned).is_some()
        };
        assert!(!is_wrong(&[1, 2], &[]) && !is_wrong(&[1, 2, 3], &[]) && !is_wrong(&[1, 3], &[7]));
        assert!(is_wrong(&[1], &[]) && is_wrong(&[1, 3], &[8]) && is_wrong(&[1], &[1, 2, 3, 4, 5, 6]));
        assert!(!is_wrong(&[1], &[2, 3, 4, 5, 6, 8]));
    }
}
