//! One attempt to save: from the look at the state, through a copy or a cut, to a version.

use std::time::Duration;

use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::segment::Version;

use super::{GONE, Goal, SaveProgress, SaveStep, Saves};
use crate::machine::action::{Action, Topic};
use crate::machine::capture::{self, Failed, Method};
use crate::machine::context::Context;
use crate::machine::event::{Cut, Look, Open, Print, Writer};
use crate::machine::mark::Held;
use crate::machine::origin::Origin;
use crate::machine::settings::Capture;

/// The reason for waiting for a checkpoint, and the interval at which the state is inspected meanwhile.
pub(super) const CHECKPOINT: &str = "a checkpoint is being written; see --capture pause";
pub(super) const CHECKPOINT_POLL: Duration = Duration::from_millis(250);
/// The wait for a checkpoint ends this long before the change would be reported as overdue.
const OVERDUE_MARGIN: Duration = Duration::from_secs(2);

/// The reason for waiting for the result of the command.
const STOPPING: &str = "the command is stopping";

/// Maximum number of further cuts in one save, while the application's own saves overtake them.
const RETAKES_MAX: u32 = 3;

/// A save of a state that has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    goal: Goal,
    look: Look,
    method: Method,
    failed: Failed,
    /// The reason why the copy has failed, if it has.
    fault: Option<Fault>,
    /// The time for which the command was paused.
    pause: Duration,
    retakes: u32,
}

impl Attempt {
    fn is_snapshot(&self, context: &Context<'_>) -> bool {
        context.settings.live_snapshot && self.goal.is_live()
    }

    fn is_open(&self) -> bool {
        if self.is_cut() { self.look.open != Open::Nothing } else { self.look.writer == Writer::Open }
    }

    fn is_cut(&self) -> bool {
        self.method != Method::Copy
    }
}

impl Saves {
    pub(super) fn inspected(&mut self, context: &mut Context<'_>, goal: Goal, look: Option<Look>) -> SaveProgress {
        let Some(look) = look else { return self.missing(context, goal) };
        if look.is_exiting {
            return SaveProgress::Held(STOPPING.into());
        }
        self.look = Some(look);
        if goal.is_live() {
            self.cuts.observe(context.settings, &look);
            self.checkpoints.observe(context.now, &look);
        }
        if self.is_unproven_trial(goal) {
            return SaveProgress::Held(
                "it comes from an older version, with which the command has not worked".into(),
            );
        }
        // Once the application has exited, no write can hide within the file system's timestamp granularity.
        let same =
            |saved: Print| look.print.is_still(&saved) || !goal.is_live() && look.print.content == saved.content;
        self.is_overtaken |= look.is_overtaken;
        if self.saved.is_some_and(same) && (!self.is_overtaken || self.is_snapshot) {
            self.cuts.set_unchanged();
            // A snapshot, and the newest version during a trial, are not the files at the path.
            if !self.is_snapshot && self.on_trial.is_none() {
                self.unsaved.prover.matched(self.version, &look);
            }
            return SaveProgress::Done;
        }
        let attempt = Attempt {
            goal,
            look,
            method: Method::Copy,
            failed: Failed::new(),
            fault: None,
            pause: Duration::ZERO,
            retakes: 0,
        };
        if attempt.is_snapshot(context) {
            return self.pin_or_save(context, attempt);
        }
        match self.doubt(context, goal, &look).or_else(|| self.awaited(context, &attempt)) {
            Some(why) => SaveProgress::Held(why.into()),
            None => self.read(context, attempt),
        }
    }

    /// Handles a path without a state.
    fn missing(&self, context: &mut Context<'_>, goal: Goal) -> SaveProgress {
        // The command has not written any state yet, or keeps its state only in snapshots.
        if self.version.is_none() || context.settings.live_snapshot {
            if self.version.is_none() && goal != Goal::Killed {
                let path = context.settings.state.display();
                context.say_once(Topic::Waiting, None, format!("nothing is saved: there is no state at {path} yet"));
            }
            return SaveProgress::Done;
        }
        if !goal.is_live() {
            // The application has exited and will not recreate the state.
            return SaveProgress::Held(GONE.into());
        }
        SaveProgress::Failed(FileFault::other(format!("{} is gone", context.settings.state.display())).into())
    }

    /// Returns the reason not to save a state that a crash may have torn, if there is one.
    fn doubt(&mut self, context: &Context<'_>, goal: Goal, look: &Look) -> Option<&'static str> {
        if look.sound {
            return None;
        }
        // A command that fails before it opens its files, as on a busy port, says nothing about them.
        if goal == Goal::Killed && self.saved.is_none() && self.cuts.is_continued_by(context.settings, look) {
            self.doubtful = None;
            self.cuts.set_crashed();
        }
        let is_captured = self.cuts.is_captured();
        if goal == Goal::Killed {
            return (!is_captured).then_some("the command failed or was killed, and its state may be half written");
        }
        let left = self.doubtful?;
        let rewritten = look.print.file != left.file;
        let finished = goal == Goal::Finished && look.print.content != left.content;
        let recovers = look.follows_cut || look.has_database || context.settings.capture.always_cuts();
        if rewritten || finished || is_captured && recovers {
            self.doubtful = None;
        } else if context.settings.capture == Capture::Auto && goal.is_live() && look.print.content != left.content {
            // The restarted command works with this state, and its new writes must not wait for a minute.
            (self.doubtful, self.unproven) = (None, true);
        }
        self.doubtful.map(|_| "it was left by a crashed command and may be half written")
    }

    /// Returns the reason to wait, if a checkpoint is being written and the change is not overdue yet.
    fn awaited(&self, context: &Context<'_>, attempt: &Attempt) -> Option<&'static str> {
        let waits = attempt.goal == Goal::Interval && capture::waits(context.settings);
        let is_written = attempt.look.open == Open::Checkpoint;
        (waits && is_written && !self.unsaved.is_overdue_in(context, OVERDUE_MARGIN)).then_some(CHECKPOINT)
    }

    /// Starts the next method that has not failed.
    fn read(&mut self, context: &mut Context<'_>, mut attempt: Attempt) -> SaveProgress {
        let Some(method) = self.next_method(context, &attempt) else {
            return attempt.fault.map_or_else(|| SaveProgress::Held(self.open_reason()), SaveProgress::Failed);
        };
        attempt.method = method;
        if !attempt.is_cut() {
            return match self.is_being_written(context, &attempt) {
                true => SaveProgress::Held(self.open_reason()),
                false => self.keep_whole_and_save(context, attempt),
            };
        }
        if context.settings.capture == Capture::Closed && self.is_being_written(context, &attempt) {
            return SaveProgress::Held(self.open_reason());
        }
        self.take_cut(context, attempt)
    }

    fn take_cut(&mut self, context: &mut Context<'_>, attempt: Attempt) -> SaveProgress {
        context.act(Action::Cut { pause: attempt.method == Method::PausedCut });
        self.step = SaveStep::Cutting(attempt);
        SaveProgress::Pending
    }

    /// Takes another cut, because the application has overtaken the last one.
    pub(super) fn cut_again(
        &mut self,
        context: &mut Context<'_>,
        mut attempt: Attempt,
        fault: Fault,
    ) -> SaveProgress {
        attempt.retakes += 1;
        if attempt.retakes > RETAKES_MAX { SaveProgress::Failed(fault) } else { self.take_cut(context, attempt) }
    }

    fn next_method(&self, context: &Context<'_>, attempt: &Attempt) -> Option<Method> {
        let is_resting = attempt.goal == Goal::Interval && self.cuts.is_resting(context.now);
        capture::choose(context.settings.capture, &attempt.look, attempt.goal.is_live(), !is_resting, &attempt.failed)
    }

    /// Returns whether a periodic save without a pause must wait, because an open file has changed in this interval.
    fn is_being_written(&mut self, context: &mut Context<'_>, attempt: &Attempt) -> bool {
        let Attempt { goal, look, .. } = attempt;
        if look.writer != Writer::Open || *goal != Goal::Interval || context.settings.before_save {
            return false;
        }
        let before = self.open.replace(look.print);
        let is_written = before.is_none_or(|before| before.content != look.print.content);
        if is_written && before.is_some() && context.settings.managed {
            let text = "no cut can be taken, because the cluster manager runs the application: files are saved only \
                        while they hold still";
            self.cuts.report(context, text.into());
        }
        is_written
    }

    fn open_reason(&self) -> String {
        match self.cuts.cause() {
            Some(cause) => format!("a process has it open for writing, and no cut was taken: {cause}"),
            None => "a process has it open for writing; see --capture and --snapshot".into(),
        }
    }

    pub(super) fn cut(
        &mut self,
        context: &mut Context<'_>,
        mut attempt: Attempt,
        cut: Cut,
        pause: Duration,
    ) -> SaveProgress {
        match cut {
            Cut::Taken(open) => {
                if attempt.method == Method::PausedCut {
                    self.cuts.taken(context.now, pause);
                }
                // A file may have been opened or closed since the look.
                (attempt.look.open, attempt.pause) = (open, pause);
                match self.awaited(context, &attempt) {
                    Some(why) => SaveProgress::Held(why.into()),
                    None => self.keep_whole_and_save(context, attempt),
                }
            }
            Cut::Dropped(cause) => {
                // A cut without a pause cannot do better than one with a pause.
                attempt.failed.extend([attempt.method, Method::Cut]);
                // While the command rests, a cut without a pause is only a chance, and the cause is known.
                let is_chance = attempt.method == Method::Cut && self.cuts.is_resting(context.now);
                if !is_chance && self.next_method(context, &attempt) != Some(Method::PausedCut) {
                    self.cuts.drop_cut(context, &attempt.look, cause, pause);
                }
                self.read(context, attempt)
            }
            Cut::Interrupted => SaveProgress::Held(STOPPING.into()),
        }
    }

    pub(super) fn not_copied(
        &mut self,
        context: &mut Context<'_>,
        mut attempt: Attempt,
        fault: Fault,
    ) -> SaveProgress {
        attempt.failed.insert(attempt.method);
        attempt.fault = Some(fault);
        self.read(context, attempt)
    }

    /// Returns whether the version may be useless to a command that does not survive `kill -9`.
    fn may_be_partial(&self, attempt: &Attempt) -> bool {
        let Attempt { goal, look, .. } = attempt;
        !look.sound && (attempt.is_open() || self.interrupted || self.unproven || *goal == Goal::Killed)
    }

    /// Returns whether the version may have half a checkpoint, so that a failing command skips it at once.
    fn may_be_half(&self, context: &Context<'_>, attempt: &Attempt) -> bool {
        let Attempt { goal, look, .. } = attempt;
        let is_writing = (attempt.is_open() || *goal == Goal::Killed) && self.checkpoints.may_be_writing(context.now);
        let is_interrupted = self.interrupted && self.checkpoints.may_be_interrupted();
        !look.has_database && !look.sound && (look.open == Open::Checkpoint || is_writing || is_interrupted)
    }

    /// Returns whether the state is the one that a captured command left at a planned stop, under this agent or the
    /// one before it. Such a stop loses nothing, even if the next start fails.
    fn is_left_by_a_stop(&self, attempt: &Attempt) -> bool {
        let is_complete = attempt.goal == Goal::Finished && !self.interrupted;
        self.is_stopped && self.cuts.is_captured() || is_complete && attempt.look.follows_cut
    }

    fn origin(&self, context: &Context<'_>, attempt: &Attempt) -> Origin {
        let is_cut = match (attempt.goal, attempt.look.open) {
            _ if attempt.is_snapshot(context) => {
                return if self.is_moving { Origin::LastSnapshot } else { Origin::Plain };
            }
            _ if context.settings.capture == Capture::Sync => return Origin::Synced,
            _ if context.settings.capture == Capture::Closed => false,
            _ if self.is_left_by_a_stop(attempt) => return Origin::Stop(self.version.unwrap_or_default()),
            (Goal::Killed, _) => self.cuts.is_captured(),
            (Goal::Finished, _) => false,
            // A request does not wait, so its version may have half a checkpoint.
            (Goal::Request, Open::Checkpoint) => attempt.is_cut() && self.cuts.is_captured(),
            (_, open) => attempt.is_cut() && open != Open::Nothing,
        };
        let after = self.cuts.run_after(attempt.goal.is_live());
        match (is_cut, self.may_be_half(context, attempt)) {
            (true, true) => Origin::HalfCut(after),
            (true, false) => Origin::Cut(after),
            (false, true) => Origin::HalfCopy,
            (false, false) => Origin::Plain,
        }
    }

    /// Saves the state. If it may be partial, the last whole version is pinned first.
    fn keep_whole_and_save(&mut self, context: &mut Context<'_>, attempt: Attempt) -> SaveProgress {
        if self.may_be_partial(&attempt) {
            self.good.expect_unfinished();
            if self.cuts.is_captured() && !attempt.goal.is_live() {
                self.good.expect_crash(self.version, self.cuts.has_saved_live());
            }
            self.good.record(context);
        }
        self.pin_or_save(context, attempt)
    }

    pub(super) fn pin_or_save(&mut self, context: &mut Context<'_>, attempt: Attempt) -> SaveProgress {
        match self.good.next().filter(|action| matches!(action, Action::Pin(_) | Action::Safeguard(..))) {
            Some(pin) => {
                self.step = SaveStep::Pinning(attempt);
                self.change_pin(context, pin);
            }
            None => {
                // A hook or a transfer may hang.
                self.unsaved.hold(context, "a save is in progress");
                context.act(Action::Save {
                    ack: self.ack,
                    cut: attempt.is_cut(),
                    origin: self.origin(context, &attempt),
                });
                self.step = SaveStep::Saving(attempt);
            }
        }
        SaveProgress::Pending
    }

    pub(super) fn saved(
        &mut self,
        context: &mut Context<'_>,
        attempt: &Attempt,
        version: Version,
        new: Option<u64>,
        under_replicated: bool,
    ) {
        // A periodic reread of the same files may find them closed only because the command has just crashed.
        let is_same = new.is_none() && self.saved.is_some_and(|saved| saved.content == attempt.look.print.content);
        let is_reread = is_same && attempt.goal == Goal::Interval;
        (self.version, self.saved) = (Some(version), Some(attempt.look.print));
        self.unsaved.prover.matched(self.version, &attempt.look);
        self.is_overtaken = false;
        if self.on_trial.take().is_some() {
            self.mark(context, Held::Running);
        }
        self.is_snapshot = attempt.is_snapshot(context);
        if attempt.look.sound && !attempt.goal.is_live() {
            // The version supersedes the files of an earlier crash.
            self.doubtful = None;
        }
        self.cuts.set_saved(attempt.goal.is_live());
        if context.settings.live_snapshot {
            context.memory.set_snapshot(attempt.look.print.content);
            context.write();
        }
        if !self.may_be_partial(attempt) && !is_reread {
            self.good.set_whole(version);
        }
        let Some(bytes) = new else { return };
        if attempt.goal.is_live() && !attempt.is_open() {
            self.checkpoints.set_closed();
        }
        let fewer = if under_replicated { ", with fewer copies because too few nodes can take one" } else { "" };
        let pause = match attempt.pause.as_micros().div_ceil(1000) {
            0 => String::new(),
            millis => format!(", after a pause of {millis} ms"),
        };
        context.say(Topic::Saved, self.version, format!("version {version} is saved ({bytes} bytes){fewer}{pause}"));
    }
}
