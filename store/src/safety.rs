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
pub const SAFETY_PIN_TTL: Duration = Duration::from_hours(7 * 24);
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

/// What [`displaced`] knows of a pin, in a cluster or in a bucket.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The pinned version.
    pub version: Version,
    /// The reason.
    pub cause: Cause,
    /// The size of the version, in bytes.
    pub size: u64,
    /// When the pin was set, in milliseconds from any origin that all pins share.
    pub time: u64,
    /// Whether the pin must stay.
    pub is_held: bool,
}

/// Chooses the pin that ends because there are more than [`SAFETY_PINS_MAX`]. `pins` ascend, and the last one is new.
///
/// The first rule that finds a pin decides:
///
/// 1. A pin for shrinking that directly follows another. The first version of a decline is the most complete.
/// 2. The oldest pin for a crash, unless pins for shrinking are more frequent.
/// 3. The smallest version with a pin for shrinking, so that a journal which comes and goes cannot displace the pin for
///    a real loss. The new pin is the last choice.
/// 4. The pin that was set soonest after the one before it, and of equals the latest. It has the least work that no other
///    pin keeps. The oldest and the new one stay.
pub fn displaced(pins: &[Candidate]) -> Option<Version> {
    let (new, earlier) = pins.split_last().filter(|_| pins.len() > SAFETY_PINS_MAX)?;
    let caused_by = |wanted| pins.iter().filter(move |pin| pin.cause == wanted);
    let shrunk = || caused_by(Cause::Shrunk);
    let crashes = || caused_by(Cause::Crashed);
    let continued = shrunk().find(|pin| shrunk().any(|before| before.version.next() == pin.version));
    let earlier_crash =
        || crashes().find(|pin| pin.version != new.version).filter(|_| crashes().count() >= shrunk().count());
    let smallest = || shrunk().min_by_key(|pin| (pin.version == new.version, pin.size));
    let briefest = || {
        let pairs = earlier.iter().zip(earlier.iter().skip(1)).filter(|(_, pin)| !pin.is_held);
        pairs.rev().min_by_key(|(before, pin)| pin.time.saturating_sub(before.time)).map(|(_, pin)| pin)
    };
    Some(continued.or_else(earlier_crash).or_else(smallest).or_else(briefest)?.version)
}

#[cfg(test)]
mod tests {
    use super::Cause::{Changed, Crashed, GivenFiles, RolledBack, Shrunk};
    use super::*;

    fn pin(version: u64, cause: Cause, minute: u64) -> Candidate {
        Candidate { version: Version(version), cause, size: 0, time: minute * 60_000, is_held: false }
    }

    #[test]
    fn more_frequent_of_crashes_and_shrinking_loses_an_earlier_pin() {
        for (last_three, expected) in [
            ([Shrunk, Crashed, Crashed], 60),
            ([Crashed, Shrunk, Shrunk], 60),
            ([Crashed, RolledBack, Shrunk], 50),
            ([Shrunk, RolledBack, Crashed], 50),
            ([RolledBack, Crashed, RolledBack], 60),
        ] {
            let causes = [RolledBack; 4].into_iter().chain(last_three);
            let pins: Vec<_> =
                (10..).step_by(10).zip(causes).map(|(version, cause)| pin(version, cause, 0)).collect();
            assert_eq!(displaced(&pins), Some(Version(expected)), "{last_three:?}");
        }
    }

    #[test]
    fn series_of_replacements_ends_no_pin_that_follows_real_work() {
        for last_cause in [GivenFiles, Crashed] {
            // A harmless edit is followed by a day of work with a single save, and then by a mistake every ten minutes.
            let mut pins = vec![pin(1, Changed, 0), pin(3, GivenFiles, 1440)];
            for version in 4..=40 {
                pins.push(pin(version, if version == 40 { last_cause } else { GivenFiles }, 1440 + 10 * version));
                let ended = displaced(&pins);
                pins.retain(|pin| Some(pin.version) != ended);
            }
            let kept: Vec<_> = pins.iter().map(|pin| pin.version.0).collect();
            assert!(matches!(kept[..], [1, 3, _, _, _, 40]), "{last_cause:?} {kept:?}");
        }
    }
}
