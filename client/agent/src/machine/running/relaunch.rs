//! The restart of a failed command: checks the name, and writes another version to the path if that is allowed.
//!
//! ```text
//! look ──► (review the failures) ──► (go back) ──► start
//! ```

use cairn_client_protocol::fault::Fault;

use super::{CommandState, Running};
use crate::machine::action::{Action, Topic};
use crate::machine::context::{Context, STALLED_MAX};
use crate::machine::event::Event;
use crate::machine::fall_back::{History, Pin, Reach};
use crate::machine::restarts::From;
use crate::machine::settings::Capture;
use crate::machine::transition::Next;

impl Running {
    /// Handles the reply to one step of a restart.
    pub(super) fn relaunch(mut self, context: &mut Context<'_>, from: From, event: Event) -> Next<Self> {
        match event {
            Event::Seen(Some(seen), _) if seen.epoch == self.own.epoch => {
                self.own.saves.is_overtaken |= self.own.saves.version != seen.head;
                self.own.saves.version = seen.head;
                match self.exhausted {
                    Some(_) => context.act(Action::Review),
                    None => self.choose_state(context, from),
                }
            }
            Event::Seen(..) => return self.lost(context, format!("{} has another owner", context.memory.name)),
            Event::Reviewed(history) => match self.exhausted {
                Some(_) if history.situation.is_last_resort => {
                    let text = "the command has served on no standby either: restarting it here";
                    context.say(Topic::Restarting, self.own.saves.version, text);
                    self.choose_state(context, from);
                }
                Some(ended) => return self.leave_to_standbys(context, ended),
                None => self.fall_back(context, from, &history),
            },
            Event::WentBack(Some((version, print))) => {
                self.stalled_since = None;
                self.older = (from != From::Newest).then_some(version);
                self.own.saves.on_trial = self.older;
                self.own.saves.set_saved(Some(print));
                if self.older.is_some() {
                    self.mark_saved(context);
                }
                self.launch(context, Some(version));
            }
            Event::Failed(fault) if self.may_be_empty() => return self.stalled(context, from, &fault),
            // The cluster is unreachable, or cannot pin the version that would be abandoned.
            _ => {
                self.restarts.set_further_pin(false);
                self.keep_state(context);
            }
        }
        Next::Stay(self)
    }

    fn choose_state(&mut self, context: &mut Context<'_>, from: From) {
        let saves = &self.own.saves;
        match from {
            _ if context.settings.capture == Capture::Sync => self.keep_state(context),
            _ if saves.version.is_none() || !saves.may_go_back(from != From::Newest) => self.keep_state(context),
            From::Here => self.keep_state(context),
            From::Newest => self.load_newest(context),
            From::Older | From::Pinned | From::FurtherPin => context.act(Action::Review),
        }
    }

    fn fall_back(&mut self, context: &mut Context<'_>, from: From, history: &History) {
        let head = self.own.saves.version;
        let below = self.older.or(head).unwrap_or_default();
        let pin_min = match from {
            From::FurtherPin => Pin::Agent,
            From::Pinned => Pin::User,
            From::Here | From::Newest | From::Older => Pin::None,
        };
        let span = context.settings.fall_back;
        match history.choose(Reach { below, pin_min, span }) {
            Ok(version) => {
                let further = history.choose(Reach { below: version, pin_min: Pin::Agent, span });
                self.restarts.set_further_pin(pin_min > Pin::None && further.is_ok());
                self.own.saves.good.skip(head);
                context.memory.set_outdated(self.own.epoch);
                self.mark_saved(context);
                self.command = CommandState::GoingBack(from);
                context.act(Action::GoBack(Some(version)));
            }
            Err(why) => {
                context.say_once(Topic::Waiting, head, format!("the command keeps its state, because {why}"));
                self.keep_state(context);
            }
        }
    }

    /// Writes the mark with the fingerprint of the last saved or loaded state. That state is replaced without a copy.
    fn mark_saved(&self, context: &mut Context<'_>) {
        if let Some(print) = self.own.saves.saved_files() {
            context.memory.set_left(self.own.epoch, print, self.own.saves.is_bare());
        }
        context.write();
    }

    fn load_newest(&mut self, context: &mut Context<'_>) {
        self.mark_saved(context);
        self.command = CommandState::GoingBack(From::Newest);
        context.act(Action::GoBack(None));
    }

    /// Starts the command from the state at the path, unless a failed load may have moved that aside.
    fn keep_state(&mut self, context: &mut Context<'_>) {
        match self.stalled_since {
            Some(_) => self.load_newest(context),
            None => self.launch(context, self.own.saves.on_trial.or(self.own.saves.version)),
        }
    }

    /// Returns whether the state may have been moved aside. The command must not start without one.
    fn may_be_empty(&self) -> bool {
        self.stalled_since.is_some() || matches!(self.command, CommandState::GoingBack(_))
    }

    /// Retries the load for [`STALLED_MAX`].
    fn stalled(mut self, context: &mut Context<'_>, from: From, fault: &Fault) -> Next<Self> {
        let why = format!("cannot restore an older version to the path: {fault}");
        if context.now.saturating_sub(*self.stalled_since.get_or_insert(context.now)) >= STALLED_MAX {
            return self.give_up(1, &why);
        }
        context.say_once(Topic::Waiting, self.own.saves.version, why);
        self.command = CommandState::Down(context.now + self.backoff.next_delay(), from);
        Next::Stay(self)
    }
}
