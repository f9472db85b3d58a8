//! The command while it runs: its health, and the steps by which it is stopped.

use std::time::Duration;

use super::action::{Action, Topic};
use super::context::Context;
use super::health::HealthCheck;
use super::own::Own;
use super::pins::STEADY;
use super::settings::Capture;

/// Time from the start of a command to the first glance at its open files. The intervals then double up to
/// [`STEADY`], until periodic saves take over. A command that crashes before its first save is thus known to be captured.
const FIRST_GLANCE: Duration = Duration::from_millis(500);

/// Longest interval between two renewals of the agent's pin.
const RENEWAL_MAX: Duration = Duration::from_secs(3600);

/// The next event in the life of a command that runs well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Milestone {
    /// It has been healthy for [`STEADY`].
    Steady,
    /// At this time, a recent version is pinned.
    Nomination(Duration),
    /// At this time, that version replaces the proven one.
    Promotion(Duration),
}

/// A running command.
#[derive(Debug)]
pub(super) struct Up {
    pub(super) since: Duration,
    milestone: Milestone,
    /// Time of the next glance at the command's open files.
    glance_at: Option<Duration>,
    /// Time at which the command is killed, once it has been asked to stop.
    pub(super) kill_at: Option<Duration>,
    /// Whether this agent has killed the command.
    pub(super) killed: bool,
    /// Whether the guard has frozen the command or asked it to stop, because the lease was not renewed in time.
    pub(super) late: bool,
    /// The reason why the lease was lost, if it was.
    pub(super) lost: Option<String>,
    /// The signal to send as soon as the last snapshot is saved.
    pub(super) snapshot_first: Option<i32>,
    pub(super) health: HealthCheck,
}

impl Up {
    pub(super) fn new(context: &Context<'_>) -> Self {
        let health = HealthCheck::new(context);
        Self {
            since: context.now,
            milestone: Milestone::Steady,
            glance_at: next_glance(context, context.now),
            kill_at: None,
            killed: false,
            late: false,
            lost: None,
            snapshot_first: None,
            health,
        }
    }

    /// Asks the command to stop with this signal. With a snapshot command, the first request saves a last snapshot
    /// before.
    pub(super) fn stop(&mut self, context: &mut Context<'_>, own: &mut Own, signal: i32, is_first: bool) {
        if is_first && context.settings.live_snapshot && !self.is_frozen() {
            self.snapshot_first = Some(signal);
            self.kill_at = Some(context.now + context.settings.last_save);
            own.saves.request(context);
        } else if self.snapshot_first.is_none() {
            self.signal(context, signal);
        }
    }

    /// Sends the stop signal, or else `signal`, and starts the grace period. The files that are open before the first
    /// signal decide whether a kill leaves a state that can be saved.
    pub(super) fn signal(&mut self, context: &mut Context<'_>, signal: i32) {
        if self.kill_at.is_none() {
            self.kill_at = Some(context.now + context.settings.grace);
            if context.settings.capture == Capture::Auto {
                context.act(Action::Glance);
            }
        }
        context.act(Action::Signal(context.settings.stop_signal.unwrap_or(signal)));
    }

    /// Sends the signal that has waited for the last snapshot, if there is one.
    pub(super) fn send_postponed_signal(&mut self, context: &mut Context<'_>) {
        if let Some(signal) = self.snapshot_first.take() {
            self.kill_at = None;
            self.signal(context, signal);
        }
    }

    /// Takes back a stop that still waits for its snapshot, unless the command has another reason to end. Returns
    /// whether it did.
    pub(super) fn resume(&mut self) -> bool {
        let may_go_on = self.snapshot_first.is_some() && !self.late && self.lost.is_none() && !self.health.failed();
        if may_go_on {
            (self.snapshot_first, self.kill_at) = (None, None);
        }
        may_go_on
    }

    /// Returns whether the command is frozen, and is meant to continue.
    pub(super) fn is_frozen(&self) -> bool {
        self.late && self.kill_at.is_none()
    }

    /// Continues after a freeze, whose time does not show that the command runs well.
    pub(super) fn thaw(&mut self, context: &Context<'_>) {
        (self.late, self.since) = (false, context.now);
        self.health.excuse(context);
        if let Milestone::Promotion(at) = &mut self.milestone {
            *at = context.now + STEADY;
        }
    }

    /// Returns whether the command has been healthy for [`STEADY`].
    pub(super) fn is_steady(&self) -> bool {
        self.milestone != Milestone::Steady
    }

    fn milestone_at(&self) -> Option<Duration> {
        let healthy_since = self.health.healthy_since()?;
        Some(match self.milestone {
            Milestone::Steady => healthy_since.max(self.since) + STEADY,
            Milestone::Nomination(at) | Milestone::Promotion(at) => at,
        })
    }

    /// Renews the pin twice within `--fall-back`, so that the pinned version stays within that reach.
    fn pass_milestone(&mut self, context: &mut Context<'_>, own: &mut Own) {
        if let Milestone::Promotion(_) = self.milestone {
            own.saves.promote(context);
            let interval = (context.settings.fall_back / 2).clamp(STEADY, RENEWAL_MAX);
            self.milestone = Milestone::Nomination(context.now + interval.saturating_sub(STEADY));
            return;
        }
        if self.milestone == Milestone::Steady {
            own.saves.trust(context);
        }
        own.saves.nominate(context);
        self.milestone = Milestone::Promotion(context.now + STEADY);
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        if self.is_frozen() {
            return None;
        }
        let steady = self.milestone_at();
        let glance = self.glance_at.filter(|_| self.kill_at.is_none());
        [steady, glance, self.kill_at.filter(|_| !self.killed), self.health.wake_at()].into_iter().flatten().min()
    }

    pub(super) fn tick(&mut self, context: &mut Context<'_>, own: &mut Own) {
        if self.is_frozen() {
            return;
        }
        if self.milestone_at().is_some_and(|at| at <= context.now) {
            self.pass_milestone(context, own);
        }
        if self.kill_at.is_none() && self.glance_at.is_some_and(|at| at <= context.now) {
            self.glance_at = next_glance(context, self.since);
            context.act(Action::Glance);
        }
        if self.kill_at.is_some_and(|at| at <= context.now) {
            // If the last snapshot timed out, the application still gets its grace period.
            self.send_postponed_signal(context);
        }
        if !self.killed && self.kill_at.is_some_and(|at| at <= context.now) {
            self.killed = true;
            context.say(Topic::Ending, None, "the command did not stop in time and is being killed");
            context.act(Action::Kill);
        }
        self.health.tick(context);
    }
}

/// Returns the time of the next glance at a command that started at `since`.
fn next_glance(context: &Context<'_>, since: Duration) -> Option<Duration> {
    let at = context.now + context.now.saturating_sub(since).clamp(FIRST_GLANCE, STEADY);
    let is_needed = context.settings.every.is_none_or(|every| at < since + every);
    (context.settings.capture == Capture::Auto && is_needed).then_some(at)
}
