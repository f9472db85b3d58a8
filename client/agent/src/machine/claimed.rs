//! Claimed: the agent owns the name, and writes the newest version to the path before it starts the command.
//!
//! State left by this agent's last command is kept if no other node has owned the name since, because it is newer
//! than the newest version. It is saved before the command starts, unless a crash may have torn it (R24). If the name
//! has no versions, the state at the path becomes the first one.

use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_store::segment::{Epoch, Version};

use super::action::{Action, Exit, Topic};
use super::context::{Context, RETRY_BACKOFF, STALLED_MAX};
use super::event::{Event, Here, Lease, Order};
use super::own::Own;
use super::pins::Good;
use super::saves::{Goal, SaveProgress, Saves};
use super::transition::{Departure, LastSave, Next, Transition};

/// The phase between a successful claim and the start of the command.
#[derive(Debug)]
pub(super) struct Claimed {
    pub(super) own: Own,
    step: ClaimedStep,
    here: Here,
    /// Start of the current attempt.
    begun: Duration,
    /// Time at which the takeover is abandoned if it makes no progress.
    until: Duration,
    backoff: Backoff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimedStep {
    /// The state at the path is being saved.
    SavingFirst,
    /// The newest version is being written to the path.
    Receiving,
    /// The newest version is being pinned, because the state at the path may not continue it.
    Safeguarding,
    /// A step failed and is retried at this time.
    Pausing(Duration),
    /// The state is in place. If the claim used up too much of the lease, the agent waits for a renewal.
    Settling,
}

impl Claimed {
    pub(super) fn start(context: &mut Context<'_>, epoch: Epoch, head: Option<Version>, here: Here) -> Next<Self> {
        let own = Own::start(context, epoch, head);
        Self::with(context, own, here)
    }

    /// Skips this phase for an agent that has claimed the name only to save its own files before its `exit`.
    pub(super) fn only_save(
        context: &mut Context<'_>,
        epoch: Epoch,
        head: Option<Version>,
        here: Here,
        exit: Exit,
    ) -> Next<Self> {
        let mut own = Own::start(context, epoch, head);
        adopt(context, &mut own.saves, here);
        Next::save(own, LastSave::AfterOutage(last_goal(here), exit))
    }

    /// Starts again from `head` or from newer local state, after an operator's task.
    pub(super) fn resume(context: &mut Context<'_>, mut own: Own, head: Option<Version>, here: Here) -> Next<Self> {
        *own.saves = Saves::new(head, Good::new(context), context.settings.every);
        Self::with(context, own, here)
    }

    fn with(context: &mut Context<'_>, mut own: Own, here: Here) -> Next<Self> {
        adopt(context, &mut own.saves, here);
        Self::new(context, own, here).prepare(context)
    }

    /// Starts again from the state at the path, which could not be saved for a task.
    pub(super) fn restart(context: &mut Context<'_>, mut own: Own) -> Next<Self> {
        let here = own.saves.take_back_stop();
        Self::new(context, own, here).settle(context)
    }

    fn new(context: &Context<'_>, own: Own, here: Here) -> Self {
        let until = context.now + STALLED_MAX;
        Self { own, step: ClaimedStep::Settling, here, begun: context.now, until, backoff: RETRY_BACKOFF }
    }

    /// Starts the remaining work before the command can run.
    fn prepare(mut self, context: &mut Context<'_>) -> Next<Self> {
        self.begun = context.now;
        match (self.here, self.own.saves.version) {
            (Here::Nothing, None) | (Here::Ours { doubtful: Some(_), .. }, Some(_)) => return self.settle(context),
            // Save the first state, or the unsaved last state of a command that exited cleanly.
            (_, None) | (Here::Ours { doubtful: None, .. }, Some(_)) => {
                self.step = ClaimedStep::SavingFirst;
                self.own.saves.begin(context, Goal::Finished);
            }
            (_, Some(_)) => {
                self.step = ClaimedStep::Receiving;
                context.act(Action::Receive { to_path: true });
            }
        }
        Next::Stay(self)
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        match (self.step, self.own.lease) {
            (ClaimedStep::Pausing(at), _) => Some(at),
            (ClaimedStep::Settling, Some(lease)) => Some(lease.kill_at),
            _ => None,
        }
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        let epoch = self.own.epoch;
        match (self.step, event) {
            (_, Event::LeaseLost(fault)) => return Next::lost(epoch, &fault.to_string(), false),
            (_, Event::Order(order @ (Order::End(_) | Order::Demote | Order::Cancel))) => {
                return self.leave(order);
            }
            (step, Event::Renewed(lease)) => {
                self.own.lease = Some(lease);
                if step == ClaimedStep::Settling {
                    return self.settle(context);
                }
            }
            (ClaimedStep::Settling, Event::Tick) => return self.settle(context),
            (ClaimedStep::Pausing(at), Event::Tick) if at <= context.now => return self.prepare(context),
            (ClaimedStep::Receiving, Event::Received { version, print, .. }) => {
                if version < self.own.saves.version {
                    // A newer version is committed, but this node had not seen it when it loaded.
                    self.step = ClaimedStep::Pausing(context.now + self.backoff.next_delay());
                    return Next::Stay(self);
                }
                self.own.saves.version = version;
                self.own.saves.set_saved(print);
                self.own.saves.unsaved.prover.loaded(version, context.now);
                return self.settle(context);
            }
            (ClaimedStep::Receiving, Event::Failed(fault)) => return self.failed(context, fault),
            (ClaimedStep::Safeguarding, event) => match self.own.saves.safeguarded(context, event) {
                Some(Ok(())) => return self.settle(context),
                Some(Err(fault)) => return self.failed(context, fault),
                None => {}
            },
            (ClaimedStep::SavingFirst, event) => match self.own.saves.handle(context, event) {
                SaveProgress::Pending => {}
                SaveProgress::Done | SaveProgress::Held(_) => return self.end_first_save(context),
                // Later saves may succeed.
                SaveProgress::Failed(_) if self.own.saves.version.is_some() => return self.end_first_save(context),
                SaveProgress::Failed(fault) => return self.failed(context, fault),
                SaveProgress::Lost(fault) => return Next::lost(epoch, &fault.to_string(), false),
            },
            _ => {}
        }
        Next::Stay(self)
    }

    fn end_first_save(mut self, context: &mut Context<'_>) -> Next<Self> {
        let saves = &mut self.own.saves;
        if saves.is_stopped {
            self.here = saves.take_back_stop();
            saves.good.inherit(saves.version);
        }
        self.settle(context)
    }

    /// Releases the name before the command has started. State that is newer than the newest version is saved first.
    fn leave(self, order: Order) -> Next<Self> {
        match (order, self.here) {
            (Order::End(_), Here::Ours { .. }) => {
                Next::save(self.own, LastSave::Exit(last_goal(self.here), Exit::Done))
            }
            (Order::End(_), _) => Next::leave(Departure::Exit(Exit::Done)),
            (_, Here::Ours { .. }) => Next::save(self.own, LastSave::Demote),
            _ => Next::leave(Departure::Standby),
        }
    }

    /// Retries after a transient error. A standby that keeps failing leaves the name to another node.
    fn failed(mut self, context: &mut Context<'_>, fault: Fault) -> Next<Self> {
        if context.now.saturating_sub(self.begun) > STALLED_MAX {
            // The attempt made progress, or it would have failed sooner.
            self.until = context.now + STALLED_MAX;
        }
        // A cluster manager may choose another node.
        let may_wait = !context.settings.managed || fault.retryable();
        if may_wait && context.may_pass(&fault) && context.now < self.until {
            context.say_once(Topic::Waiting, self.own.saves.version, format!("retrying after an error: {fault}"));
            self.step = ClaimedStep::Pausing(context.now + self.backoff.next_delay());
            return Next::Stay(self);
        }
        if context.settings.managed || context.may_pass(&fault) && context.settings.standby {
            context.say(
                Topic::Waiting,
                self.own.saves.version,
                format!("releasing the name so that another node can take over: {fault}"),
            );
            return Next::leave(Departure::Standby);
        }
        Next::leave(Departure::Exit(Exit::Fault(fault)))
    }

    /// Starts the command once enough of the lease remains.
    fn settle(mut self, context: &mut Context<'_>) -> Next<Self> {
        if self.own.saves.request_safeguard(context) {
            self.step = ClaimedStep::Safeguarding;
            return Next::Stay(self);
        }
        self.own.saves.end_safeguard(context);
        self.step = ClaimedStep::Settling;
        match self.own.lease {
            Some(Lease { renew_at, .. }) if context.now < renew_at => Next::Enter(Transition::Running(self.own)),
            None if !context.settings.leased => Next::Enter(Transition::Running(self.own)),
            Some(Lease { kill_at, .. }) if kill_at <= context.now => {
                Next::lost(self.own.epoch, "it could not be renewed in time", false)
            }
            _ => Next::Stay(self),
        }
    }
}

/// Returns the goal of a last save of files on which no command has run since the claim.
fn last_goal(here: Here) -> Goal {
    if matches!(here, Here::Ours { doubtful: Some(_), .. }) { Goal::Killed } else { Goal::Finished }
}

/// Prepares the saves for this agent's own files, if the path has them.
fn adopt(context: &Context<'_>, saves: &mut Saves, here: Here) {
    if let Here::Ours { doubtful, is_stopped, safeguard } = here {
        if let Some(stop) = context.memory.unsaved_stop.filter(|_| is_stopped) {
            saves.resume_stop(stop);
        }
        saves.set_crashed(doubtful);
        // Under a cluster manager, no run would ever end this pin.
        saves.good.inherit(saves.version.filter(|_| !context.settings.managed));
        if let Some((head, cause)) = saves.version.zip(safeguard) {
            saves.good.expect_change(head, cause);
        }
    }
}
