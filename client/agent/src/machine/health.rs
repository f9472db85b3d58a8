//! Health checks of a running command.

use std::time::Duration;

use super::action::Action;
use super::context::Context;

/// The health check state for one run of a command.
#[derive(Debug)]
pub(super) struct HealthCheck {
    /// Start of the next check. `None` if checks are disabled or one is in progress.
    next: Option<Duration>,
    /// Time from which failures count, brought forward by the first success. An application may need time to start.
    counts_at: Duration,
    /// Time of the first success, or of the start if there are no checks.
    passed_at: Option<Duration>,
    failures: u32,
    failed: bool,
}

impl HealthCheck {
    pub(super) fn new(context: &Context<'_>) -> Self {
        let next = context.settings.health_every.map(|every| context.now + every);
        let passed_at = next.is_none().then_some(context.now);
        Self { next, counts_at: context.now + context.settings.health_start, passed_at, failures: 0, failed: false }
    }

    /// Returns the time at which the command became healthy, or `None` if it is not healthy now.
    pub(super) fn healthy_since(&self) -> Option<Duration> {
        self.passed_at.filter(|_| self.failures == 0 && !self.failed)
    }

    /// Returns whether the command counts as crashed.
    pub(super) fn failed(&self) -> bool {
        self.failed
    }

    /// Returns whether a check has passed in this run, or there is none.
    pub(super) fn has_passed(&self) -> bool {
        self.passed_at.is_some()
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.next
    }

    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        if self.next.is_some_and(|at| at <= context.now) {
            self.next = None;
            context.act(Action::CheckHealth);
        }
    }

    /// Ignores the failures of a command that cannot reply, or needs time to catch up, as after a start.
    pub(super) fn excuse(&mut self, context: &Context<'_>) {
        let one_check = context.settings.health_every.unwrap_or_default();
        (self.counts_at, self.failures) = (context.now + one_check + context.settings.health_start, 0);
    }

    /// Records a result. Returns the reason if this result makes the command count as crashed.
    pub(super) fn checked(&mut self, context: &Context<'_>, result: Result<(), String>) -> Option<String> {
        self.next = context.settings.health_every.map(|every| context.now + every);
        let Err(why) = result else {
            (self.counts_at, self.failures) = (context.now, 0);
            self.passed_at.get_or_insert(context.now);
            return None;
        };
        if context.now < self.counts_at || self.failed {
            return None;
        }
        self.failures += 1;
        if self.failures < context.settings.health_failures {
            return None;
        }
        self.failed = true;
        Some(format!("the health check failed {} times in a row: {why}", self.failures))
    }
}
