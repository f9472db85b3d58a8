//! The state that outlives a phase and an ownership.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};

use super::event::Print;
use super::mark::{Held, Left, Mark};
use super::serving::Serving;

/// The name, and the mark next to the path.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) name: Name,
    pub(super) mark: Option<Mark>,
    written: Option<Mark>,
    /// The registration of the name, as last seen.
    pub(super) segment: Option<SegmentId>,
    /// Whether the first standby claims the name again. See [`Settings::resumed`].
    pub(super) resumed: bool,
    /// The reason why the last order has not completed, or why the ownership ended.
    pub(super) trouble: Option<String>,
    /// The end of the last command, if the loss of the lease has prevented its last save.
    pub(super) unsaved_stop: Option<UnsavedStop>,
    /// The time at which the agent last gave up the name because its node could not save, or its command did not serve.
    pub(super) evacuated_at: Option<Duration>,
    pub(super) serving: Serving,
}

/// The state of a stopped command that is fit to be saved. It is not in the mark, because the files are not synced.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnsavedStop {
    /// The [`Print::content`] of the path.
    pub(super) content: u64,
    /// Whether the command may have been in the middle of a write.
    pub(super) is_interrupted: bool,
    /// Whether its state was captured by cuts.
    pub(super) is_captured: bool,
}

impl Memory {
    pub(super) fn new(name: Name, mark: Option<Mark>, resumed: bool) -> Self {
        Self {
            name,
            written: mark.clone(),
            mark,
            segment: None,
            resumed,
            trouble: None,
            unsaved_stop: None,
            evacuated_at: None,
            serving: Serving::default(),
        }
    }

    /// Returns the mark if it has changed since it was last written, and records it as written.
    pub(super) fn take_unwritten(&mut self) -> Option<Mark> {
        let mark = self.mark.clone().filter(|_| self.mark != self.written)?;
        self.written = Some(mark.clone());
        Some(mark)
    }

    /// Returns the versions that this agent has pinned.
    pub(super) fn pins(&self) -> BTreeSet<Version> {
        self.mark.as_ref().map(|mark| mark.pins.clone()).unwrap_or_default()
    }

    pub(super) fn set_pins(&mut self, pins: BTreeSet<Version>) {
        if let Some(mark) = &mut self.mark {
            mark.pins = pins;
        }
    }

    /// Records that the application has served for long in this epoch.
    pub(super) fn set_served(&mut self, epoch: Epoch) {
        if let Some(mark) = &mut self.mark {
            mark.track_record.served_in = Some(epoch);
        }
    }

    /// Records that this epoch ends because the application serves no clients.
    pub(super) fn set_given_up(&mut self, epoch: Epoch) {
        if let Some(mark) = &mut self.mark {
            mark.track_record.gave_up_in = Some(epoch);
        }
    }

    /// Records that the newest version takes precedence over the state at the path.
    pub(super) fn set_outdated(&mut self, epoch: Epoch) {
        self.set(epoch, Held::Copy, None);
        self.mark.iter_mut().for_each(|mark| mark.was_owner = true);
    }

    /// Records that the state at the path belongs to this epoch and was last written by a command.
    pub(super) fn set_held(&mut self, epoch: Epoch, held: Held) {
        self.set(epoch, held, None);
    }

    /// Records that a version is about to replace the state at the path.
    pub(super) fn expect_copy(&mut self, epoch: Epoch) {
        if self.mark.as_ref().is_none_or(|mark| mark.held != Held::Copy) {
            self.set(epoch, Held::Copy, None);
        }
    }

    /// Records that a version was written to the path.
    pub(super) fn set_copy(&mut self, digest: Option<Digest>) {
        if let Some(mark) = self.mark.as_mut().filter(|mark| mark.held == Held::Copy && digest.is_some()) {
            mark.digest = digest;
        }
    }

    /// Records that a claim is being sent in this epoch, so the next epoch may be this agent's.
    ///
    /// `None` means that the name is missing. The mark then forgets its epoch, which a new cluster could reach again.
    pub(super) fn set_claiming(&mut self, epoch: Option<Epoch>) {
        if let Some(mark) = &mut self.mark {
            (mark.epoch, mark.claiming) = (epoch.unwrap_or_default(), epoch.is_some());
        }
    }

    /// Records that the name is owned in this epoch and the state at the path is still the newest.
    pub(super) fn set_claimed(&mut self, epoch: Epoch) {
        if let Some(mark) = &mut self.mark {
            (mark.epoch, mark.claiming) = (epoch, false);
        }
    }

    /// Records the path's fingerprint when a snapshot was saved. Until it changes, the path is older than the newest
    /// version.
    pub(super) fn set_snapshot(&mut self, content: u64) {
        if let Some(mark) = &mut self.mark {
            mark.snapshot = Some(content);
        }
    }

    /// Records that the last state of a command is saved, so that a newer version may replace it without a copy.
    pub(super) fn set_left(&mut self, epoch: Epoch, print: Print, is_bare: bool) {
        // A state that could not be examined has the fingerprint 0.
        if let (Some(mark), Some(segment), 1..) = (&mut self.mark, self.segment, print.content) {
            mark.left = Some(Left { segment, epoch, content: print.content, is_bare });
        }
    }

    fn set(&mut self, epoch: Epoch, held: Held, digest: Option<Digest>) {
        let name = self.name.clone();
        let before = self.mark.take().unwrap_or_else(|| Mark::new(name.clone(), epoch, held));
        let left = before.left.filter(|_| held == Held::Copy);
        self.mark = Some(Mark { name, epoch, claiming: false, was_owner: false, held, digest, left, ..before });
    }
}
