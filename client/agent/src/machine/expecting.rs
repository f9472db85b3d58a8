//! Expecting: a cluster manager has promoted this agent, but the name is not registered yet.
//!
//! The application creates the first state later, as a file or a directory. Only then is the name registered, with
//! that kind. If another node registers it first, this node's promotion ends.

use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::segment::Epoch;

use super::action::{Action, Exit, Topic};
use super::context::{Context, RETRY_BACKOFF};
use super::event::{Event, Here, Order, Seen};
use super::mark::Held;
use super::own::Own;
use super::transition::{Departure, Next, Transition};

/// Interval between checks of the path, if no save interval is set.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The phase of a promoted agent that has no state yet.
#[derive(Debug)]
pub(super) struct Expecting {
    step: ExpectingStep,
    /// The order that ends the promotion. Any state that exists by then is saved first.
    leaving: Option<Order>,
    backoff: Backoff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectingStep {
    /// The path is checked again at this time.
    Pausing(Duration),
    Looking,
    Claiming,
}

impl Expecting {
    pub(super) fn start(context: &mut Context<'_>) -> Self {
        // Mark the state as this agent's, even if it is never registered.
        context.memory.set_held(Epoch::default(), Held::Running);
        context.write();
        let name = &context.memory.name;
        let text = format!("{name} has no state yet: the application creates the first one");
        context.say(Topic::Claimed, None, text);
        Self { step: ExpectingStep::Looking, leaving: None, backoff: RETRY_BACKOFF }.pause(context)
    }

    /// Returns whether an order is ending the promotion.
    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        match self.step {
            ExpectingStep::Pausing(at) => Some(at),
            _ => None,
        }
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        match (self.step, event) {
            (_, Event::Order(Order::Cancel)) => {
                if let Some(Order::End(_)) = self.leaving.take() {
                    return Next::exit(Exit::Done);
                }
            }
            (step, Event::Order(order @ (Order::Demote | Order::End(_)))) => {
                self.leaving = Some(order);
                if let ExpectingStep::Pausing(_) = step {
                    self.look(context);
                }
            }
            (ExpectingStep::Pausing(_), Event::Order(Order::Save)) => self.look(context),
            (ExpectingStep::Pausing(at), Event::Tick) if at <= context.now => self.look(context),
            (ExpectingStep::Looking, Event::Seen(seen, here)) => return self.seen(context, seen, here),
            // The application is already running, so nothing is written to the path.
            (ExpectingStep::Claiming, Event::Claimed { epoch, head, .. }) => {
                return Next::Forward(Transition::Running(Own::start(context, epoch, head)), self.leaving);
            }
            (_, Event::Refused(fault) | Event::Failed(fault)) => {
                context.say_once(Topic::Waiting, None, format!("retrying after an error: {fault}"));
                self.step = ExpectingStep::Pausing(context.now + self.backoff.next_delay());
            }
            _ => {}
        }
        Next::Stay(self)
    }

    fn look(&mut self, context: &mut Context<'_>) {
        self.step = ExpectingStep::Looking;
        context.act(Action::Look { wait: false, path: true });
    }

    fn pause(mut self, context: &Context<'_>) -> Self {
        self.step = ExpectingStep::Pausing(context.now + context.settings.every.unwrap_or(CHECK_INTERVAL));
        self
    }

    fn seen(mut self, context: &mut Context<'_>, seen: Option<Seen>, here: Here) -> Next<Self> {
        let if_epoch = match seen {
            None if here == Here::Nothing => {
                return match self.leaving {
                    None => Next::Stay(self.pause(context)),
                    Some(Order::End(_)) => Next::exit(Exit::Done),
                    Some(_) => Next::Enter(Transition::Standby),
                };
            }
            None => None,
            // The application saved its state itself, through this node.
            Some(seen) if seen.ours => Some(seen.epoch),
            Some(seen) => {
                let why = format!("{} registered it in epoch {}", seen.owner_name(), seen.epoch);
                return Next::Forward(Transition::Leaving(Departure::LostUnderManager { why }), self.leaving);
            }
        };
        self.step = ExpectingStep::Claiming;
        context.act(Action::Claim { if_epoch });
        Next::Stay(self)
    }
}
