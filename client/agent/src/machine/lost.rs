//! Lost: the lease has ended, and the agent exits instead of standing by.
//!
//! After an outage of the quorum, the files have writes that no version has (R24). Unless another node has owned the name
//! since, the agent claims it once more, only to save them. The command is not started again.

use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_store::segment::Epoch;

use super::action::{Action, Exit, Topic};
use super::context::{Context, RETRY_BACKOFF};
use super::event::{Event, Here, Order, Seen};
use super::transition::{Next, Transition};

/// The phase between the loss of the lease and the exit.
#[derive(Debug)]
pub(super) struct Lost {
    /// The epoch whose lease has ended.
    epoch: Epoch,
    message: String,
    /// Time until which the agent tries to claim the name. `None` once it was asked to exit.
    until: Option<Duration>,
    /// The state at the path, once a claim was sent. That claim may have raised the epoch.
    claimed_for: Option<Here>,
    retry_at: Option<Duration>,
    backoff: Backoff,
}

impl Lost {
    pub(super) fn start(context: &mut Context<'_>, epoch: Epoch, message: String, asked: bool) -> Self {
        context.act(Action::Look { wait: false, path: !asked });
        let until = (!asked).then(|| context.now + context.settings.last_save);
        Self { epoch, message, until, claimed_for: None, retry_at: None, backoff: RETRY_BACKOFF }
    }

    /// Returns whether the standbys should leave the name to this agent.
    pub(super) fn is_returning(&self) -> bool {
        self.until.is_some()
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.retry_at
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        let has_time = self.until.is_some_and(|until| context.now < until);
        match (event, self.claimed_for) {
            (Event::Order(Order::End(_)), _) => self.until = None,
            (Event::Tick, _) if self.retry_at.is_some_and(|at| at <= context.now) => {
                self.retry_at = None;
                context.act(Action::Look { wait: false, path: true });
            }
            (Event::Seen(None, _), _) => return self.exit(|message| Error::new(Code::NotFound, message)),
            (Event::Seen(Some(seen), _), _) if !self.is_last_owner(&seen) => {
                return self.exit(|message| Error::new(Code::Conflict, message));
            }
            (Event::Seen(Some(seen), here @ Here::Ours { .. }), _) if self.is_returning() => {
                (self.epoch, self.claimed_for) = (seen.epoch, Some(here));
                context.memory.set_claiming(Some(seen.epoch));
                context.write();
                context.act(Action::Claim { if_epoch: Some(seen.epoch) });
            }
            (Event::Claimed { epoch, head, .. }, Some(here)) => {
                context.memory.set_claimed(epoch);
                context.write();
                let hint = "use --standby to continue after such an outage; the command was stopped";
                let exit = Exit::Fault(Error::unavailable(self.message).hint(hint).into());
                return Next::Enter(Transition::Reclaimed { epoch, head, here, exit });
            }
            (Event::Refused(_), _) => return self.exit(|message| Error::new(Code::Conflict, message)),
            (Event::Failed(fault), _) if has_time => {
                context.say_once(Topic::Waiting, None, format!("waiting to save the last state: {fault}"));
                self.retry_at = Some(context.now + self.backoff.next_delay());
            }
            (Event::Seen(..) | Event::Failed(_), _) => return self.exit(Error::unavailable),
            _ => {}
        }
        Next::Stay(self)
    }

    fn is_last_owner(&self, seen: &Seen) -> bool {
        seen.ours && (seen.epoch == self.epoch || self.claimed_for.is_some() && seen.epoch == self.epoch.next())
    }

    fn exit(self, error: fn(String) -> Error) -> Next<Self> {
        let hint = match self.until {
            None => "check the path for unsaved changes, which exist only there",
            Some(_) => "check the path for unsaved changes, and use --standby to wait for the next takeover",
        };
        Next::exit(Exit::Fault(error(self.message).hint(hint).into()))
    }
}
