//! Evidence that writes are saved.
//!
//! The agent notices a change only at its next inspection, and the command writes on during a save. A save therefore
//! proves something only about the time before it began.

use std::time::Duration;

use cairn_store::segment::Version;

use super::event::Look;

/// A version, and the writes that it certainly has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The version. The nodes know where its copies are.
    pub version: Version,
    /// Every write to the state before this time is in the version.
    pub until: Duration,
}

/// Derives the proofs of one ownership from its saves.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Prover {
    save_began: Duration,
    newest: Option<Proof>,
}

impl Prover {
    pub(super) fn newest(&self) -> Option<Proof> {
        self.newest
    }

    /// Records that `version` was written to the path, and that no command has started from it yet.
    pub(super) fn loaded(&mut self, version: Option<Version>, now: Duration) {
        self.newest = version.map(|version| Proof { version, until: now });
    }

    pub(super) fn begin_save(&mut self, now: Duration) {
        self.save_began = now;
    }

    /// Records that `version` has the files that the current save has inspected. No version has a side file.
    pub(super) fn matched(&mut self, version: Option<Version>, look: &Look) {
        self.newest =
            version.filter(|_| !look.has_side_file).map(|version| Proof { version, until: self.save_began });
    }
}
