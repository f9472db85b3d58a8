//! Claimed: the agent owns the name, and writes the newest version to the path before it starts the command.
//!
//! State left by this agent's last command is kept if no other node has owned the name since, because it is newer
//! than the newest version. If the name has no versions, the state at the path becomes the first one.

use std::time::Duration;

use cairn_store::segment::{Epoch, Version};

use super::action::{Action, Exit, Topic};
use super::event::{Event, Lease, Order};
use super::machine::{Context, Leaving, Own, Phase, RETRY_DELAY};
use super::mark::Here;
use super::pins::Good;
use super::running::Running;
use super::saves::{Goal, Progress, Saves};
use super::saving::Saving;
use crate::fault::Fault;

/// Time for which a takeover that makes no progress is retried.
pub(super) const STALLED_MAX: Duration = Duration::from_secs(30);

/// The phase between a successful claim and the start of the command.
#[derive(Debug)]
pub(super) struct Claimed {
    pub(super) own: Own,
    step: Step,
    here: Here,
    /// Start of the current attempt.
    begun: Duration,
    /// Time at which the takeover is abandoned if it makes no progress.
    until: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The state at the path is being saved.
    SavingFirst,
    /// The newest version is being written to the path.
    Receiving,
    /// A step failed and is retried at this time.
    Pausing(Duration),
    /// The state is in place. If the claim used up too much of the lease, the agent waits for a renewal.
    Settling,
}

impl Claimed {
    pub(super) fn start(context: &mut Context<'_>, epoch: Epoch, head: Option<Version>, here: Here) -> Phase {
        context.say(Topic::Claimed, head, format!("this node owns the name, in epoch {epoch}"));
        let mut saves = Saves::new(head, Good::new(context.memory.mark.as_ref()));
        if let Here::Ours { doubtful } = here {
            saves.set_doubtful(doubtful);
        }
        let own = Own { epoch, lease: None, saves };
        let claimed = Self { own, step: Step::Settling, here, begun: context.now, until: context.now + STALLED_MAX };
        claimed.prepare(context)
    }

    /// Starts the remaining work before the command can run.
    fn prepare(mut self, context: &mut Context<'_>) -> Phase {
        self.begun = context.now;
        match (self.here, self.own.saves.version) {
            (Here::Nothing, None) | (Here::Ours { doubtful: Some(_) }, Some(_)) => return self.settle(context),
            // Save the first state, or the unsaved last state of a command that exited cleanly.
            (_, None) | (Here::Ours { doubtful: None }, Some(_)) => {
                self.step = Step::SavingFirst;
                self.own.saves.begin(context, Goal::Finished);
            }
            (_, Some(_)) => {
                self.step = Step::Receiving;
                context.act(Action::Receive { to_path: true });
            }
        }
        Phase::Claimed(self)
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        match (self.step, self.own.lease) {
            (Step::Pausing(at), _) => Some(at),
            (Step::Settling, Some(lease)) => Some(lease.kill_at),
            _ => None,
        }
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Phase {
        let epoch = self.own.epoch;
        match (self.step, event) {
            (_, Event::LeaseLost(fault)) => return Leaving::lost(context, epoch, &fault.to_string(), false),
            (_, Event::Order(order @ (Order::End(_) | Order::Demote | Order::Cancel))) => {
                return self.leave(context, order);
            }
            (step, Event::Renewed(lease)) => {
                self.own.lease = Some(lease);
                if step == Step::Settling {
                    return self.settle(context);
                }
            }
            (Step::Settling, Event::Tick) => return self.settle(context),
            (Step::Pausing(at), Event::Tick) if at <= context.now => return self.prepare(context),
            (Step::Receiving, Event::Received { version, print, .. }) => {
                if version < self.own.saves.version {
                    // A newer version is committed, but this node had not seen it when it loaded.
                    self.step = Step::Pausing(context.now + RETRY_DELAY);
                    return Phase::Claimed(self);
                }
                self.own.saves.version = version;
                self.own.saves.set_saved(print);
                return self.settle(context);
            }
            (Step::Receiving, Event::Failed(fault)) => return self.failed(context, fault),
            (Step::SavingFirst, event) => match self.own.saves.handle(context, event) {
                Progress::Pending => {}
                Progress::Done | Progress::Held(_) => return self.settle(context),
                // Later saves may succeed.
                Progress::Failed(_) if self.own.saves.version.is_some() => return self.settle(context),
                Progress::Failed(fault) => return self.failed(context, fault),
                Progress::Lost(fault) => return Leaving::lost(context, epoch, &fault.to_string(), false),
            },
            _ => {}
        }
        Phase::Claimed(self)
    }

    /// Releases the name before the command has started. State that is newer than the newest version is saved first.
    fn leave(self, context: &mut Context<'_>, order: Order) -> Phase {
        match (order, self.here) {
            (Order::End(_), Here::Ours { doubtful: Some(_) }) => {
                Saving::start(context, self.own, Goal::Killed, Exit::Done)
            }
            (Order::End(_), Here::Ours { .. }) => Saving::start(context, self.own, Goal::Finished, Exit::Done),
            (Order::End(_), _) => Leaving::exit(context, Exit::Done),
            (_, Here::Ours { .. }) => Saving::demote(context, self.own),
            _ => Leaving::stand_by(context),
        }
    }

    /// Retries after a transient error. A standby that keeps failing leaves the name to another node.
    fn failed(mut self, context: &mut Context<'_>, fault: Fault) -> Phase {
        if context.now.saturating_sub(self.begun) > STALLED_MAX {
            // The attempt made progress, or it would have failed sooner.
            self.until = context.now + STALLED_MAX;
        }
        // A cluster manager may choose another node.
        let may_wait = !context.settings.managed || fault.retryable();
        if may_wait && context.may_pass(&fault) && context.now < self.until {
            context.say_once(Topic::Waiting, self.own.saves.version, format!("retrying after an error: {fault}"));
            self.step = Step::Pausing(context.now + RETRY_DELAY);
            return Phase::Claimed(self);
        }
        if context.settings.managed || context.may_pass(&fault) && context.settings.standby {
            context.say(
                Topic::Waiting,
                self.own.saves.version,
                format!("releasing the name so that another node can take over: {fault}"),
            );
            return Leaving::stand_by(context);
        }
        Leaving::exit(context, Exit::Fault(fault))
    }

    /// Starts the command once enough of the lease remains.
    fn settle(mut self, context: &mut Context<'_>) -> Phase {
        self.step = Step::Settling;
        match self.own.lease {
            Some(Lease { renew_at, .. }) if context.now < renew_at => Running::start(context, self.own),
            None if !context.settings.leased => Running::start(context, self.own),
            Some(Lease { kill_at, .. }) if kill_at <= context.now => {
                Leaving::lost(context, self.own.epoch, "it could not be renewed in time", false)
            }
            _ => Phase::Claimed(self),
        }
    }
}
