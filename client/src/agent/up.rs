//! The command while it runs: its health, and the steps by which it is stopped.

use std::time::Duration;

use super::action::{Action, Topic};
use super::context::Context;
use super::health::Health;
use super::own::Own;
use super::pins::STEADY;

/// A running command.
#[derive(Debug)]
pub(super) struct Up {
    pub(super) since: Duration,
    /// Whether the command has run for [`STEADY`].
    steady: bool,
    /// Time at which the command is killed, once it has been asked to stop.
    pub(super) kill_at: Option<Duration>,
    /// Whether this agent has killed the command.
    pub(super) killed: bool,
    /// Whether the guard asked the command to stop because the lease was not renewed in time.
    pub(super) late: bool,
    /// The reason why the lease was lost, if it was.
    pub(super) lost: Option<String>,
    /// The signal to send as soon as the last snapshot is saved.
    pub(super) snapshot_first: Option<i32>,
    pub(super) health: Health,
}

impl Up {
    pub(super) fn new(context: &Context<'_>) -> Self {
        let health = Health::new(context);
        Self {
            since: context.now,
            steady: false,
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
        if is_first && context.settings.live_snapshot {
            self.snapshot_first = Some(signal);
            self.kill_at = Some(context.now + context.settings.last_save);
            own.saves.request(context);
        } else if self.snapshot_first.is_none() {
            self.kill_at.get_or_insert(context.now + context.settings.grace);
            context.act(Action::Signal(signal));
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

    pub(super) fn wake_at(&self) -> Option<Duration> {
        let steady = (!self.steady).then_some(self.since + STEADY);
        [steady, self.kill_at.filter(|_| !self.killed), self.health.wake_at()].into_iter().flatten().min()
    }

    pub(super) fn tick(&mut self, context: &mut Context<'_>, own: &mut Own) {
        if !self.steady && self.since + STEADY <= context.now {
            self.steady = true;
            own.saves.trust(context);
        }
        if self.kill_at.is_some_and(|at| at <= context.now)
            && let Some(number) = self.snapshot_first.take()
        {
            // The last snapshot timed out. The application still gets its grace period.
            self.kill_at = Some(context.now + context.settings.grace);
            context.act(Action::Signal(number));
        }
        if !self.killed && self.kill_at.is_some_and(|at| at <= context.now) {
            self.killed = true;
            context.say(Topic::Ending, None, "the command did not stop in time and is being killed");
            context.act(Action::Kill);
        }
        self.health.tick(context);
    }
}
