//! The name of the empty object that describes a safety pin.

use std::fmt;

use cairn_store::safety::{Cause, SAFETY_PIN_TTL};
use cairn_store::segment::Version;
use cairn_store::time::WallTime;

pub(crate) const PREFIX: &str = "safety";
/// Maximum number of notes that one listing reads. Further ones are read once these have been deleted.
pub(crate) const NOTES_MAX: usize = 1024;

/// The description of one safety pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SafetyNote {
    /// The pinned version.
    pub version: Version,
    /// The time at which the pin took effect.
    pub since: WallTime,
    /// The generation of the segment that has the same pin. A later one has only imported the newest version.
    pub generation: u64,
    /// The size of the version, in bytes.
    pub size: u64,
    /// The reason.
    pub cause: Cause,
}

impl SafetyNote {
    /// Returns whether the pin is due to end.
    pub fn has_expired(&self, now: WallTime) -> bool {
        u128::from(now.0.saturating_sub(self.since.0)) >= SAFETY_PIN_TTL.as_millis()
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.split('-').skip(1);
        let mut number = || fields.next()?.parse().ok();
        let (version, since, generation, size) = (Version(number()?), WallTime(number()?), number()?, number()?);
        let cause = Cause::of_word(fields.next()?)?;
        Some(Self { version, since, generation, size, cause }).filter(|note| note.to_string() == name)
    }
}

impl fmt::Display for SafetyNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, since, generation, size, cause } = self;
        write!(f, "{PREFIX}-{version}-{}-{generation}-{size}-{}", since.0, cause.as_str())
    }
}
