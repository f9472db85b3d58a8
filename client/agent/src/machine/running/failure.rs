//! The end of a run that has failed: the agent restarts the command, or gives up.

use cairn_store::application::OwnerReport;

use super::{CommandState, Finish, Running, failed};
use crate::machine::action::Topic;
use crate::machine::context::Context;
use crate::machine::event::Ended;
use crate::machine::restarts::{From, Restart};
use crate::machine::saves::Goal;
use crate::machine::transition::{LastSave, Next};
use crate::machine::up::Up;

impl Running {
    /// Handles a command that has crashed, or was stopped for failed health checks.
    pub(super) fn crashed(
        mut self,
        context: &mut Context<'_>,
        up: &Up,
        finish: &Finish,
        was_disrupted: bool,
    ) -> Next<Self> {
        let Finish { ended, print, .. } = *finish;
        let is_older = self.own.saves.is_newer_than(context, print);
        self.own.saves.set_crashed(print);
        // A command that only does not serve is no evidence against its state. An older state must prove itself, though.
        let is_unserved =
            up.health.failed() && (was_disrupted || !up.health.has_passed()) && self.own.saves.on_trial.is_none();
        if !is_unserved {
            context.report(OwnerReport::Failed);
        }
        self.older = self.older.filter(|_| !up.is_steady());
        if self.own.saves.on_trial.is_none() {
            // The run has been saved as the newest version, so the next agent would not return from a further pin.
            self.restarts.set_further_pin(false);
        }
        let restart = match self.restarts.next(up.is_steady()) {
            Some(restart) if is_unserved => Restart { from: From::Here, ..restart },
            Some(restart) => restart,
            None if is_unserved && context.settings.standby => {
                self.exhausted = Some(ended);
                Restart { pause: self.backoff.next_delay(), from: From::Here }
            }
            None => return self.exit_after(context, ended, up.health.failed()),
        };
        if self.exhausted.is_none() {
            let (how, pause) = (describe(ended, up.health.failed()), humantime::format_duration(restart.pause));
            context.say(
                Topic::Restarting,
                self.own.saves.version,
                format!("the command {how}: restarting in {pause}"),
            );
        }
        let from = if is_older && restart.from == From::Here { From::Newest } else { restart.from };
        self.command = CommandState::Down(context.now + restart.pause, from);
        self.own.saves.begin(context, Goal::Killed);
        Next::Stay(self)
    }

    /// Leaves a command that has served in none of its runs to the standbys.
    pub(super) fn leave_to_standbys(self, context: &mut Context<'_>, ended: Ended) -> Next<Self> {
        context.memory.set_given_up(self.own.epoch);
        context.write();
        self.exit_after(context, ended, true)
    }

    /// Gives up after the last restart.
    fn exit_after(self, context: &mut Context<'_>, ended: Ended, was_unhealthy: bool) -> Next<Self> {
        let how = describe(ended, was_unhealthy);
        let code = context.settings.failure_code.unwrap_or(ended.exit_code());
        context.say(
            Topic::Ended,
            self.own.saves.version,
            format!("the command {how}; this agent exits with code {code}"),
        );
        self.give_up(code, &format!("it {how}"))
    }

    /// Gives up after too many failures. The state is saved only if it is a database or captured by cuts. Otherwise
    /// the next agent starts from the newest version.
    pub(super) fn give_up(self, code: u8, why: &str) -> Next<Self> {
        Next::save(self.own, LastSave::GiveUp(failed(code, format!("the command failed: {why}"))))
    }
}

/// Describes the end of a run. The signal or the code alone would hide that the agent has stopped the command.
fn describe(ended: Ended, was_unhealthy: bool) -> String {
    let cause = if was_unhealthy { "was stopped for failed health checks, and " } else { "" };
    format!("{cause}{}", ended.describe())
}
