//! Recognises a state that may have half a checkpoint, from the way in which the command has written its files.

use std::time::Duration;

use super::event::{Look, Open};

/// Files that stay open for longer than this are in use, and no checkpoint.
const WRITE_MAX: Duration = Duration::from_secs(600);

/// The habits of the command in one ownership.
#[derive(Clone, Debug, Default)]
pub(super) struct Checkpoints {
    /// Whether the running command has written a state and then closed all files.
    closes: bool,
    /// Time since which every inspection has found open files.
    open_since: Option<Duration>,
    /// Whether the last glance in this run found no open file. A glance comes just before the stop signal.
    was_closed: bool,
}

impl Checkpoints {
    pub(super) fn start_run(&mut self) {
        self.was_closed = false;
    }

    pub(super) fn glance(&mut self, look: &Look) {
        self.was_closed = look.open == Open::Nothing;
    }

    /// Records an inspection while the command runs.
    pub(super) fn observe(&mut self, now: Duration, look: &Look) {
        self.open_since = (look.open != Open::Nothing).then_some(self.open_since.unwrap_or(now));
    }

    /// Records that a new state of the running command was saved with all files closed.
    pub(super) fn set_closed(&mut self) {
        self.closes = true;
    }

    /// Returns whether files that are open now may be a checkpoint.
    pub(super) fn may_be_writing(&self, now: Duration) -> bool {
        self.closes && self.open_since.is_none_or(|since| now < since + WRITE_MAX)
    }

    /// Returns whether a signal that has ended the command may have interrupted a checkpoint.
    pub(super) fn may_be_interrupted(&self) -> bool {
        !self.was_closed
    }
}
