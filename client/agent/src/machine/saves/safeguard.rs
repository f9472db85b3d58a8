//! Keeps the newest version before a command starts on files that do not simply continue it (R27).

use cairn_client_protocol::fault::Fault;

use super::Saves;
use crate::machine::action::Topic;
use crate::machine::context::Context;
use crate::machine::event::Event;

impl Saves {
    /// Requests the pin that must precede the command's start. Returns false if there is none.
    ///
    /// The commits of fsyncs, and the command's own saves, would not wait for that pin.
    pub(in crate::machine) fn request_safeguard(&mut self, context: &mut Context<'_>) -> bool {
        let Some(action) = self.good.safeguard() else { return false };
        self.change_pin(context, action);
        true
    }

    /// Handles an event during that request. Returns `None` unless the event is its reply.
    pub(in crate::machine) fn safeguarded(
        &mut self,
        context: &mut Context<'_>,
        event: Event,
    ) -> Option<Result<(), Fault>> {
        match event {
            Event::Safeguarded(is_set) => self.good.safeguarded(is_set),
            Event::Pinned(version, own) => self.good.pinned(version, own),
            Event::NotPinned(fault) if fault.retryable() => return Some(Err(fault)),
            Event::NotPinned(fault) => {
                self.good.give_up_safeguard();
                context.say_once(Topic::SaveFailed, self.version, format!("no version can be pinned: {fault}"));
            }
            _ => return None,
        }
        self.good.record(context);
        Some(Ok(()))
    }

    /// Records that the command is about to start, and drops the ordinary pins that earlier edits no longer need.
    pub(in crate::machine) fn end_safeguard(&mut self, context: &mut Context<'_>) {
        if self.good.end_change(self.version.filter(|_| self.is_at_path())) {
            self.good.record(context);
        }
    }
}
