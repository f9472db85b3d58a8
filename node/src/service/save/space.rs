//! Saves that find no space.
//!
//! A lower `--keep` usually takes effect with the commit. On full nodes no commit succeeds, so the save applies the
//! number by itself, and the client retries. Safety pins give way likewise, one for each attempt.

use std::io;

use cairn_client_protocol::api::agent::NO_OWN_ROOM;
use cairn_client_protocol::api::{Code, Error};
use cairn_store::disk::Ticket;
use cairn_store::level::Level;
use cairn_store::meta::{Command, State, SteerCommand};
use cairn_store::steering::Rule;

use super::Save;
use super::safety::give_way;
use crate::service::step::propose_step;
use crate::storage::Lack;

const MIB: u64 = 1 << 20;

/// The hint of every refusal that fewer versions could prevent.
pub(super) const FREE_SPACE: &str =
    "free space: lower --keep, shorten the rules of `cairn retain`, or remove segments with `cairn rm`";

/// Returns the error for a node without space for the owner's copy, which is always required.
pub(super) fn no_room() -> Error {
    let message = format!("durability not reached: this node {NO_OWN_ROOM} its own copy; nothing was committed");
    Error::new(Code::Durability, message).hint(FREE_SPACE)
}

/// Works like [`no_room`] for a write that the disk has refused, and adds its figures.
pub(super) fn full_disk(cause: &io::Error) -> Error {
    let mut error = no_room();
    if let Some(&Lack { needed, reserve, free }) = cause.get_ref().and_then(|inner| inner.downcast_ref()) {
        let lacking = (needed.saturating_add(reserve) - free).div_ceil(MIB);
        error.message += &format!("; it needs {lacking} MiB more, because {} MiB must stay free", reserve / MIB);
    }
    error
}

impl Save {
    /// Replaces [`FREE_SPACE`] on an embedded node, whose user has no cluster to tidy.
    pub(super) fn with_embedded_hint(&self, error: Error) -> Error {
        match self.core.limits.is_embedded && error.hint.as_deref() == Some(FREE_SPACE) {
            true => error.hint("free some space, or choose another disk with --node-dir"),
            false => error,
        }
    }

    /// Frees space after a refusal for lack of it, and returns whether it did. `checked` is the state in which the save
    /// has passed its checks.
    pub(super) async fn make_room(&self, checked: &State, refusal: &Error) -> bool {
        let may_give_way = refusal.hint.as_deref() == Some(FREE_SPACE) && !checked.safety_pins.is_empty();
        self.lower_keep(checked, refusal).await
            || may_give_way && self.may_fit(checked).await && give_way(&self.core, refusal).await
    }

    /// Applies a lower `--keep`, and returns whether it did.
    async fn lower_keep(&self, checked: &State, refusal: &Error) -> bool {
        let Self { core, request, .. } = self;
        let Some(before) = checked.by_name(&request.name) else { return false };
        let segment = before.id;
        let is_lower =
            core.now().state.segments.get(&segment).is_some_and(|now| {
                now.epoch == before.epoch && request.keep < now.keep && !self.details.keep_as_before
            });
        if !is_lower || refusal.hint.as_deref() != Some(FREE_SPACE) || checked.level < Level::TRIMMING {
            return false;
        }
        if !self.may_fit(checked).await {
            return false;
        }
        let keep = request.keep;
        let set = |request| Command::Steer(SteerCommand::Set { request, segment, rule: Rule::Keep(keep) });
        let step = self.step(&format!("keep {}", before.revision));
        matches!(propose_step(core, self.caller.who(), &request.name, step, self.deadline(), set).await, Ok(Ok(_)))
    }

    /// Returns whether enough nodes are up, and have the capacity for the spool file.
    async fn may_fit(&self, state: &State) -> bool {
        let Self { core, request, .. } = self;
        let file = Ticket::resolve(&request.file);
        let size = match &self.inline {
            Some(bytes) => Ok(bytes.len() as u64),
            None => core.env.on_disk(move |disk| Ok(disk.open_spool(&file)?.size())).await,
        };
        let Ok(size) = size else { return false };
        let others = state.members.values().filter(|member| member.id != core.me() && state.stays(member.id));
        let able = others.filter(|member| member.profile.capacity >= size).count();
        core.cluster.profile.capacity >= size && able >= usize::from(self.weakest_ack(state).needed(request.replicas))
    }
}
