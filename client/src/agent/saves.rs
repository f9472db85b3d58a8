//! Saves during one ownership: the state at the path is inspected, and saved if it has changed and is safe to save.
//!
//! ```text
//! idle ──due, requested──► inspecting ──► pinning ──► saving ──► idle
//!                              └─ unchanged, still being written, or left by a crash ─► idle
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_store::segment::{Ack, Version};

use super::action::{Action, Topic};
use super::context::Context;
use super::event::{Event, Look, Print, Unsaved, Writer};
use super::pins::Good;
use crate::backoff::Backoff;
use crate::fault::{Fault, FileFault};
use crate::status::overdue_after;

/// Maximum delay before a failed save is retried.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Delay before a failed update of the pins is retried.
const TIDY_BACKOFF: Backoff = Backoff::constant(RETRY_MAX);
/// Maximum interval between reports of an overdue change. The interval doubles after each report.
const REPORT_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of distinct error codes that are counted.
const CODES_MAX: usize = 16;

/// The reason for a save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// The save interval has elapsed.
    Interval,
    /// A user or the application requested the save.
    Request,
    /// No command is running, and the state at the path is complete.
    Finished,
    /// The command was killed or crashed: only a state that is always consistent is saved.
    Killed,
}

/// The progress of a save.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The save is in progress, or the event did not belong to a save.
    Pending,
    /// The newest version matches the path, or there is no state yet.
    Done,
    /// The state is not saved, for this reason.
    Held(&'static str),
    /// The save failed, and may succeed later.
    Failed(Fault),
    /// The ownership has ended.
    Lost(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Idle,
    Inspecting(Goal),
    /// A version is being pinned so that the next save cannot evict it.
    Pinning(Look),
    Saving(Look),
    /// Pins are being updated without a save.
    Tidying,
}

/// The saves of one ownership.
#[derive(Clone, Debug)]
pub(super) struct Saves {
    step: Step,
    pub(super) good: Good,
    /// The newest version.
    pub(super) version: Option<Version>,
    /// The path's fingerprint when it was last saved or a version was written to it.
    saved: Option<Print>,
    /// Time of the next periodic save.
    due: Option<Duration>,
    /// Whether a save was requested while another one was in progress.
    requested: bool,
    /// The fingerprint, one interval ago, of a file that is open for writing.
    open: Option<Print>,
    /// The fingerprint of state left by a crashed command, which may be partially written.
    doubtful: Option<Print>,
    /// Whether a signal terminated the command. Its last state is saved although it may be partially written.
    interrupted: bool,
    /// Whether the state is always consistent.
    sound: bool,
    /// Time at which a failed update of the pins is retried.
    tidy_at: Duration,
    tidy_backoff: Backoff,
    /// Delays before a failed save is retried.
    backoff: Backoff,
    /// The copies to wait for, if fewer than the user chose.
    pub(super) ack: Option<Ack>,
    pub(super) unsaved: Changes,
}

impl Saves {
    pub(super) fn new(version: Option<Version>, good: Good, every: Option<Duration>) -> Self {
        Self {
            step: Step::Idle,
            good,
            version,
            saved: None,
            due: None,
            requested: false,
            open: None,
            doubtful: None,
            interrupted: false,
            sound: false,
            tidy_at: Duration::ZERO,
            tidy_backoff: TIDY_BACKOFF,
            backoff: Backoff::constant(every.map_or(RETRY_MAX, |every| every.min(RETRY_MAX))),
            ack: None,
            unsaved: Changes::default(),
        }
    }

    /// Returns whether the state is always consistent, as a database is.
    pub(super) fn is_sound(&self) -> bool {
        self.sound
    }

    /// Records that the newest version is at the path.
    pub(super) fn set_saved(&mut self, print: Option<Print>) {
        self.saved = print;
        self.doubtful = None;
        self.open = None;
    }

    /// Records that a crashed command left the state at the path.
    pub(super) fn set_doubtful(&mut self, print: Option<Print>) {
        self.doubtful = print;
    }

    /// Records that a signal terminated the command, possibly in the middle of a write.
    pub(super) fn set_interrupted(&mut self) {
        self.interrupted = true;
    }

    /// Records that the command has run successfully for a minute with the state at the path.
    pub(super) fn trust(&mut self, context: &mut Context<'_>) {
        self.doubtful = None;
        self.good.prove();
        context.memory.set_good(self.good.known());
        context.write();
    }

    /// Restarts the interval.
    pub(super) fn schedule(&mut self, context: &Context<'_>) {
        self.due = context.settings.every.map(|every| context.now + every);
    }

    /// Returns the next time at which a save or a report is due.
    pub(super) fn wake_at(&self) -> Option<Duration> {
        let due = self.due.filter(|_| self.step == Step::Idle);
        let report = self.unsaved.report.map(|(at, _)| at);
        [due, report].into_iter().flatten().min()
    }

    /// Starts any work that is due.
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        self.unsaved.report(context, self.version);
        if self.step != Step::Idle {
            return;
        }
        if self.resume(context) {
            return;
        }
        if self.due.is_some_and(|due| due <= context.now) {
            self.begin(context, Goal::Interval);
        } else {
            self.tidy(context);
        }
    }

    /// Saves now, or as soon as the current save has finished.
    pub(super) fn request(&mut self, context: &mut Context<'_>) {
        self.requested = true;
        self.tick(context);
    }

    /// Returns whether no save is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.step == Step::Idle
    }

    /// Starts a save that was requested while another one was in progress. Returns whether there was one.
    pub(super) fn resume(&mut self, context: &mut Context<'_>) -> bool {
        let requested = std::mem::take(&mut self.requested);
        if requested {
            self.begin(context, Goal::Request);
        }
        requested
    }

    /// Returns whether the newest version is a snapshot that is newer than the state with this fingerprint.
    pub(super) fn is_newer_than(&self, context: &Context<'_>, print: Option<Print>) -> bool {
        let same = self.saved.zip(print).is_some_and(|(saved, print)| saved.content == print.content);
        context.settings.live_snapshot && same
    }

    /// Returns whether the newest version is at the path, as far as the agent knows.
    pub(super) fn is_at_path(&self) -> bool {
        self.saved.is_some() && self.doubtful.is_none()
    }

    /// Starts a save, replacing any that is in progress.
    pub(super) fn begin(&mut self, context: &mut Context<'_>, goal: Goal) {
        let live = matches!(goal, Goal::Interval | Goal::Request);
        if goal == Goal::Request || goal == Goal::Finished && !context.settings.live_snapshot {
            // Writes through a memory map do not update timestamps, so force a comparison of the bytes.
            self.saved = None;
        }
        self.step = Step::Inspecting(goal);
        context.act(Action::Inspect { live });
    }

    /// Sets or removes one pin, if needed.
    fn tidy(&mut self, context: &mut Context<'_>) {
        if let Some(action) = self.good.next().filter(|_| self.tidy_at <= context.now) {
            self.step = Step::Tidying;
            self.change_pin(context, action);
        }
    }

    /// Sets or removes a pin. The mark records a pin before it is set, because the reply may never arrive.
    fn change_pin(&mut self, context: &mut Context<'_>, action: Action) {
        if let Action::Pin(version) = action {
            self.good.ask(version);
            context.memory.set_pins(self.good.own());
            context.write();
        }
        context.act(action);
    }

    /// Handles the reply to one of this save's actions.
    pub(super) fn handle(&mut self, context: &mut Context<'_>, event: Event) -> Progress {
        let progress = match (self.step, event) {
            (Step::Inspecting(goal), Event::Inspected(look)) => self.inspected(context, goal, look),
            (step, Event::Pinned(version, own)) => {
                self.good.pinned(version, own);
                self.after_pin(context, step)
            }
            (step, Event::Unpinned(version)) => {
                self.good.unpinned(version);
                self.after_pin(context, step)
            }
            (Step::Tidying, Event::NotPinned(_)) => {
                self.tidy_at = context.now + self.tidy_backoff.next_delay();
                Progress::Done
            }
            (Step::Pinning(look), Event::NotPinned(fault)) if !fault.retryable() => {
                // The name has reached its pin limit. Saving without the pin is better than not saving.
                if let Some(Action::Pin(version)) = self.good.next() {
                    self.good.leave(version);
                }
                context.say_once(Topic::SaveFailed, self.version, format!("no version can be pinned: {fault}"));
                self.pin_or_save(context, look)
            }
            (Step::Pinning(_), Event::NotPinned(fault)) => Progress::Failed(fault),
            (Step::Saving(look), Event::Saved { version, new, under_replicated }) => {
                self.saved(context, look, version, new, under_replicated);
                Progress::Done
            }
            (Step::Inspecting(_) | Step::Saving(_), Event::NotSaved(unsaved)) => match unsaved {
                Unsaved::Lost(fault) => Progress::Lost(fault),
                Unsaved::Failed(fault) => Progress::Failed(fault),
            },
            _ => Progress::Pending,
        };
        if progress == Progress::Pending {
            return progress;
        }
        let tidied = self.step == Step::Tidying;
        self.step = Step::Idle;
        self.note(context, &progress, tidied);
        progress
    }

    fn inspected(&mut self, context: &mut Context<'_>, goal: Goal, look: Option<Look>) -> Progress {
        let Some(look) = look else {
            // The command has not written any state yet, or keeps its state only in snapshots.
            if self.version.is_none() || context.settings.live_snapshot {
                if self.version.is_none() && goal != Goal::Killed {
                    let path = context.settings.state.display();
                    context.say_once(Topic::Waiting, None, format!("nothing is saved: there is nothing at {path}"));
                }
                return Progress::Done;
            }
            if matches!(goal, Goal::Finished | Goal::Killed) {
                // The application has exited and will not recreate the state.
                return Progress::Held("it is gone");
            }
            let gone = format!("{} is gone", context.settings.state.display());
            return Progress::Failed(FileFault::other(gone).into());
        };
        self.sound = look.sound;
        // Once the application has exited, no write can hide within the file system's timestamp granularity.
        let ended = matches!(goal, Goal::Finished | Goal::Killed);
        let same = |saved: Print| look.print.is_still(&saved) || ended && look.print.content == saved.content;
        if self.saved.is_some_and(same) {
            return Progress::Done;
        }
        if let Some(why) = self.is_held(goal, &look) {
            return Progress::Held(why);
        }
        if self.may_be_partial(&look) {
            self.good.expect_unfinished();
            context.memory.set_good(self.good.known());
            context.write();
        }
        self.pin_or_save(context, look)
    }

    /// Returns the reason to defer saving this state, if there is one.
    fn is_held(&mut self, goal: Goal, look: &Look) -> Option<&'static str> {
        if look.sound {
            return None;
        }
        if goal == Goal::Killed {
            return Some("the command was killed, and its state may be half written");
        }
        if let Some(left) = self.doubtful {
            let rewritten = look.print.file != left.file;
            let finished = goal == Goal::Finished && look.print.content != left.content;
            if !rewritten && !finished {
                return Some("it was left by a crashed command and may be half written");
            }
            self.doubtful = None;
        }
        if look.writer == Writer::Open && goal == Goal::Interval {
            let before = self.open.replace(look.print);
            let settled = before.is_some_and(|before| before.content == look.print.content);
            return (!settled).then_some("a process has it open for writing; see --snapshot");
        }
        None
    }

    fn may_be_partial(&self, look: &Look) -> bool {
        !look.sound && (look.writer == Writer::Open || self.interrupted)
    }

    fn pin_or_save(&mut self, context: &mut Context<'_>, look: Look) -> Progress {
        match self.good.next().filter(|action| matches!(action, Action::Pin(_))) {
            Some(pin) => {
                self.step = Step::Pinning(look);
                self.change_pin(context, pin);
            }
            None => {
                self.step = Step::Saving(look);
                // A hook or a transfer may hang.
                self.unsaved.hold(context, "a save is in progress");
                context.act(Action::Save { ack: self.ack });
            }
        }
        Progress::Pending
    }

    fn after_pin(&mut self, context: &mut Context<'_>, step: Step) -> Progress {
        context.memory.set_pins(self.good.own());
        context.memory.set_good(self.good.known());
        context.write();
        match step {
            Step::Pinning(look) => self.pin_or_save(context, look),
            Step::Tidying => Progress::Done,
            _ => Progress::Pending,
        }
    }

    fn saved(
        &mut self,
        context: &mut Context<'_>,
        look: Look,
        version: Version,
        new: Option<u64>,
        under_replicated: bool,
    ) {
        (self.version, self.saved) = (Some(version), Some(look.print));
        if context.settings.live_snapshot {
            context.memory.set_snapshot(look.print.content);
            context.write();
        }
        if !self.may_be_partial(&look) {
            self.good.set_whole(version);
        }
        if let Some(bytes) = new {
            let fewer = if under_replicated { ", with fewer copies because a node is down" } else { "" };
            context.say(Topic::Saved, self.version, format!("version {version} is saved ({bytes} bytes){fewer}"));
        }
    }

    /// Schedules the next save, and records since when a change has been unsaved.
    fn note(&mut self, context: &mut Context<'_>, progress: &Progress, tidied: bool) {
        if !tidied {
            self.schedule(context);
        }
        match progress {
            Progress::Done if tidied => {}
            Progress::Done => self.unsaved.clear(context.now),
            Progress::Held(why) => self.unsaved.hold(context, why),
            Progress::Failed(fault) => {
                self.due = Some(context.now + self.backoff.next_delay());
                self.unsaved.fail(context, fault);
                let hint = fault.hint().map(|hint| format!(" ({hint})")).unwrap_or_default();
                context.say_once(Topic::SaveFailed, self.version, format!("a save failed: {fault}{hint}"));
            }
            Progress::Pending | Progress::Lost(_) => {}
        }
    }
}

/// Tracks how long a change has been unsaved, and why.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    saved_at: Option<Duration>,
    since: Option<Duration>,
    reason: String,
    failures: BTreeMap<String, u64>,
    /// Time of the next report of the unsaved change, and the intervals between the later ones.
    report: Option<(Duration, Backoff)>,
}

/// An agent's status for its node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last time at which the newest version matched the path.
    pub saved_at: Option<Duration>,
    /// Time since which a change has been unsaved. `None` if every change is saved.
    pub unsaved_since: Option<Duration>,
    /// The reason why the change is unsaved.
    pub reason: Option<String>,
    /// Number of failed saves by error code.
    pub failures: BTreeMap<String, u64>,
}

impl Changes {
    pub(super) fn status(&self) -> Status {
        Status {
            saved_at: self.saved_at,
            unsaved_since: self.since,
            reason: self.since.map(|_| self.reason.clone()),
            failures: self.failures.clone(),
        }
    }

    fn clear(&mut self, now: Duration) {
        (self.saved_at, self.since, self.report) = (Some(now), None, None);
    }

    fn hold(&mut self, context: &Context<'_>, why: &str) {
        why.clone_into(&mut self.reason);
        if self.since.is_none() {
            self.since = Some(context.now);
            let first = context.settings.every.map(overdue_after);
            self.report = first.map(|first| (context.now + first, Backoff::doubling(first, REPORT_MAX.max(first))));
        }
    }

    fn fail(&mut self, context: &Context<'_>, fault: &Fault) {
        self.hold(context, &fault.to_string());
        if self.failures.len() < CODES_MAX || self.failures.contains_key(&fault.code()) {
            *self.failures.entry(fault.code()).or_default() += 1;
        }
    }

    /// Reports an overdue change, at increasing intervals.
    fn report(&mut self, context: &mut Context<'_>, version: Option<Version>) {
        let (Some(since), Some((at, mut intervals))) = (self.since, self.report) else { return };
        if at <= context.now {
            let next = context.now + intervals.next_delay();
            self.report = Some((next, intervals));
            let span = Duration::from_secs(context.now.saturating_sub(since).as_secs());
            let text = format!("the state was not saved for {}: {}", humantime::format_duration(span), self.reason);
            context.say(Topic::SaveFailed, version, text);
        }
    }
}
