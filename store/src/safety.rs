//! Safety pins keep the former newest version of an application if the next one does not simply continue it (R27).
//!
//! A pin on the newest version is *pending*: it takes effect with the commit of a successor. Safety pins are stored apart
//! from ordinary pins, so they count towards no limit of those, and an agent of any release pins and unpins as before.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::segment::Version;
use crate::time::{LogTime, WallTime};

/// Maximum number of safety pins of a segment, without a pending one.
pub const SAFETY_PINS_MAX: usize = 6;
/// Time for which a safety pin lasts.
pub const SAFETY_PIN_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Number of edits whose pins are [held](SafetyPin::held_for).
pub const HELD_EDITS_MAX: usize = 2;
/// The key of the label that stands for a pin in a backup, because older releases could not read the pin's own record.
/// Its value is `CAUSE:SINCE`.
pub(crate) const BACKUP_LABEL: &str = "safety-pin";

/// The reason for a safety pin. Of two reasons for one version, the later variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The next version comes from the files of a crash, in which an edit cannot be detected.
    Crashed,
    /// The next version has lost over half of the files or bytes.
    Shrunk,
    /// The next version comes from files that may not descend from this one.
    UnknownDescent,
    /// The next version comes from files that were changed during a stop.
    Changed,
    /// The next version is a rollback.
    RolledBack,
    /// The next version has the files that an operator has given.
    GivenFiles,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 6] =
        [Self::Crashed, Self::Shrunk, Self::UnknownDescent, Self::Changed, Self::RolledBack, Self::GivenFiles];

    /// Returns the word in JSON and in the keys of a history.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Crashed => "crashed",
            Self::Shrunk => "shrunk",
            Self::UnknownDescent => "unknown_descent",
            Self::Changed => "changed",
            Self::RolledBack => "rolled_back",
            Self::GivenFiles => "given_files",
        }
    }

    /// Returns the cause that has this word.
    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| cause.as_str() == word)
    }

    /// Returns whether an operator has decided against the pinned version.
    pub fn is_ordered(self) -> bool {
        matches!(self, Self::RolledBack | Self::GivenFiles)
    }
}

/// The safety pin of one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafetyPin {
    /// The reason.
    pub cause: Cause,
    /// Time of the successor's commit.
    pub since: WallTime,
    /// Log time at which the pin expires, unless it is held.
    pub until: LogTime,
    /// The node on which the files were changed, for the last two edits. Such a pin neither expires nor gives way until
    /// the command has run well on another node.
    pub held_for: Option<NodeId>,
}

impl SafetyPin {
    /// Returns whether the pin is due to end.
    pub fn has_expired(&self, now: LogTime) -> bool {
        self.held_for.is_none() && self.until <= now
    }

    /// Returns the value of its [`BACKUP_LABEL`].
    pub(crate) fn to_label(self) -> String {
        format!("{}:{}", self.cause.as_str(), self.since.0)
    }

    /// Parses that value. A new cluster has its own log time and node ids, so the pin begins again at `now`.
    pub(crate) fn from_label(value: &str, now: LogTime) -> Option<Self> {
        let (cause, since) = value.split_once(':')?;
        let since = WallTime(since.parse().ok()?);
        Some(Self { cause: Cause::of_word(cause)?, since, until: now.after(SAFETY_PIN_TTL), held_for: None })
    }
}

/// Chooses the pin that ends because there are more than [`SAFETY_PINS_MAX`]. `pins` ascend, and the last one is new.
///
/// A pin for shrinking goes before those for edits and rollbacks. If a state has shrunk in consecutive versions, the
/// first of those is the most complete, and the others go before it. Next is the smallest earlier version, so that a
/// journal which comes and goes cannot displace the pin for a real loss.
///
/// Crashes are as ordinary as shrinking, so the more frequent of those two kinds loses a pin.
pub fn displaced(
    pins: &[(Version, Cause)],
    is_held: impl Fn(Version) -> bool,
    size_of: impl Fn(Version) -> u64,
) -> Option<Version> {
    let new = pins.last()?.0;
    let caused_by = |wanted| pins.iter().filter(move |(_, cause)| *cause == wanted).map(|(version, _)| *version);
    let shrunk = || caused_by(Cause::Shrunk);
    let crashes = || caused_by(Cause::Crashed);
    let earlier_crash =
        || crashes().find(|version| *version != new).filter(|_| crashes().count() >= shrunk().count());
    let continued = shrunk().find(|version| shrunk().any(|earlier| earlier.next() == *version));
    let smallest = || shrunk().min_by_key(|version| (*version == new, size_of(*version)));
    let oldest = || pins.iter().map(|(version, _)| *version).find(|version| !is_held(*version));
    continued.or_else(earlier_crash).or_else(smallest).or_else(oldest).filter(|_| pins.len() > SAFETY_PINS_MAX)
}

#[cfg(test)]
mod tests {
    use super::Cause::{Crashed, RolledBack, Shrunk};
    use super::*;

    #[test]
    fn more_frequent_of_crashes_and_shrinking_loses_a_pin_before_any_rollback() {
        for (last_three, expected) in [
            ([Shrunk, Crashed, Crashed], 60),
            ([Crashed, Shrunk, Shrunk], 60),
            ([Crashed, RolledBack, Shrunk], 50),
            ([Shrunk, RolledBack, Crashed], 50),
            ([RolledBack, Crashed, RolledBack], 60),
            ([RolledBack, RolledBack, Crashed], 10),
        ] {
            let causes = [RolledBack; 4].into_iter().chain(last_three);
            let pins: Vec<_> = (10..).step_by(10).map(Version).zip(causes).collect();
            assert_eq!(displaced(&pins, |_| false, |_| 0), Some(Version(expected)), "{last_three:?}");
        }
    }
}
