//! An operator's wishes for a segment: where it runs, which versions it keeps, and the order that its agent executes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, RequestId};
use crate::name::Name;
use crate::node::NodeName;
use crate::segment::{Epoch, Segment, Version};
use crate::time::{LogTime, WallTime};

/// Log time for which only the preferred node can take over a name that has become free.
pub const HEAD_START: Duration = Duration::from_secs(2);
/// Log time after which an order ends, unless the operator who waits for it extends it.
pub const ORDER_TTL: Duration = Duration::from_secs(10);
/// Log time for which a name that has become free is reserved for the target of its move.
pub const RESERVED_FOR: Duration = Duration::from_secs(10);
/// Maximum number of nodes that a placement excludes.
pub const NEVER_MAX: usize = 256;
/// Maximum length of the reason why an order failed, in characters.
pub const REASON_CHARS_MAX: usize = 1024;

/// The target of a rollback that stands for the files under the [`staging_name`]. An agent only passes the number on, so
/// one of any release executes such a rollback.
pub const GIVEN_FILES: Version = Version::NONE;
/// Label of the version under a [`staging_name`]. Its value is the id of the segment that may take that version.
pub const GIVEN_TO: &str = "given-to";

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The labels of one version.
pub type Labels = BTreeMap<String, String>;

/// Returns the epoch after a rollback without an agent. It skips one, which an agent with an unanswered claim would
/// take for its own.
pub fn epoch_after_rollback(epoch: Epoch) -> Epoch {
    epoch.next().next()
}

/// Returns the name under which given files wait for the rollback of `name`. `None` if it would be too long.
pub fn staging_name(name: &Name) -> Option<Name> {
    format!("{name}.given-files").parse().ok()
}

/// The nodes that may own a segment. They are named, so the rule also holds for a replacement and after a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The node that goes first in a takeover.
    pub prefer: Option<NodeName>,
    /// The nodes that cannot claim the name.
    pub never: BTreeSet<NodeName>,
}

/// The versions to keep in addition to the newest K (R7). A count of 0 keeps none.
///
/// Ages are measured from the newest version, so nothing is dropped while nothing is saved. Hours and days are in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// Keep every version that is at most this much older than the newest.
    pub within: Option<Duration>,
    /// Keep the last version of this many hours that have one.
    pub hourly: u32,
    /// Keep the last version of this many days that have one.
    pub daily: u32,
    /// Keep every version whose number is a multiple of this.
    pub every: u64,
}

impl Retention {
    /// Returns the versions to keep, the most valuable first. A version may appear more than once.
    pub fn kept(&self, segment: &Segment) -> Vec<Version> {
        self.kept_of(segment.versions.iter().rev().map(|(version, record)| (*version, record.created)))
    }

    /// Like [`Retention::kept`], for any versions with their times. The newest must come first.
    pub fn kept_of(&self, versions: impl Iterator<Item = (Version, WallTime)> + Clone) -> Vec<Version> {
        let newest_first = || versions.clone();
        let last_of_each = |period_ms: u64, count: u32| {
            let mut periods = BTreeSet::new();
            let last = newest_first().filter(move |(_, created)| periods.insert(created.0 / period_ms));
            last.take(usize::try_from(count).unwrap_or(usize::MAX))
        };
        let newest = newest_first().next().map_or(0, |(_, created)| created.0);
        let is_recent = |(_, created): &(Version, WallTime)| {
            self.within.is_some_and(|within| Duration::from_millis(newest.saturating_sub(created.0)) <= within)
        };
        last_of_each(DAY_MS, self.daily)
            .chain(last_of_each(HOUR_MS, self.hourly))
            .chain(newest_first().filter(|(version, _)| version.0.is_multiple_of(self.every)))
            .map(|(version, _)| version)
            .chain(spread(newest_first().filter(is_recent)))
            .collect()
    }
}

/// New values for some rules of a [`Retention`]. `None` keeps a rule as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionChange {
    /// See [`Retention::within`].
    pub within: Option<Duration>,
    /// See [`Retention::daily`].
    pub daily: Option<u32>,
}

impl RetentionChange {
    /// Returns the changed retention.
    pub fn apply_to(self, former: Retention) -> Retention {
        Retention { within: self.within.or(former.within), daily: self.daily.unwrap_or(former.daily), ..former }
    }
}

/// Orders versions, given newest first, so that the first N of them are spread evenly over their time, for any N.
///
/// A version ranks by the longest period of 2^k milliseconds of which it is the first. Neither new versions nor the
/// removal of those with a lower rank change that, so the spread stays even while retention thins it out.
fn spread(newest_first: impl Iterator<Item = (Version, WallTime)>) -> impl Iterator<Item = Version> {
    let mut versions = newest_first.peekable();
    let mut ranked = Vec::new();
    while let Some((version, created)) = versions.next() {
        let differing = versions.peek().map_or(u64::MAX, |(_, before)| before.0 ^ created.0);
        ranked.push((Reverse(differing.checked_ilog2()), version));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, version)| version)
}

/// The lasting wishes for a segment. A backup restores them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// The nodes that may own it.
    pub placement: Placement,
    /// Whether only its last owner may claim it.
    pub maintenance: bool,
    /// The older versions that it keeps.
    pub retention: Retention,
}

/// A replacement for one part of the [`Rules`], or for the number of versions to keep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rule {
    /// See [`Rules::placement`].
    Placement(Placement),
    /// See [`Rules::maintenance`].
    Maintenance(bool),
    /// See [`Rules::retention`].
    Retention(Retention),
    /// See [`Segment::keep`]. Since level 4.
    Keep(u32),
}

/// The task of an [`Order`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Stop the command, save, and release the name to this node.
    Move(NodeName),
    /// Stop the command, make this version's bytes the newest, and start it again.
    RollBack(Version),
}

/// An operator's request to the agent that holds a segment's lease (R20).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The operator's request.
    pub id: RequestId,
    /// The work to do.
    pub task: Task,
    /// The current stage.
    pub stage: Stage,
    /// Log time at which an unfinished order has no more effect.
    pub until: LogTime,
}

impl Order {
    /// Returns whether the order has neither ended nor expired.
    pub fn is_pending(&self, now: LogTime) -> bool {
        matches!(self.stage, Stage::Posted | Stage::Accepted) && now < self.until
    }
}

/// The progress of an [`Order`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// No agent has answered yet.
    Posted,
    /// The agent is executing it.
    Accepted,
    /// The task is done.
    Done {
        /// The segment's epoch afterwards.
        epoch: Epoch,
        /// The newest version afterwards.
        head: Version,
    },
    /// The task was not done, for this reason, and never will be.
    Failed(String),
}

/// A change of a pending [`Order`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OrderStep {
    /// The operator is still waiting.
    Extend,
    /// The agent that owns the name in this epoch begins.
    Accept(Epoch),
    /// The agent or the operator gives up, for this reason.
    Fail(String),
}

impl OrderStep {
    /// Cuts the reason of a failure to [`REASON_CHARS_MAX`].
    #[must_use]
    pub fn shortened(self) -> Self {
        match self {
            Self::Fail(why) => Self::Fail(why.chars().take(REASON_CHARS_MAX).collect()),
            step => step,
        }
    }
}

/// The replicated state of a segment that has ever had a rule or an order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steering {
    /// The lasting wishes.
    pub rules: Rules,
    /// The newest order, which may have ended.
    pub order: Option<Order>,
    /// The node whose lease or ownership ended last, and when. `None` after the next claim.
    pub left: Option<(NodeId, LogTime)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thinned_versions_cover_their_whole_time_evenly() {
        const ROOM: usize = 64;
        let mut kept: BTreeMap<Version, WallTime> = BTreeMap::new();
        for second in 1..=3_600 {
            kept.insert(Version(second), WallTime(1_800_000_000_000 + second * 1_000));
            let newest_first = kept.iter().rev().map(|(version, created)| (*version, *created));
            let chosen: BTreeSet<Version> = spread(newest_first).take(ROOM).chain([Version(second)]).collect();
            kept.retain(|version, _| chosen.contains(version));
        }
        let seconds: Vec<u64> = kept.keys().map(|version| version.0).collect();
        let longest_gap = seconds.array_windows().map(|[earlier, later]| later - earlier).max().unwrap();
        assert_eq!(seconds.first(), Some(&1));
        assert!(longest_gap <= 2 * 3_600 / ROOM as u64, "{seconds:?}");
    }
}
