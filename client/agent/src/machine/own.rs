//! The state of one ownership, which each of its phases passes to the next.

use cairn_store::segment::{Epoch, Version};

use super::action::Topic;
use super::context::Context;
use super::event::Lease;
use super::pins::Good;
use super::saves::Saves;

/// One ownership of the name.
#[derive(Debug)]
pub(super) struct Own {
    pub(super) epoch: Epoch,
    /// `None` if the name was claimed without a lease.
    pub(super) lease: Option<Lease>,
    pub(super) saves: Box<Saves>,
}

impl Own {
    /// Starts an ownership after a successful claim, and reports it. `head` is the newest version.
    pub(super) fn start(context: &mut Context<'_>, epoch: Epoch, head: Option<Version>) -> Self {
        context.epoch = Some(epoch);
        context.say(Topic::Claimed, head, format!("this node owns the name, in epoch {epoch}"));
        let saves = Saves::new(head, Good::new(context), context.settings.every);
        Self { epoch, lease: None, saves: Box::new(saves) }
    }
}
