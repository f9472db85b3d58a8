//! The mark next to the state's path, which records the state's name and its last writer.
//!
//! An agent writes the mark before it claims the name, when it writes a version to the path, and when its command has
//! exited. [`decide`](super::decide) compares the mark with the cluster. A restarted agent thus knows whether its local
//! state is newer than the newest version, or has been superseded by another node.

use std::collections::BTreeSet;

use cairn_client_protocol::api::apps::TrackRecord;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use super::ancestry::Ancestry;
use super::event::{Print, Seen};

/// The content of a mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The versions that the state has passed. The driver adds it to the machine's marks. `None` if an agent before
    /// release 0.5.0 has written the mark, or a later one in a form that this release cannot read.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "readable_ancestry")]
    pub ancestry: Option<Box<Ancestry>>,
    /// The name under which the state is saved.
    pub name: Name,
    /// The epoch in which the state was written to the path or modified there.
    pub epoch: Epoch,
    /// Whether a claim was sent, so that the next epoch may be this agent's too.
    #[serde(default)]
    pub claiming: bool,
    /// The last writer.
    pub held: Held,
    /// The digest of the version that was written to the path.
    #[serde(default)]
    pub digest: Option<Digest>,
    /// The newest pinned version that is known to be good.
    #[serde(default)]
    pub good: Option<Version>,
    /// The pinned version from which the command has started, while all newer ones may be partially written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<Version>,
    /// The pinned versions that were the newest when the state was changed during a stop.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub before_edits: BTreeSet<Version>,
    /// The path's fingerprint when a command's snapshot was last saved. Until it changes, the newest version is newer
    /// than the path.
    #[serde(default)]
    pub snapshot: Option<u64>,
    /// The state that the last command or load left, if a version has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<Left>,
    /// The versions that this agent has pinned.
    #[serde(default)]
    pub pins: BTreeSet<Version>,
    /// Whether this agent has owned `epoch`, although the state counts as a [`Held::Copy`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_owner: bool,
    /// The application's history on this machine.
    #[serde(default, skip_serializing_if = "is_blank")]
    pub track_record: TrackRecord,
}

/// A state that a version has: the saved last state of a command, or the copy of a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Left {
    /// The registration of the name.
    pub segment: SegmentId,
    /// The epoch in which it was saved or loaded.
    pub epoch: Epoch,
    /// The [`Print::content`] of the path.
    pub content: u64,
    /// Whether the command has left a [bare](crate::host::StateFiles::is_bare) directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bare: bool,
}

/// The last writer of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Held {
    /// The agent. The state is a copy of a version.
    Copy,
    /// A command that is running, was killed or crashed. The state may be partially written.
    Running,
    /// A command that exited cleanly.
    Finished,
}

impl Mark {
    /// Returns a mark without pins or fingerprints.
    pub fn new(name: Name, epoch: Epoch, held: Held) -> Self {
        Self {
            ancestry: None,
            name,
            epoch,
            claiming: false,
            held,
            digest: None,
            good: None,
            base: None,
            before_edits: BTreeSet::new(),
            snapshot: None,
            left: None,
            pins: BTreeSet::new(),
            was_owner: false,
            track_record: TrackRecord::default(),
        }
    }

    /// Returns whether the state with this fingerprint was saved as a version, or loaded from one. A name that was removed
    /// or restored since may have lost that version.
    pub fn is_saved(&self, print: Print, seen: &Seen) -> bool {
        self.left.is_some_and(|left| left.content == print.content) && self.is_left_in(seen)
    }

    /// Returns whether the files were last saved or loaded in the name's current history.
    pub(crate) fn is_left_in(&self, seen: &Seen) -> bool {
        self.left
            .is_some_and(|left| left.segment == seen.segment && left.epoch.generation() == seen.epoch.generation())
    }

    /// Returns whether no other node has owned the name since the mark was written.
    pub(crate) fn is_current(&self, seen: &Seen) -> bool {
        let same = self.epoch == seen.epoch && (seen.ours || seen.owner.is_none());
        same || self.claiming && self.epoch.next() == seen.epoch && seen.ours
    }
}

fn is_blank(record: &TrackRecord) -> bool {
    *record == TrackRecord::default()
}

fn readable_ancestry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<Ancestry>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Form {
        Known(Box<Ancestry>),
        Other(IgnoredAny),
    }
    Ok(match Form::deserialize(deserializer)? {
        Form::Known(ancestry) => Some(ancestry),
        Form::Other(_) => None,
    })
}
