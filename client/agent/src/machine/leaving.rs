//! Leaving: the name is being released, or was lost.

use cairn_client_protocol::api::{Code, Error};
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
    /// Exit after a lost lease. The name's current owner determines the error code.
    Explain {
        epoch: Epoch,
        message: String,
        hint: &'static str,
    },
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
        let hint = match asked {
            true => "check the path for unsaved changes, which exist only there",
            false => "use --standby to wait for the next takeover; the command was stopped",
        };
        context.act(Action::Look { wait: false, path: false });
        Next::Stay(Self(After::Explain { epoch, message, hint }))
    }

    /// Returns whether the agent exits afterwards.
    pub(super) fn is_exiting(&self) -> bool {
        matches!(self.0, After::Exit(_) | After::Explain { .. })
    }

    /// Returns whether the ownership was lost, and the cluster manager has yet to demote the agent.
    pub(super) fn awaits_demotion(&self) -> bool {
        matches!(self.0, After::Demotion)
    }

    pub(super) fn handle(self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        match (self.0, event) {
            (After::Explain { epoch, message, hint }, Event::Seen(seen, _)) => {
                let error = match seen {
                    None => Error::new(Code::NotFound, message),
                    Some(seen) if seen.epoch != epoch || seen.owner.is_none() => Error::new(Code::Conflict, message),
                    // The cluster was unreachable, and is reachable again.
                    Some(_) => Error::unavailable(message),
                };
                Next::exit(Exit::Fault(error.hint(hint).into()))
            }
            (After::Explain { message, hint, .. }, Event::Failed(_)) => {
                Next::exit(Exit::Fault(Error::unavailable(message).hint(hint).into()))
            }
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
