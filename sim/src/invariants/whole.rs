//! J: once a complete state has been saved, one is always retained, and an agent gives up only after it has tried
//! one.

use cairn_store::name::Name;
use cairn_store::segment::Version;

/// Returns a violation if all retained versions from `known` on are torn. `known` is the last version known to be
/// complete, and `versions` states for each retained version whether it is complete.
pub fn lost(name: &Name, known: Version, versions: &[(Version, bool)]) -> Option<String> {
    let kept = versions.iter().any(|(version, whole)| *whole && *version >= known);
    (!kept).then(|| format!("J: {name} has no complete version from version {known} on: {versions:?}"))
}

/// Returns a violation if an agent gave up after starting its command only with torn states, although a complete
/// version is retained.
pub fn given_up(name: &Name, node: &str, began: &[bool], versions: &[(Version, bool)]) -> Option<String> {
    let whole = versions.iter().find(|(_, whole)| *whole)?;
    let halves = !began.is_empty() && began.iter().all(|whole| !whole);
    halves.then(|| {
        format!("J: {node} gave up {name} after {} torn states, but version {} is complete", began.len(), whole.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_version_must_be_retained_and_tried() {
        let (name, half, whole) = ("app/state".parse().unwrap(), (Version(2), false), (Version(1), true));
        assert_eq!(lost(&name, Version(1), &[whole, half]), None);
        assert!(lost(&name, Version(1), &[half]).is_some());
        assert!(lost(&name, Version(2), &[whole, half]).is_some());
        assert_eq!(given_up(&name, "n1", &[false, true], &[whole, half]), None);
        assert_eq!(given_up(&name, "n1", &[false], &[half]), None);
        assert!(given_up(&name, "n1", &[false, false], &[whole, half]).is_some());
    }
}
