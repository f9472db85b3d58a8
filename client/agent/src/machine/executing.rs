//! Executing: the command has stopped for an operator's task, and its last state has been saved if possible.
//!
//! ```text
//! hand-over ──still wanted?──yes──► leaving
//!                 └─no─► withdraw ─┐
//! rollback ──failed────► withdraw ─┼─► look ──► claimed: the command starts again
//!     └──committed─────────────────┘
//! ```

use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_store::segment::Version;

use super::action::{Action, Exit, Topic};
use super::context::{Context, RETRY_BACKOFF, STALLED_MAX};
use super::event::{Event, Here, Order, Seen, Task};
use super::mark::Mark;
use super::own::Own;
use super::transition::{Departure, Next, Transition};

const LOOK: Action = Action::Look { wait: false, path: true };

/// The phase between the last save for a task, and the release of the name or the restart of the command.
#[derive(Debug)]
pub(super) struct Executing {
    pub(super) own: Own,
    /// The last request to the driver.
    asked: Action,
    /// The mark from before a rollback. It applies again if the rollback has not happened.
    mark_before: Option<Mark>,
    /// Whether a signal has asked this agent to exit.
    ending: bool,
    /// Time at which a failed request is repeated.
    retry_at: Option<Duration>,
    /// Time since which requests have been failing.
    stalled_since: Option<Duration>,
    backoff: Backoff,
}

impl Executing {
    /// Starts the task, or declines it for this reason.
    pub(super) fn start(context: &mut Context<'_>, own: Own, task: Result<Task, String>) -> Self {
        let mut mark_before = None;
        let asked = match task {
            Ok(Task::HandOver | Task::Evacuate | Task::Relocate { .. }) => Action::Confirm,
            Ok(Task::RollBack(version)) => {
                // If this agent is killed after the commit, the next one must not save the path over the rollback.
                mark_before = context.memory.mark.clone();
                context.memory.set_outdated(own.epoch);
                context.write();
                Action::RollBack(version)
            }
            Err(why) => Action::Withdraw(why),
        };
        context.act(asked.clone());
        Self { own, asked, mark_before, ending: false, retry_at: None, stalled_since: None, backoff: RETRY_BACKOFF }
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.retry_at.into_iter().chain(self.own.lease.map(|lease| lease.kill_at)).min()
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        let epoch = self.own.epoch;
        match event {
            Event::Renewed(lease) => self.own.lease = Some(lease),
            Event::LeaseLost(fault) => return Next::lost(epoch, &fault.to_string(), self.ending),
            Event::Order(Order::End(_)) => self.ending = true,
            Event::Tick if self.own.lease.is_some_and(|lease| lease.kill_at <= context.now) => {
                return Next::lost(epoch, "it could not be renewed in time", self.ending);
            }
            Event::Tick if self.retry_at.is_some_and(|at| at <= context.now) => {
                self.retry_at = None;
                context.act(self.asked.clone());
            }
            Event::Confirmed(true) => return self.leave(context, Exit::Done),
            Event::Confirmed(false) => {
                context.say(Topic::Restarting, self.own.saves.version, "the move was given up: it stays here");
                self.ask(context, Action::Withdraw("it stays where it is".into()));
            }
            Event::RolledBack(result) => self.rolled_back(context, result),
            Event::Seen(Some(seen), here) if seen.epoch == epoch => return self.resume(context, &seen, here),
            Event::Seen(..) => {
                return Next::lost(epoch, &format!("{} has another owner", context.memory.name), self.ending);
            }
            Event::Failed(fault) => return self.failed(context, fault),
            _ => {}
        }
        Next::Stay(self)
    }

    fn ask(&mut self, context: &mut Context<'_>, action: Action) {
        self.asked = action.clone();
        context.act(action);
    }

    fn rolled_back(&mut self, context: &mut Context<'_>, result: Result<Version, Fault>) {
        match result {
            Ok(new) => {
                context.say(Topic::Saved, Some(new), format!("the rollback is committed as version {new}"));
                self.ask(context, LOOK);
            }
            Err(fault) => {
                context.say(Topic::SaveFailed, self.own.saves.version, format!("the rollback failed: {fault}"));
                self.ask(context, Action::Withdraw(fault.to_string()));
            }
        }
    }

    fn resume(mut self, context: &mut Context<'_>, seen: &Seen, here: Here) -> Next<Self> {
        if let Some(mark) = self.mark_before.take().filter(|_| seen.head == self.own.saves.version) {
            context.memory.mark = Some(mark);
            context.write();
            self.ask(context, LOOK);
            return Next::Stay(self);
        }
        if self.ending {
            return self.leave(context, Exit::Done);
        }
        Next::Enter(Transition::Resumed { own: self.own, head: seen.head, here })
    }

    /// Retries for [`STALLED_MAX`]. Other nodes may still renew the lease, which would keep every standby waiting.
    fn failed(mut self, context: &mut Context<'_>, fault: Fault) -> Next<Self> {
        if self.ending || context.now.saturating_sub(*self.stalled_since.get_or_insert(context.now)) >= STALLED_MAX {
            return self.leave(context, Exit::Fault(fault));
        }
        context.say_once(Topic::Waiting, None, format!("retrying after an error: {fault}"));
        self.retry_at = Some(context.now + self.backoff.next_delay());
        Next::Stay(self)
    }

    fn leave(&self, context: &Context<'_>, exit: Exit) -> Next<Self> {
        Next::leave(if context.settings.standby && !self.ending { Departure::Standby } else { Departure::Exit(exit) })
    }
}
