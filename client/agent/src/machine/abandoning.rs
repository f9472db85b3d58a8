//! Abandoning: the local files have lost a write, so the ownership ends without another save.
//!
//! Linux reports a failed write-back only once. After the agent has received that error, the command's own fsync would
//! succeed, and reads may return zeros. The command is therefore killed, and the next start loads the newest version.

use cairn_client_protocol::fault::Fault;

use super::action::{Action, Exit, Topic};
use super::context::{Context, QUIET_AFTER_ABORT};
use super::event::Event;
use super::own::Own;
use super::transition::{Departure, Next};

/// The phase between a write error and the release of the name.
#[derive(Debug)]
pub(super) struct Abandoning {
    pub(super) own: Own,
    exit: Exit,
}

impl Abandoning {
    pub(super) fn start(context: &mut Context<'_>, mut own: Own, fault: &Fault, is_exiting: bool) -> Next<Self> {
        let why = format!("the local files have lost a write: {fault}");
        let awaits_manager = context.settings.managed && !is_exiting;
        if !awaits_manager {
            // This goes first, because the mark is on the failing disk.
            context.act(Action::Kill);
            context.say(Topic::Stopping, own.saves.version, format!("{why}: killing the command"));
        }
        let mut hint = "remove the cause, and check the state: no version can replace it";
        if own.saves.version.is_some() {
            hint = "remove the cause; the next start continues from the newest version";
            context.memory.set_outdated(own.epoch);
            context.write();
        }
        if awaits_manager {
            return Next::leave(Departure::LostUnderManager { why });
        }
        // The release must not count as the success of a move.
        context.act(Action::Decline(why.clone()));
        own.saves.unsaved.fail(context, fault);
        Next::Stay(Self { own, exit: Exit::Failed { code: 1, message: why, hint: hint.into() } })
    }

    pub(super) fn handle(self, context: &mut Context<'_>, event: &Event) -> Next<Self> {
        match event {
            Event::Ended(..) | Event::NotStarted(_) => {
                context.act(Action::FindWriter { quiet: QUIET_AFTER_ABORT, since_save: false });
                Next::Stay(self)
            }
            Event::OtherWriter(None) => Next::leave(Departure::Exit(self.exit)),
            Event::OtherWriter(Some(_)) => Next::exit(self.exit),
            _ => Next::Stay(self),
        }
    }
}
