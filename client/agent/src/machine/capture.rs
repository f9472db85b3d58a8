//! Decides how the state of a command is read: by a plain copy, by a cut, or not yet.
//!
//! ```text
//! no file is open ──► copy ──it changed──► cut ──dropped──► copy, once open files hold still
//! a file is open ─────────────────────────►─┘
//! ```
//!
//! A *cut* has all files as of one instant, like the state after `kill -9`. The command is paused for it, unless no
//! file is open. An SQLite database always takes a cut, because a copy would have to lock it. So does a state whose
//! cuts are saved as patches. A mounted state is never copied.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_store::segment::Version;

use super::action::Topic;
use super::context::Context;
use super::event::{Look, Open};
use super::settings::{Capture, Settings};

/// The command runs this many times as long as a pause before the next one, so pauses take a tenth of the time.
const REST_PER_PAUSE: u32 = 9;
/// The rest doubles with each dropped cut in a row, at most this often.
const REST_DOUBLINGS_MAX: u32 = 3;
/// Maximum number of different causes of dropped cuts that are reported in one ownership.
const CAUSES_MAX: usize = 8;

/// A way to read the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Method {
    Copy,
    /// A cut while the command runs on, or has ended.
    Cut,
    PausedCut,
}

/// The methods that have failed in one save.
pub(super) type Failed = BTreeSet<Method>;

/// The cuts of one ownership.
#[derive(Clone, Debug, Default)]
pub(super) struct Cuts {
    /// Whether the command's state is captured by cuts, so that a kill leaves a state that is as good as a version.
    captured: bool,
    /// Whether the path has the state of a captured command that crashed, and no version has it yet.
    has_unsaved_crash: bool,
    /// Whether the command was seen writing a checkpoint.
    has_seen_checkpoint: bool,
    /// The newest version when the command was last started.
    started_after: Version,
    /// The same for the last run that was saved while it ran. A restart that fails before its first save belongs to
    /// that run, so that a command which a crash has left unable to start can go back to the cut before the crash.
    run_after: Option<Version>,
    /// Whether the newest version was saved while the command ran.
    has_saved_live: bool,
    /// Time before which no periodic save pauses the command.
    rest_until: Duration,
    /// Number of cuts in a row that were dropped.
    dropped: u32,
    /// The cause of the last dropped cut, until one is taken.
    cause: Option<String>,
    reported: BTreeSet<String>,
}

impl Cuts {
    /// Records that a command starts while `head` is the newest version.
    pub(super) fn start_run(&mut self, settings: &Settings, head: Option<Version>) {
        self.captured = settings.capture.always_cuts();
        self.started_after = head.unwrap_or_default();
        self.run_after.get_or_insert(self.started_after);
    }

    /// Records that the command has crashed while it was captured.
    pub(super) fn set_crashed(&mut self) {
        self.has_unsaved_crash = true;
    }

    /// Records that a version has the state at the path. `is_live`: the running command was saved just now.
    pub(super) fn set_saved(&mut self, is_live: bool) {
        self.has_unsaved_crash = false;
        self.has_saved_live = is_live;
        if is_live {
            self.run_after = Some(self.started_after);
        }
    }

    /// Records that the state at the path is still that of the newest version.
    pub(super) fn set_unchanged(&mut self) {
        self.has_unsaved_crash = false;
    }

    pub(super) fn has_saved_live(&self) -> bool {
        self.has_saved_live
    }

    /// Records a look at the state of the running command.
    pub(super) fn observe(&mut self, settings: &Settings, look: &Look) {
        self.has_seen_checkpoint |= look.open == Open::Checkpoint;
        self.captured = match (settings.capture, look.open) {
            (Capture::Closed, _) => false,
            (Capture::Pause | Capture::Mount | Capture::Sync, _) | (Capture::Auto, Open::Files) => true,
            (Capture::Auto, Open::Checkpoint) => !waits(settings),
            (Capture::Auto, Open::Nothing) => look.has_database,
        };
    }

    /// Returns whether files of an earlier ownership are as good as a cut, because they continue a series of cuts.
    pub(super) fn is_continued_by(&self, settings: &Settings, look: &Look) -> bool {
        settings.capture == Capture::Auto && look.follows_cut && !self.has_seen_checkpoint
    }

    pub(super) fn is_captured(&self) -> bool {
        self.captured || self.has_unsaved_crash
    }

    /// Returns the version after which the run began that the next version belongs to.
    pub(super) fn run_after(&self, is_live: bool) -> Version {
        self.run_after.filter(|_| !is_live).unwrap_or(self.started_after)
    }

    pub(super) fn cause(&self) -> Option<&str> {
        self.cause.as_deref()
    }

    /// Returns the earliest time of the next periodic save. After a dropped cut, copies continue at the usual interval.
    pub(super) fn next_at(&self) -> Duration {
        if self.dropped == 0 { self.rest_until } else { Duration::ZERO }
    }

    /// Returns whether a periodic save must not pause the command yet.
    pub(super) fn is_resting(&self, now: Duration) -> bool {
        now < self.rest_until
    }

    /// Records a cut, and the duration of its pause.
    pub(super) fn taken(&mut self, now: Duration, pause: Duration) {
        (self.dropped, self.cause) = (0, None);
        self.rest_until = now + pause * REST_PER_PAUSE;
    }

    /// Records a dropped cut, and reports each cause once.
    pub(super) fn drop_cut(&mut self, context: &mut Context<'_>, look: &Look, cause: String, pause: Duration) {
        self.rest_until = context.now + pause * (REST_PER_PAUSE << self.dropped.min(REST_DOUBLINGS_MAX));
        self.dropped = self.dropped.saturating_add(1);
        let instead = match look.has_database {
            _ if context.settings.capture.is_mounted() => "nothing is saved",
            true => {
                "SQLite databases are copied read-only, under a read lock, and other files only while they hold still"
            }
            false => "files are saved only while they hold still",
        };
        self.report(context, format!("no cut was taken: {cause}. Without a cut, {instead}"));
        self.cause = Some(cause);
    }

    /// Reports a message, unless an earlier one differed only in its paths, processes and numbers.
    pub(super) fn report(&mut self, context: &mut Context<'_>, text: String) {
        let cause = text.split(' ').filter(|word| word.starts_with(char::is_alphabetic)).collect();
        if self.reported.len() < CAUSES_MAX && self.reported.insert(cause) {
            context.say(Topic::SaveFailed, None, text);
        }
    }
}

/// Returns whether a periodic save waits for a checkpoint that is being written.
pub(super) fn waits(settings: &Settings) -> bool {
    settings.capture == Capture::Auto && !settings.before_save
}

/// Returns the next method to try, or `None` if all have failed. `is_live` states whether there is a command to
/// pause, and `has_rested` whether it has run for long enough since the last pause.
pub(super) fn choose(
    capture: Capture,
    look: &Look,
    is_live: bool,
    has_rested: bool,
    failed: &Failed,
) -> Option<Method> {
    use Method::{Copy, Cut, PausedCut};
    let may_pause = is_live && has_rested;
    let order: &[Method] = match (capture, look.open, look.has_database || look.prefers_cut) {
        (Capture::Mount, ..) if may_pause => &[PausedCut],
        (Capture::Mount, ..) if is_live => &[],
        // A command that waits in an fsync cannot be paused.
        (Capture::Mount | Capture::Sync, ..) => &[Cut],
        (Capture::Closed, _, true) => &[Cut, Copy],
        (Capture::Closed, _, false) => &[Copy],
        (_, Open::Nothing, false) if !may_pause => &[Copy, Cut],
        _ if !may_pause => &[Cut, Copy],
        (Capture::Auto, Open::Nothing, false) => &[Copy, PausedCut],
        (Capture::Auto, Open::Nothing, true) => &[Cut, PausedCut, Copy],
        _ => &[PausedCut, Copy],
    };
    order.iter().copied().find(|method| !failed.contains(method))
}
