//! R28: each version descends from the one before it, or that one has a pin.

use cairn_store::name::Name;
use cairn_store::segment::Version;

/// Two consecutive versions. A state is the list of the steps that led to it.
#[derive(Clone, Copy, Debug)]
pub struct Succession<'a> {
    /// The earlier version.
    pub version: Version,
    /// Its state.
    pub before: &'a [u64],
    /// The state of the next version.
    pub after: &'a [u64],
    /// Whether the earlier version has a pin of any kind.
    pub is_pinned: bool,
}

/// Returns the violation, if there is one.
pub fn violation(name: &Name, succession: &Succession<'_>) -> Option<String> {
    let Succession { version, before, after, is_pinned } = *succession;
    (!after.starts_with(before) && !is_pinned)
        .then(|| format!("R28: version {version} of {name} has no pin, although the next one does not continue it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_that_is_not_continued_needs_a_pin() {
        let is_wrong = |after, is_pinned| {
            let succession = Succession { version: Version(2), before: &[1, 2], after, is_pinned };
            violation(&"app/state".parse().unwrap(), &succession).is_some()
        };
        assert!(!is_wrong(&[1, 2], false) && !is_wrong(&[1, 2, 3], false) && !is_wrong(&[1, 3], true));
        assert!(is_wrong(&[1], false) && is_wrong(&[1, 3], false));
    }
}
