//! Leaving: the name is being released, or was lost.

use cairn_store::segment::Epoch;

use super::action::{Action, Exit, Topic};
use super::context::Context;
use super::event::{Event, Order};
use super::transition::{Departure, Next, Transition};

/// The phase that ends an ownership.
#[derive(Debug)]
pub(super) struct Leaving(After);

/// The next step after the ownership ends.
#[derive(Debug)]
enum After {
    /// Return to standby.
    Standby,
    /// Wait for the demotion. The application is still running, and the cluster manager must stop it first.
    Demotion,
    Exit(Exit),
}

impl Leaving {
    pub(super) fn start(context: &mut Context<'_>, departure: Departure) -> Next<Self> {
        match departure {
            Departure::Exit(exit) => Self::release(context, After::Exit(exit)),
            Departure::Standby => Self::release(context, After::Standby),
            Departure::Lost { epoch, why, asked } => Self::lost(context, epoch, &why, asked),
            Departure::LostUnderManager { why } => {
                let text = format!("{} is no longer owned by this node: {why}", context.memory.name);
                context.say(Topic::Lost, None, text);
                Next::Stay(Self(After::Demotion))
            }
        }
    }

    fn release(context: &mut Context<'_>, after: After) -> Next<Self> {
        context.act(Action::Release(context.epoch.unwrap_or_default()));
        Next::Stay(Self(after))
    }

    fn lost(context: &mut Context<'_>, epoch: Epoch, why: &str, asked: bool) -> Next<Self> {
        let message = format!("the lease is lost: {why}");
        context.say(Topic::Lost, None, message.clone());
        if (context.settings.standby || context.settings.managed) && !asked {
            return Next::Enter(Transition::Standby);
        }
        Next::Enter(Transition::Lost { epoch, message, asked })
    }

    /// Returns whether the agent exits afterwards.
    pub(super) fn is_exiting(&self) -> bool {
        matches!(self.0, After::Exit(_))
    }

    /// Returns whether the ownership was lost, and the cluster manager has yet to demote the agent.
    pub(super) fn awaits_demotion(&self) -> bool {
        matches!(self.0, After::Demotion)
    }

    pub(super) fn handle(self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        match (self.0, event) {
            (After::Demotion, Event::Order(Order::Demote)) => Next::Enter(Transition::Standby),
            (After::Demotion, Event::Order(Order::End(_))) => Next::exit(Exit::Done),
            (After::Standby, Event::Order(Order::End(_))) => Next::Stay(Self(After::Exit(Exit::Done))),
            (after @ (After::Standby | After::Exit(_)), Event::Released(released)) => {
                let text = match released {
                    Ok(()) => "the lease was released".into(),
                    Err(fault) => format!("the lease could not be released and will expire: {fault}"),
                };
                context.say(Topic::Released, None, text);
                match after {
                    After::Exit(exit) => Next::exit(exit),
                    _ => Next::Enter(Transition::Standby),
                }
            }
            (after, _) => Next::Stay(Self(after)),
        }
    }
}
