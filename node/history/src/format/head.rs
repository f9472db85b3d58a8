//! The only mutable object of a history.

use std::collections::{BTreeMap, BTreeSet};

use cairn_store::id::{ClusterId, SegmentId};
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::Retention;
use serde::{Deserialize, Serialize};

use super::flaw::Flaw;
use super::step::{Step, end_of};

/// The end of the token in a head whose pins another machine has [edited](crate::History::change_pins).
const EDITED: char = '+';

/// The writer of a history, and the newest version that it has confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Head {
    /// The writer's number: 1, 2, 3…
    pub writer: u32,
    /// A random text by which the writer recognises its head after a lost reply. Two rivals try the same number.
    pub token: String,
    /// The last version of each earlier writer that may still have objects.
    pub ends: BTreeMap<u32, Version>,
    /// The path to the confirmed version. Empty before the first.
    pub path: Vec<Step>,
    /// The pinned versions, which retention does not delete.
    pub pins: BTreeSet<Version>,
    /// The other versions that a mirrored node keeps. A version in both sets has a user's pin, which never expires.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept: BTreeSet<Version>,
    /// The part that the writer's caller chooses.
    pub terms: Terms,
}

/// The owner of a history, and the versions that it keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Terms {
    /// The writer's cluster.
    pub cluster: ClusterId,
    /// The segment.
    pub segment: SegmentId,
    /// The segment's epoch.
    pub epoch: Epoch,
    /// The versions to keep beside the newest.
    pub retention: Retention,
    /// The condition under which another cluster may take the head.
    #[serde(default)]
    pub hold: Hold,
    /// An id of the boot and the data directory of a node whose lease fences its program. A clone differs in nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<String>,
}

/// A writer's claim to its head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hold {
    /// It never expires, so that the idle names of a cluster cost no requests.
    #[default]
    Permanent,
    /// It ends once the head has been unchanged for this number of milliseconds.
    LeaseMs(u64),
    /// The writer has stopped.
    Released,
    /// The name was removed. Its versions stay readable until the next writer begins a new history.
    Removed,
}

impl Head {
    /// Decodes the content of a head.
    pub fn decode(content: &[u8]) -> Result<Self, Flaw> {
        let head: Self = serde_json::from_slice(content).map_err(|_| Flaw::Damaged("its JSON is invalid"))?;
        let follow = |at, step: &Step| (step.from == at && head.is_live(step)).then_some(step.to);
        head.path.iter().try_fold(Version::NONE, follow).ok_or(Flaw::Damaged("its path has a gap"))?;
        Ok(head)
    }

    /// Returns whether the head lists the versions of a mirrored node, unless that node has pinned them all.
    pub fn is_mirrored(&self) -> bool {
        !self.kept.is_subset(&self.pins)
    }

    /// Returns the versions that a user has pinned.
    pub fn user_pins(&self) -> BTreeSet<Version> {
        &self.pins & &self.kept
    }

    /// Gives a version a user's pin, which outlasts its safety pin.
    pub(crate) fn pin(&mut self, version: Version) {
        self.pins.insert(version);
        self.kept.insert(version);
    }

    /// Ends the pin of a version, whatever its kind.
    pub(crate) fn unpin(&mut self, version: Version) {
        self.pins.remove(&version);
        self.kept.remove(&version);
    }

    pub(crate) fn mark_edited(&mut self) {
        if !self.token.ends_with(EDITED) {
            self.token.push(EDITED);
        }
    }

    /// Returns the token as its writer has chosen it.
    pub(crate) fn writer_token(&self) -> &str {
        self.token.trim_end_matches(EDITED)
    }

    /// Returns whether this is a head of the writer of `own`, with edited pins.
    pub(crate) fn is_edit_of(&self, own: &Self) -> bool {
        self.token.strip_suffix(EDITED) == Some(&own.token)
    }

    /// Returns the confirmed version, or [`Version::NONE`].
    pub fn confirmed(&self) -> Version {
        end_of(&self.path)
    }

    /// Returns whether a step belongs to the history, as opposed to a late upload of a replaced writer.
    pub(crate) fn is_live(&self, step: &Step) -> bool {
        step.writer == self.writer || self.ends.get(&step.writer).is_some_and(|end| step.to <= *end)
    }
}
