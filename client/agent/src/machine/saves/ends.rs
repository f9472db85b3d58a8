//! The state that a command leaves at a crash or a stop, and whether it is fit to be saved.

use std::time::Duration;

use super::Saves;
use crate::machine::context::Context;
use crate::machine::event::{Here, Print};
use crate::machine::memory::UnsavedStop;

/// Time in which a command can open the unsaved files of a crash, or fail on them, before their first save.
const FIRST_SAVE_DELAY: Duration = Duration::from_secs(1);

impl Saves {
    /// Records that a crashed command left the state at the path. A state that is captured by cuts is not doubtful.
    pub(in crate::machine) fn set_crashed(&mut self, print: Option<Print>) {
        if !self.cuts.is_captured() {
            self.doubtful = print;
            return;
        }
        self.doubtful = None;
        self.cuts.set_crashed();
        // Writes through a memory map leave the fingerprint as it is, so it only decides against a snapshot.
        self.saved =
            self.saved.filter(|saved| self.is_snapshot && print.is_none_or(|now| now.content == saved.content));
    }

    /// Records that a signal terminated the command, possibly in the middle of a write.
    pub(in crate::machine) fn set_interrupted(&mut self) {
        self.interrupted = true;
    }

    /// Returns whether the command has left a directory without a visible entry.
    pub(in crate::machine) fn is_bare(&self) -> bool {
        self.look.is_some_and(|look| look.is_bare)
    }

    /// Describes the state of a command that has ended without a lease. Returns `None` if a stop would not save it.
    pub(in crate::machine) fn unsaved_stop(
        &self,
        print: Print,
        is_orderly: bool,
        is_finished: bool,
    ) -> Option<UnsavedStop> {
        let is_captured = self.cuts.is_captured();
        let is_doubtful = self.doubtful.is_some_and(|left| left.content == print.content);
        let stop = UnsavedStop { content: print.content, is_interrupted: !is_finished || self.unproven, is_captured };
        ((is_orderly || is_captured) && !is_doubtful).then_some(stop)
    }

    /// Prepares for the last save of a command that has stopped in the previous ownership.
    pub(in crate::machine) fn resume_stop(&mut self, stop: UnsavedStop) {
        self.is_stopped = true;
        self.interrupted = stop.is_interrupted;
        if stop.is_captured {
            self.cuts.set_crashed();
        }
    }

    /// Prepares for another run after a stop whose state was not saved. Returns the origin of that state.
    pub(in crate::machine) fn take_back_stop(&mut self) -> Here {
        if std::mem::take(&mut self.interrupted) {
            self.set_crashed(self.look.map(|look| look.print));
        }
        self.is_moving = false;
        self.is_stopped = false;
        self.is_aborted = false;
        self.ack = None;
        Here::ours(self.doubtful)
    }

    /// Schedules the first periodic save. Unsaved files do not wait for a whole interval, unless the save runs a hook
    /// for which the command may not be ready.
    pub(in crate::machine) fn schedule_first(&mut self, context: &Context<'_>) {
        self.schedule(context);
        let has_hook = context.settings.before_save || context.settings.live_snapshot;
        if self.saved.is_none() && self.version.is_some() && !has_hook {
            self.due = self.due.min(Some(context.now + FIRST_SAVE_DELAY));
        }
    }
}
