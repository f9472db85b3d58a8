//! Saves during one ownership: the state at the path is inspected, and saved if it has changed and is safe to save.
//!
//! ```text
//! idle ──due, requested──► inspecting ──► (cutting) ──► pinning ──► saving ──► (--after-save) ──► idle
//!                              └─ unchanged, still being written, or left by a crash ─►─┘
//! ```
//!
//! `attempt` has the steps from an inspection to a version, `ends` the states that commands leave, and `safeguard` the
//! pin before a start.

mod attempt;
mod ends;
mod safeguard;

use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_store::application::OwnerReport;
use cairn_store::segment::{Ack, Version};

use super::action::{Action, Topic};
use super::capture::Cuts;
use super::changes::Changes;
use super::checkpoints::Checkpoints;
use super::context::Context;
use super::event::{Event, Look, Print, Unsaved};
use super::mark::Held;
use super::pins::Good;
use attempt::{Attempt, CHECKPOINT, CHECKPOINT_POLL};

/// The rest after a periodic save is at least this fraction of its duration, or else a whole interval.
const REST_DIVISOR: u32 = 4;
/// Maximum delay before a failed save is retried.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Delay before a failed update of the pins is retried.
const TIDY_BACKOFF: Backoff = Backoff::constant(RETRY_MAX);
/// The reason why a state with a side file never counts as saved.
pub(super) const SIDE_FILE: &str = "the command writes to a file beside it; give --state their directory";
/// The reason why the last state of a command is unsaved if its path is missing.
pub(super) const GONE: &str = "it is gone";

/// The reason for a save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// The save interval has elapsed.
    Interval,
    /// A user or the application requested the save.
    Request,
    /// No command is running, and the state at the path is complete.
    Finished,
    /// The command was killed or crashed: only a state that is always consistent, or captured by cuts, is saved.
    Killed,
}

impl Goal {
    /// Returns whether the application is running.
    fn is_live(self) -> bool {
        matches!(self, Self::Interval | Self::Request)
    }
}

/// The progress of a save.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SaveProgress {
    /// The save is in progress, or the event did not belong to a save.
    Pending,
    /// The newest version matches the path, or there is no state yet.
    Done,
    /// The state is not saved, for this reason.
    Held(String),
    /// The save failed, and may succeed later.
    Failed(Fault),
    /// The ownership has ended.
    Lost(Fault),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum SaveStep {
    Idle,
    Inspecting(Goal),
    Cutting(Attempt),
    /// A version is being pinned so that the next save cannot evict it.
    Pinning(Attempt),
    Saving(Attempt),
    /// `--after-save` is running. The save then ends with this result.
    Closing(SaveProgress),
    /// Pins are being updated without a save.
    Tidying,
}

/// The saves of one ownership.
#[derive(Clone, Debug)]
pub(super) struct Saves {
    step: SaveStep,
    pub(super) good: Good,
    pub(super) cuts: Cuts,
    pub(super) checkpoints: Checkpoints,
    /// The older version to which the agent went back, until a state of the command is saved or it has run well.
    pub(super) on_trial: Option<Version>,
    /// Whether this run has passed a health check, has none, or has completed.
    pub(super) has_worked: bool,
    /// Whether the last save began while the application ran.
    is_live: bool,
    /// The newest version.
    pub(super) version: Option<Version>,
    /// The path's fingerprint when it was last saved or a version was written to it.
    saved: Option<Print>,
    /// Whether another process has saved a version since. An unchanged fingerprint then proves nothing.
    pub(super) is_overtaken: bool,
    /// Time of the next periodic save.
    due: Option<Duration>,
    /// The start of the save in progress, if it is a periodic one.
    began: Option<Duration>,
    /// Whether a save was requested while another one was in progress.
    requested: bool,
    /// The fingerprint, one interval ago, of a file that is open for writing.
    open: Option<Print>,
    /// The fingerprint of state left by a crashed command, which may be partially written.
    doubtful: Option<Print>,
    /// Whether a signal terminated the command. Its last state is saved although it may be partially written.
    interrupted: bool,
    /// Whether the command works on from a doubtful state, and has not yet run for long enough to prove it.
    unproven: bool,
    /// The last look at the state.
    look: Option<Look>,
    /// Whether the last save was that of a snapshot.
    is_snapshot: bool,
    /// Whether the command is about to be stopped for a move.
    pub(super) is_moving: bool,
    /// Whether the command has been stopped or has completed, as opposed to a crash.
    pub(super) is_stopped: bool,
    /// Whether the command has answered its stop with anything but exit code 0.
    pub(super) is_aborted: bool,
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
            step: SaveStep::Idle,
            good,
            cuts: Cuts::default(),
            checkpoints: Checkpoints::default(),
            on_trial: None,
            has_worked: false,
            is_live: false,
            version,
            saved: None,
            is_overtaken: false,
            due: None,
            began: None,
            requested: false,
            open: None,
            doubtful: None,
            interrupted: false,
            unproven: false,
            look: None,
            is_snapshot: false,
            is_moving: false,
            is_stopped: false,
            is_aborted: false,
            tidy_at: Duration::ZERO,
            tidy_backoff: TIDY_BACKOFF,
            backoff: Backoff::constant(every.map_or(RETRY_MAX, |every| every.min(RETRY_MAX))),
            ack: None,
            unsaved: Changes::default(),
        }
    }

    /// Returns whether a failing command may be restarted from a version in place of the state that it left. An
    /// SQLite database recovers by itself. A captured state is a cut, and is given up only once a version has it.
    pub(super) fn may_go_back(&self, is_older: bool) -> bool {
        let is_sound = self.look.is_some_and(|look| look.sound || look.has_database);
        let is_kept = self.saved.is_some() || self.on_trial.is_some();
        !is_sound && (!self.cuts.is_captured() || is_kept && (is_older || self.is_snapshot))
    }

    /// Returns whether the last look found a side file that is not saved.
    pub(super) fn has_side_file(&self) -> bool {
        self.look.is_some_and(|look| look.has_side_file)
    }

    /// Returns whether the newest version is a snapshot.
    pub(super) fn is_snapshot(&self) -> bool {
        self.is_snapshot
    }

    /// Returns the path's fingerprint when its own files were last saved, unless a crash has left others.
    pub(super) fn saved_files(&self) -> Option<Print> {
        let is_intact = |saved: &Print| self.doubtful.is_none_or(|left| left.content == saved.content);
        self.saved.filter(|saved| is_intact(saved) && !self.is_snapshot && !self.has_side_file())
    }

    /// Returns whether the state comes from an older version, and has not shown that it is better than the newest.
    pub(super) fn is_unproven_trial(&self, goal: Goal) -> bool {
        self.on_trial.is_some() && (goal == Goal::Killed || !self.has_worked)
    }

    /// Marks the state as the command's. During a trial, the next agent must prefer the newest version instead.
    pub(super) fn mark(&self, context: &mut Context<'_>, held: Held) {
        if self.on_trial.is_none() {
            context.memory.set_held(context.epoch.unwrap_or_default(), held);
            context.write();
        }
    }

    /// Records that the newest version is at the path.
    pub(super) fn set_saved(&mut self, print: Option<Print>) {
        self.saved = print;
        self.is_overtaken = false;
        self.doubtful = None;
        self.open = None;
        self.is_snapshot = false;
        self.cuts.set_saved(false);
    }

    /// Records that the command has run successfully for a minute with the state at the path.
    pub(super) fn trust(&mut self, context: &mut Context<'_>) {
        self.doubtful = None;
        self.unproven = false;
        if self.on_trial.take().is_some() {
            self.mark(context, Held::Running);
            self.good.forget_whole();
            // The older state must become the newest version, even if the command has not changed it.
            self.saved = None;
        }
        let is_proven = self.good.prove();
        self.report_steady(context, is_proven);
    }

    /// Pins the newest version as the successor of the proven one, unless the command may be unable to start from it.
    pub(super) fn nominate(&mut self, context: &Context<'_>) {
        let is_in_use = self.cuts.is_captured() && !self.checkpoints.may_be_writing(context.now);
        self.good.nominate(self.version.filter(|_| self.is_at_path()), is_in_use);
    }

    /// Records that the command has run well for a minute since [`Saves::nominate`].
    pub(super) fn promote(&mut self, context: &mut Context<'_>) {
        if self.good.promote() {
            self.report_steady(context, true);
        }
    }

    /// Ends the command's failures. If a version `is_proven`, also removes the older pins of all agents.
    fn report_steady(&self, context: &mut Context<'_>, is_proven: bool) {
        self.good.record(context);
        context.report(OwnerReport::Steady(self.good.oldest().filter(|_| is_proven).unwrap_or(Version::NONE)));
    }

    /// Restarts the interval. After a periodic save it counts from that save's start, but a slow save is followed by a
    /// rest.
    pub(super) fn schedule(&mut self, context: &Context<'_>) {
        let taken = self.began.take().map_or(Duration::ZERO, |began| context.now.saturating_sub(began));
        let delay = |every: Duration| every.saturating_sub(taken).max(every.min(taken / REST_DIVISOR));
        self.due = context.settings.every.map(|every| (context.now + delay(every)).max(self.cuts.next_at()));
    }

    /// Returns the next time at which a save or a report is due.
    pub(super) fn wake_at(&self) -> Option<Duration> {
        let due = self.due.filter(|_| self.step == SaveStep::Idle);
        [due, self.unsaved.wake_at()].into_iter().flatten().min()
    }

    /// Starts any work that is due.
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        self.unsaved.report(context, self.version);
        if self.step != SaveStep::Idle {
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
        self.step == SaveStep::Idle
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
        if goal == Goal::Request || goal == Goal::Finished && !context.settings.live_snapshot {
            // Writes through a memory map do not update timestamps, so force a comparison of the bytes.
            self.saved = None;
        }
        self.began = (goal == Goal::Interval).then_some(context.now);
        self.is_live = goal.is_live();
        self.unsaved.prover.begin_save(context.now);
        self.step = SaveStep::Inspecting(goal);
        context.act(Action::Inspect { live: goal.is_live() });
    }

    /// Sets or removes one pin, if needed.
    fn tidy(&mut self, context: &mut Context<'_>) {
        if let Some(action) = self.good.next().filter(|_| self.tidy_at <= context.now) {
            self.step = SaveStep::Tidying;
            self.change_pin(context, action);
        }
    }

    /// Sets or removes a pin. The mark records a pin before it is set, because the reply may never arrive.
    fn change_pin(&mut self, context: &mut Context<'_>, action: Action) {
        if let Action::Pin(version) = action {
            self.good.ask(version);
            self.good.record(context);
        }
        context.act(action);
    }

    /// Handles the reply to one of this save's actions.
    pub(super) fn handle(&mut self, context: &mut Context<'_>, event: Event) -> SaveProgress {
        let step = self.step.clone();
        let progress = self.advance(context, step.clone(), event);
        if progress == SaveProgress::Pending {
            return progress;
        }
        let follows_hook = match step {
            SaveStep::Closing(_) | SaveStep::Tidying => false,
            SaveStep::Saving(_) => true,
            _ => context.settings.before_save,
        };
        if context.settings.after_save && follows_hook && !matches!(progress, SaveProgress::Lost(_)) {
            context.act(Action::AfterSave(self.version.filter(|_| progress == SaveProgress::Done)));
            self.step = SaveStep::Closing(progress);
            return SaveProgress::Pending;
        }
        self.step = SaveStep::Idle;
        self.note(context, &progress, step == SaveStep::Tidying);
        progress
    }

    fn advance(&mut self, context: &mut Context<'_>, step: SaveStep, event: Event) -> SaveProgress {
        match (step, event) {
            (_, Event::Glanced(look)) => {
                self.cuts.observe(context.settings, &look);
                self.checkpoints.glance(&look);
                SaveProgress::Pending
            }
            (SaveStep::Inspecting(goal), Event::Inspected(look)) => self.inspected(context, goal, look),
            (SaveStep::Cutting(attempt), Event::Cut(cut, pause)) => self.cut(context, attempt, cut, pause),
            (step, Event::Pinned(version, own)) => {
                self.good.pinned(version, own);
                self.after_pin(context, step)
            }
            (step, Event::Safeguarded(is_set)) => {
                self.good.safeguarded(is_set);
                self.after_pin(context, step)
            }
            (step, Event::Unpinned(version)) => {
                self.good.unpinned(version);
                self.after_pin(context, step)
            }
            (SaveStep::Tidying, Event::NotPinned(_)) => {
                self.tidy_at = context.now + self.tidy_backoff.next_delay();
                SaveProgress::Done
            }
            (SaveStep::Pinning(attempt), Event::NotPinned(fault)) if !fault.retryable() => {
                // The name has reached its pin limit. Saving without the pin is better than not saving.
                if let Some(Action::Pin(version)) = self.good.next() {
                    self.good.leave(version);
                }
                context.say_once(Topic::SaveFailed, self.version, format!("no version can be pinned: {fault}"));
                self.pin_or_save(context, attempt)
            }
            (SaveStep::Pinning(_), Event::NotPinned(fault)) => SaveProgress::Failed(fault),
            (SaveStep::Saving(attempt), Event::Saved { version, new, under_replicated }) => {
                self.saved(context, &attempt, version, new, under_replicated);
                SaveProgress::Done
            }
            (SaveStep::Saving(attempt), Event::NotSaved(Unsaved::NotCopied(fault))) => {
                self.not_copied(context, attempt, fault)
            }
            (SaveStep::Saving(attempt), Event::NotSaved(Unsaved::Overtaken(fault))) => {
                self.cut_again(context, attempt, fault)
            }
            (SaveStep::Inspecting(_) | SaveStep::Saving(_), Event::NotSaved(unsaved)) => match unsaved {
                Unsaved::Lost(fault) => SaveProgress::Lost(fault),
                Unsaved::Failed(fault) | Unsaved::NotCopied(fault) | Unsaved::Overtaken(fault) => {
                    SaveProgress::Failed(fault)
                }
            },
            (SaveStep::Closing(progress), Event::AfterSaved) => progress,
            _ => SaveProgress::Pending,
        }
    }

    fn after_pin(&mut self, context: &mut Context<'_>, step: SaveStep) -> SaveProgress {
        self.good.record(context);
        match step {
            SaveStep::Pinning(attempt) => self.pin_or_save(context, attempt),
            SaveStep::Tidying => SaveProgress::Done,
            _ => SaveProgress::Pending,
        }
    }

    pub(super) fn report_failure(&mut self, context: &mut Context<'_>, what: &str, fault: &Fault) {
        self.unsaved.fail(context, fault);
        let hint = fault.hint().map(|hint| format!(" ({hint})")).unwrap_or_default();
        context.say_once(Topic::SaveFailed, self.version, format!("{what}: {fault}{hint}"));
    }

    /// Schedules the next save, and records since when a change has been unsaved.
    fn note(&mut self, context: &mut Context<'_>, progress: &SaveProgress, tidied: bool) {
        if !tidied {
            self.schedule(context);
        }
        match progress {
            SaveProgress::Done if tidied => {}
            SaveProgress::Done if self.has_side_file() => self.unsaved.hold(context, SIDE_FILE),
            SaveProgress::Done => {
                self.unsaved.clear(context.now);
                let beats = context.settings.heartbeat && self.is_live && self.on_trial.is_none();
                if let Some(version) = self.version.filter(|_| beats) {
                    context.act(Action::Heartbeat(version));
                }
            }
            SaveProgress::Held(why) => {
                if why == CHECKPOINT {
                    self.due = self.due.min(Some((context.now + CHECKPOINT_POLL).max(self.cuts.next_at())));
                }
                self.unsaved.hold(context, why);
            }
            SaveProgress::Failed(fault) => {
                self.due = Some((context.now + self.backoff.next_delay()).max(self.cuts.next_at()));
                self.report_failure(context, "a save failed", fault);
            }
            SaveProgress::Pending | SaveProgress::Lost(_) => {}
        }
    }
}
