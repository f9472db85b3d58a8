//! The cluster's record of a segment's history in global storage. The versions of that history stay out of the log.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::id::TierId;
use crate::segment::{Receipt, Version};
use crate::steering::Labels;

/// A version that a node has downloaded from its history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downloaded {
    /// Its attributes.
    pub attributes: Option<Attributes>,
    /// Its labels.
    pub labels: Labels,
    /// Its copy.
    pub receipt: Receipt,
}

/// The form in which versions are uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One whole object for each version.
    Plain,
    /// A base and patches for each name.
    History,
    /// Both forms.
    Both,
}

impl Layout {
    /// Returns whether whole objects are written.
    pub fn has_objects(self) -> bool {
        self != Self::History
    }

    /// Returns whether histories are written.
    pub fn has_histories(self) -> bool {
        self != Self::Plain
    }
}

impl FromStr for Layout {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "plain" => Ok(Self::Plain),
            "history" => Ok(Self::History),
            "both" => Ok(Self::Both),
            _ => Err("write \"plain\", \"history\" or \"both\""),
        }
    }
}

/// The point up to which the cluster has written a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The storage that holds the history.
    pub tier: TierId,
    /// The last writer number that a member has tried to take. It is recorded before the attempt.
    pub writer: u32,
    /// The last uploaded version. Retention keeps it, as the parent of the next patch (R7).
    pub version: Version,
    /// Whether uploads continue.
    pub state: CursorState,
}

/// The cluster's part in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorState {
    /// New versions are uploaded.
    Writing,
    /// The cluster has left the history to others.
    Released,
    /// Another cluster writes the history, or it has versions that the segment does not continue.
    Superseded,
}

impl Cursor {
    /// Returns the newest version of the segment that the storage `tier` has, or [`Version::NONE`].
    pub fn uploaded_to(&self, tier: Option<TierId>) -> Version {
        let counts = self.state != CursorState::Superseded && tier.is_none_or(|tier| tier == self.tier);
        if counts { self.version } else { Version::NONE }
    }
}
