//! The level of a cluster: the commands, rules and formats that all its nodes understand.
//!
//! | level | since | new |
//! |---|---|---|
//! | 2 | 0.1.0 | all of that release |
//! | 3 | 0.2.0 | [`Command::Raise`](crate::meta::Command::Raise); the level in snapshots; members introduce themselves as JSON; keys; attributes of files; transfers in ranges; the journal of small copies; rules, orders and labels of versions |
//! | 4 | 0.3.0 | version 3 of `node.toml`; patches, on disk and between members; measured space; retention during an upload; applications; retention when its rules change; a bound on removed segments; a directory as the first version of any name |
//! | 5 | 0.4.0 | version 4 of `node.toml`; the removal of a segment that depends on its newest version; commit logs |
//! | 6 | 0.5.0 | version 5 of `node.toml`; safety pins; a rollback to given files; a new branch at a rollback; a name that waits for its first files |
//!
//! The level is part of the replicated state. The leader raises it when every member runs a build that supports the
//! next level. Until then, any node can be downgraded. Each new feature belongs to a level from its first release: a
//! command through [`Command::level`](crate::meta::Command::level), a rule or a format through a comparison with the
//! state's level.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A cluster's feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u16);

impl Level {
    /// The level of release 0.1.0.
    pub const FIRST: Self = Self(2);
    /// The level of release 0.2.0.
    pub const SECOND: Self = Self(3);
    /// The level of release 0.3.0.
    pub const THIRD: Self = Self(4);
    /// The level of release 0.4.0.
    pub const FOURTH: Self = Self(5);
    /// The level from which a cluster has keys.
    pub const KEYS: Self = Self(3);
    /// The level from which a version that is a single file has attributes.
    pub const ATTRIBUTES: Self = Self(3);
    /// The level from which members transfer ranges of bytes, and keep small copies in a journal.
    pub const RANGES: Self = Self(3);
    /// The level from which a segment has rules and orders, and a version has labels.
    pub const STEERING: Self = Self(3);
    /// The level from which nodes store and transfer patches.
    pub const PATCHES: Self = Self(4);
    /// The level from which retention applies when its rules change, and the table of removed segments has a bound.
    pub const TRIMMING: Self = Self(4);
    /// The level from which the cluster knows its applications.
    pub const APPLICATIONS: Self = Self(4);
    /// The level from which the metadata that named keys can add is limited.
    pub const METADATA_LIMIT: Self = Self(4);
    /// The level from which an answer to the order for a rollback needs the right to save.
    pub const ROLLBACK_RIGHTS: Self = Self(4);
    /// The level from which the removal of a segment can depend on its newest version.
    pub const CONDITIONAL_REMOVAL: Self = Self(5);
    /// The level from which members report the kernel that they run on.
    pub const BOOT_IDS: Self = Self(5);
    /// The level from which a segment can have a commit log.
    pub const COMMIT_LOGS: Self = Self(5);
    /// The level from which an owner can revive its expired lease.
    pub const REVIVAL: Self = Self(5);
    /// The level from which a segment can have a history in global storage.
    pub const HISTORIES: Self = Self(5);
    /// The level from which the outages of a node add up.
    pub const OUTAGES: Self = Self(5);
    /// The level from which the versions of an application get safety pins.
    pub const SAFETY_PINS: Self = Self(6);
    /// The level from which a rollback can take given files.
    pub const GIVEN_FILES: Self = Self(6);
    /// The level from which a rollback begins a branch.
    pub const BRANCHES: Self = Self(6);
    /// The level from which a name without a version waits for the files for which it was registered.
    pub const FIRST_FILES: Self = Self(6);
    /// The level from which retention keeps the version of an unfinished upload to a history.
    pub const RESUMED_UPLOADS: Self = Self(6);
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self(6);

    /// Returns the highest level that a release supports. Newer releases are assumed to support the same as this
    /// build.
    pub fn of_program(version: &str) -> Self {
        let mut numbers = version.split('.').map(|number| number.parse::<u64>().ok());
        match (numbers.next().flatten(), numbers.next().flatten()) {
            (Some(0), Some(..=1)) => Self::FIRST,
            (Some(0), Some(2)) => Self::SECOND,
            (Some(0), Some(3)) => Self::THIRD,
            (Some(0), Some(4)) => Self::FOURTH,
            _ => Self::NEWEST,
        }
    }

    /// Returns the first release that supports this level.
    pub fn release(self) -> &'static str {
        match self {
            Self(..=2) => "0.1.0",
            Self(3) => "0.2.0",
            Self(4) => "0.3.0",
            Self(5) => "0.4.0",
            Self(6) => "0.5.0",
            _ => "a later release",
        }
    }
}

impl Default for Level {
    /// A state without a level comes from release 0.1.0.
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_support_the_levels_of_their_release() {
        let released = [("0.1.0", 2), ("0.1.7", 2), ("0.2.0", 3), ("0.2.9", 3), ("0.3.0", 4), ("0.4.0", 5)];
        for (version, level) in released.into_iter().chain([("0.5.0-rc.1", 6), ("1.2.0", 6), ("", 6)]) {
            assert_eq!(Level::of_program(version), Level(level), "{version}");
        }
        assert_eq!(Level::of_program(env!("CARGO_PKG_VERSION")), Level::NEWEST);
        assert_eq!(
            Level::NEWEST.release(),
            env!("CARGO_PKG_VERSION"),
            "a release that raises the level must be listed in `release`"
        );
    }
}
