//! Expecting: a cluster manager has promoted this agent, but the name is not registered yet.
//!
//! The application creates the first state later, as a file or a directory. Only then is the name registered, with
//! that kind. If another node registers it first, this node's promotion ends.

use std::time::Duration;

use cairn_store::segment::{Epoch, Version};

use super::action::{Action, Exit, Topic};
use super::event::{Event, Order, Seen};
use super::machine::{Context, Leaving, Own, Phase, RETRY_DELAY};
use super::mark::{Held, Here};
use super::pins::Good;
use super::running::Running;
use super::saves::Saves;
use super::standby::{Standby, owner_of};

/// The phase of a promoted agent that has no state yet.
#[derive(Debug)]
pub(super) struct Expecting {
    step: Step,
    /// The order that ends the promotion. Any state that exists by then is saved first.
    leaving: Option<Order>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The path is checked again at this time.
    Pausing(Duration),
    Looking,
    Claiming,
}

impl Expecting {
    pub(super) fn start(context: &mut Context<'_>) -> Phase {
        // Mark the state as this agent's, even if it is never registered.
        context.memory.set_held(Epoch::default(), Held::Running);
        context.write();
        let name = &context.memory.name;
        let text = format!("{name} has no state yet: the application creates the first one");
        context.say(Topic::Claimed, None, text);
        Self { step: Step::Looking, leaving: None }.pause(context)
    }

    /// Returns whether an order is ending the promotion.
    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        match self.step {
            Step::Pausing(at) => Some(at),
            _ => None,
        }
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Phase {
        match (self.step, event) {
            (_, Event::Order(Order::Cancel)) => {
                if let Some(Order::End(_)) = self.leaving.take() {
                    return context.exit(Exit::Done);
                }
            }
            (step, Event::Order(order @ (Order::Demote | Order::End(_)))) => {
                self.leaving = Some(order);
                if let Step::Pausing(_) = step {
                    self.look(context);
                }
            }
            (Step::Pausing(_), Event::Order(Order::Save)) => self.look(context),
            (Step::Pausing(at), Event::Tick) if at <= context.now => self.look(context),
            (Step::Looking, Event::Seen(seen, here)) => return self.seen(context, seen, here),
            (Step::Claiming, Event::Claimed { epoch, head }) => return self.claimed(context, epoch, head),
            // Another node may have registered the name.
            (Step::Claiming, Event::Refused(_)) => self.look(context),
            (_, Event::Failed(fault)) => {
                context.say_once(Topic::Waiting, None, format!("retrying after an error: {fault}"));
                self.step = Step::Pausing(context.now + RETRY_DELAY);
            }
            _ => {}
        }
        Phase::Expecting(self)
    }

    fn look(&mut self, context: &mut Context<'_>) {
        self.step = Step::Looking;
        context.act(Action::Look { wait: false, path: true });
    }

    fn pause(mut self, context: &Context<'_>) -> Phase {
        self.step = Step::Pausing(context.now + context.settings.every.unwrap_or(RETRY_DELAY));
        Phase::Expecting(self)
    }

    fn seen(mut self, context: &mut Context<'_>, seen: Option<Seen>, here: Here) -> Phase {
        let if_epoch = match seen {
            None if here == Here::Nothing => {
                return match self.leaving {
                    None => self.pause(context),
                    Some(Order::End(_)) => context.exit(Exit::Done),
                    Some(_) => Phase::Standby(Standby::start(context)),
                };
            }
            None => None,
            // The application saved its state itself, through this node.
            Some(seen) if seen.ours => Some(seen.epoch),
            Some(seen) => {
                let why = format!("{} registered it in epoch {}", owner_of(&seen), seen.epoch);
                let phase = Leaving::lost_under_manager(context, &why);
                return self.leave(context, phase);
            }
        };
        self.step = Step::Claiming;
        context.act(Action::Claim { if_epoch });
        Phase::Expecting(self)
    }

    /// Enters the running phase. The application is already running, so nothing is written to the path.
    fn claimed(self, context: &mut Context<'_>, epoch: Epoch, head: Option<Version>) -> Phase {
        context.epoch = Some(epoch);
        context.say(Topic::Claimed, head, format!("this node owns the name, in epoch {epoch}"));
        let saves = Saves::new(head, Good::new(context.memory.mark.as_ref()));
        let phase = Running::start(context, Own { epoch, lease: None, saves });
        self.leave(context, phase)
    }

    /// Executes an order that arrived before the reply.
    fn leave(self, context: &mut Context<'_>, phase: Phase) -> Phase {
        match self.leaving {
            None => phase,
            Some(order) => phase.handle(context, Event::Order(order)),
        }
    }
}
