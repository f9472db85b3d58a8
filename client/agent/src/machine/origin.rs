//! The labels with which an agent records how it took a version. Standbys and `cairn move` read them.

use cairn_store::segment::Version;
use cairn_store::steering::Labels;

/// Label of a cut. Its value is the newest version at the start of the cut's run.
const CUT_AFTER: &str = "cut-after";
/// Label of a version that may have half a checkpoint.
const HALF_WRITTEN: (&str, &str) = ("half-written", "maybe");
/// Label of the versions of `--sync`.
const SYNCED: (&str, &str) = ("synced", "yes");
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
    /// Like `Plain`, but the command may have been in the middle of a checkpoint.
    HalfCopy,
    /// Like `Cut`, but the command may have been in the middle of a checkpoint.
    HalfCut(Version),
    /// The state that such a writer left at a planned stop, after the given version. It is recorded as a cut that
    /// forms a run of its own, so a failing command never skips it at once.
    Stop(Version),
    /// The snapshot that was taken just before the command was stopped for a move.
    LastSnapshot,
    /// A cut that may have acknowledged writes. It has a copy on another node, and no agent abandons it.
    Synced,
}

impl Origin {
    /// Returns the origin that these labels record.
    pub fn of(labels: &Labels) -> Self {
        let has = |(key, value): (&str, &str)| labels.get(key).is_some_and(|found| found == value);
        match labels.get(CUT_AFTER).and_then(|after| after.parse().ok()) {
            Some(_) if has(SYNCED) => Self::Synced,
            Some(after) if has(HALF_WRITTEN) => Self::HalfCut(Version(after)),
            Some(after) => Self::Cut(Version(after)),
            None if has(HALF_WRITTEN) => Self::HalfCopy,
            None if has(SNAPSHOT) => Self::LastSnapshot,
            None => Self::Plain,
        }
    }

    /// Returns the labels for a version that follows one of the origin `before`. A segment keeps the labels of its
    /// saves, so they also remove the earlier labels.
    pub fn labels_after(self, before: Self) -> Labels {
        let removed = before.labels().map(|(key, _)| (key, String::new()));
        removed.chain(self.labels()).collect()
    }

    /// Returns whether a state of this origin needs a version of its own, although the newest version, `head`, has the
    /// same bytes. That is so if a reader depends on a label which `head` lacks.
    pub fn needs_version(self, head: Version, of_head: Self) -> bool {
        match self {
            Self::Plain | Self::Cut(_) | Self::HalfCopy | Self::HalfCut(_) => false,
            Self::Stop(_) => !matches!(of_head, Self::Cut(after) if after.0.saturating_add(1) >= head.0),
            Self::LastSnapshot => true,
            Self::Synced => of_head != self,
        }
    }

    /// Returns the newest version at the start of a cut's run, or `None` if this is no cut.
    pub fn cut_after(self) -> Option<Version> {
        match self {
            Self::Cut(after) | Self::HalfCut(after) | Self::Stop(after) => Some(after),
            Self::Synced => Some(Version::NONE),
            Self::Plain | Self::HalfCopy | Self::LastSnapshot => None,
        }
    }

    /// Returns whether the version may have half a checkpoint.
    pub fn may_be_half(self) -> bool {
        matches!(self, Self::HalfCopy | Self::HalfCut(_))
    }

    fn labels(self) -> impl Iterator<Item = (String, String)> {
        let cut = self.cut_after().map(|after| (CUT_AFTER.into(), after.to_string()));
        let fixed = [
            self.may_be_half().then_some(HALF_WRITTEN),
            (self == Self::LastSnapshot).then_some(SNAPSHOT),
            (self == Self::Synced).then_some(SYNCED),
        ];
        fixed.into_iter().flatten().map(|(key, value)| (key.into(), value.into())).chain(cut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_record_the_origin_and_remove_the_one_before() {
        let origins = [
            Origin::Plain,
            Origin::HalfCopy,
            Origin::Cut(Version(0)),
            Origin::HalfCut(Version(7)),
            Origin::LastSnapshot,
            Origin::Synced,
        ];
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
}
