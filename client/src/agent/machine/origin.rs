//! The labels with which an agent records how it took a version. Standbys and `cairn move` read them.

use cairn_store::segment::Version;
use cairn_store::steering::Labels;

/// Label of a cut. Its value is the newest version that a failing command must not go back to.
const CUT_AFTER: &str = "cut-after";
/// Label of the last snapshot before a move.
const SNAPSHOT: (&str, &str) = ("snapshot-before", "move");

/// The way in which a version was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// A copy of closed files, or an ordinary snapshot.
    #[default]
    Plain,
    /// A cut of open files, or the state that their writer left in a crash. The version is the newest one at the start
    /// of its run.
    Cut(Version),
    /// The state that such a writer left at a planned stop, after the given version. It is recorded as a cut that
    /// forms a run of its own, so a failing command never goes back from it.
    Stop(Version),
    /// The snapshot that was taken just before the command was stopped for a move.
    LastSnapshot,
}

impl Origin {
    /// Returns the origin that these labels record.
    pub fn of(labels: &Labels) -> Self {
        match labels.get(CUT_AFTER).and_then(|after| after.parse().ok()) {
            Some(after) => Self::Cut(Version(after)),
            None if labels.get(SNAPSHOT.0).is_some_and(|value| value == SNAPSHOT.1) => Self::LastSnapshot,
            None => Self::Plain,
        }
    }

    /// Returns the labels for a version that follows one of the origin `before`. A segment keeps the labels of its
    /// saves, so they also remove the earlier label.
    pub fn labels_after(self, before: Self) -> Labels {
        let removed = before.label().map(|(key, _)| (key, String::new()));
        removed.into_iter().chain(self.label()).collect()
    }

    /// Returns whether a state of this origin needs a version of its own, although the newest version, `head`, has the
    /// same bytes. That is so if a reader depends on a label which `head` lacks.
    pub fn needs_version(self, head: Version, of_head: Self) -> bool {
        match self {
            Self::Plain | Self::Cut(_) => false,
            Self::Stop(_) => !matches!(of_head, Self::Cut(after) if after.0.saturating_add(1) >= head.0),
            Self::LastSnapshot => true,
        }
    }

    fn label(self) -> Option<(String, String)> {
        match self {
            Self::Plain => None,
            Self::Cut(after) | Self::Stop(after) => Some((CUT_AFTER.into(), after.to_string())),
            Self::LastSnapshot => Some((SNAPSHOT.0.into(), SNAPSHOT.1.into())),
        }
    }

    /// Returns the version to which a failing command goes back: the newest one below `below`. It never goes from a
    /// cut to a version of an earlier run, which would discard all that the run has acknowledged.
    pub fn fallback(versions: &[(Version, Self)], below: Option<Version>) -> Option<Version> {
        let run_after =
            |(_, origin): &(Version, Self)| if let Self::Cut(after) = origin { Some(*after) } else { None };
        let floor = versions.iter().filter_map(run_after).max();
        let numbers = versions.iter().map(|(version, _)| *version);
        numbers.filter(|version| below.is_none_or(|below| *version < below) && Some(*version) > floor).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_record_the_origin_and_remove_the_one_before() {
        let origins = [Origin::Plain, Origin::Cut(Version(0)), Origin::Cut(Version(7)), Origin::LastSnapshot];
        for (before, origin) in origins.into_iter().flat_map(|before| origins.map(|origin| (before, origin))) {
            let mut segment = before.labels_after(Origin::Plain);
            segment.extend(origin.labels_after(before));
            assert_eq!(Origin::of(&segment), origin, "after {before:?}");
        }
        assert!(Origin::Plain.labels_after(Origin::Plain).is_empty());
    }

    #[test]
    fn unchanged_state_of_a_stop_becomes_a_version_unless_nothing_can_go_back_from_the_head() {
        let needs_version = |of_head| Origin::Stop(Version(8)).needs_version(Version(8), of_head);
        assert!(needs_version(Origin::Cut(Version(3))) && needs_version(Origin::Plain));
        assert!(!needs_version(Origin::of(&Origin::Stop(Version(7)).labels_after(Origin::Plain))));
        assert!(!Origin::Cut(Version(8)).needs_version(Version(8), Origin::Plain));
    }

    #[test]
    fn fallback_stays_within_the_run_of_a_cut() {
        let (plain, cut) = (Origin::Plain, Origin::Cut(Version(3)));
        let fallback = |versions: &[(u64, Origin)], below: Option<u64>| {
            let versions: Vec<_> = versions.iter().map(|(number, origin)| (Version(*number), *origin)).collect();
            Origin::fallback(&versions, below.map(Version)).map(|version| version.0)
        };
        let kept = [(3, plain), (5, plain), (8, cut), (9, plain)];
        assert_eq!(
            [None, Some(9), Some(8), Some(5)].map(|below| fallback(&kept, below)),
            [Some(9), Some(8), Some(5), None]
        );
        assert_eq!(fallback(&[(3, plain), (5, plain)], Some(5)), Some(3));
    }
}
