//! The name of a base or a patch. Names and sizes suffice to plan restores, compaction and retention.

use std::fmt;

use cairn_store::segment::Version;
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

/// An object that leads from one version to a later one. Steps sort like their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "(String, u64)", into = "(String, u64)")]
pub struct Step {
    /// The number of its writer.
    pub writer: u32,
    /// The resulting version.
    pub to: Version,
    /// The parent, or [`Version::NONE`] for a base.
    pub from: Version,
    /// The commit time of the resulting version.
    pub time: WallTime,
    /// 0 for a base or one upload. A span of level N stands for at least 32 steps of level N − 1.
    pub level: u8,
    /// A random number. A delayed request of one attempt can thus neither replace nor delete the object of another.
    pub attempt: u64,
    /// The object's size, in bytes. It is not part of the name.
    pub size: u64,
}

impl Step {
    /// Parses the last component of a key. Accepts only the spelling that is written.
    pub fn parse(name: &str, size: u64) -> Option<Self> {
        let mut words = name.split('-');
        let step = Self {
            writer: words.next()?.parse().ok()?,
            to: Version(words.next()?.parse().ok()?),
            from: Version(words.next()?.parse().ok()?),
            time: WallTime(words.next()?.parse().ok()?),
            level: words.next()?.parse().ok()?,
            attempt: u64::from_str_radix(words.next()?, 16).ok()?,
            size,
        };
        (step.from < step.to && step.to_string() == name).then_some(step)
    }

    /// Returns the start of the names of one writer's steps to a version.
    pub(crate) fn prefix(writer: u32, to: Version) -> String {
        format!("{writer:010}-{:020}", to.0)
    }

    pub(crate) fn is_base(&self) -> bool {
        self.from == Version::NONE
    }
}

/// Returns the version at which a path ends.
pub(crate) fn end_of(path: &[Step]) -> Version {
    path.last().map_or(Version::NONE, |step| step.to)
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { writer, to, from, time, level, attempt, .. } = *self;
        write!(f, "{}-{:020}-{:013}-{level}-{attempt:016x}", Self::prefix(writer, to), from.0, time.0)
    }
}

impl TryFrom<(String, u64)> for Step {
    type Error = &'static str;

    fn try_from((name, size): (String, u64)) -> Result<Self, Self::Error> {
        Self::parse(&name, size).ok_or("not the name of a base or a patch")
    }
}

impl From<Step> for (String, u64) {
    fn from(step: Step) -> Self {
        (step.to_string(), step.size)
    }
}
