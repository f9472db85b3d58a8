//! The part of a save or a fold in safety pins (R27).
//!
//! While the copies are made, the new version is compared with the newest. If it has lost over half of the state, the
//! newest version is pinned before the commit. A pin for changed files ends if only their times differ.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_files::tree::{Inventory, Totals};
use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::agent::NO_OWN_ROOM;
use cairn_store::meta::{Command, SafetyCommand};
use cairn_store::patch::Edit;
use cairn_store::safety::Cause;
use cairn_store::segment::{Kind, VersionRecord};

use super::inputs::CopyInputs;
use super::space::FREE_SPACE;
use crate::core::Core;
use crate::core::state_sizes::Counted;
use crate::env::ReadAt;

/// Time-out of a change of a pin.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that the holders get to delete a version whose pin has given way, before the next pin may have to.
const COLLECT_DELAY: Duration = Duration::from_secs(1);

/// Sets or ends the safety pin of the version that the new one follows.
pub(super) async fn guard_predecessor(inputs: &CopyInputs) -> Result<(), Error> {
    let CopyInputs { core, target, meter, .. } = inputs;
    let (state, segment, version) = (core.now().state, target.segment, target.head);
    let known = state.segments.get(&segment).filter(|it| it.head == version && state.has_safety_net(segment));
    let Some((known, newest)) = known.zip(state.head_of(segment)) else { return Ok(()) };
    let decide = async {
        match state.pending_safety_pin(known) {
            Some(cause @ Cause::Changed) if known.kind == Kind::Tree => {
                has_same_content(inputs, newest).await.then_some(SafetyCommand::End { segment, version, cause })
            }
            None | Some(Cause::Crashed) => {
                has_shrunk(inputs, known.kind, newest).await.then_some(SafetyCommand::Shrinking { segment, version })
            }
            Some(_) => None,
        }
    };
    match meter.while_queued(&core.env, decide).await {
        Some(command) => propose(core, command).await,
        None => Ok(()),
    }
}

/// Ends one safety pin after a refusal for lack of room. Returns whether it did, so that another attempt may succeed.
pub(super) async fn give_way(core: &Core, refusal: &Error) -> bool {
    if refusal.hint.as_deref() != Some(FREE_SPACE) {
        return false;
    }
    let is_own = refusal.message.contains(NO_OWN_ROOM);
    let Some(end) = core.now().state.next_to_give_way(|node| (node == core.me()) == is_own) else { return false };
    if propose(core, end).await.is_err() {
        return false;
    }
    tracing::warn!(?end, "ended a safety pin to make room for a save");
    core.env.clock.sleep(COLLECT_DELAY).await;
    true
}

/// A rejection means that the segment has changed, which the commit reports.
async fn propose(core: &Core, command: SafetyCommand) -> Result<(), Error> {
    let proposed = core.cluster.propose_and_see(Command::Safety(command), core.env.clock.now() + PROPOSE_TIMEOUT);
    proposed.await.map(drop)
}

async fn has_shrunk(inputs: &CopyInputs, kind: Kind, newest: &VersionRecord) -> bool {
    let counted = if kind == Kind::Tree { compare_totals(inputs, newest).await } else { None };
    counted.unwrap_or_else(|| inputs.source.opened.size().saturating_mul(2) < newest.size)
}

/// Returns whether a directory has lost over half of its files or bytes, or `None` if a version is unreadable.
async fn compare_totals(inputs: &CopyInputs, newest: &VersionRecord) -> Option<bool> {
    let CopyInputs { core, target, source, .. } = inputs;
    let known = core.state_sizes.get(target.segment, newest.digest);
    let unshrunk = match known {
        Some(known) => changed_bytes(inputs, newest).await.and_then(|changed| known.after(changed)),
        None => None,
    };
    let counted = match unshrunk {
        Some(counted) => counted,
        None => Counted { totals: count(core, source.opened.clone()).await?, drift: 0 },
    };
    let before = match known {
        Some(known) if unshrunk.is_some() || known.drift == 0 => Some(known.totals),
        _ => async { count(core, open(core, newest).await?).await }.await.or(known.map(|known| known.totals)),
    };
    if let Some(Ok(table)) = source.table.now() {
        core.state_sizes.set(target.segment, table.digest(), counted);
    }
    Some(counted.totals.has_lost_half_of(before?))
}

/// Returns an upper bound on the bytes of the newest version that the new one replaces, if it is a patch.
async fn changed_bytes(CopyInputs { core, source, .. }: &CopyInputs, newest: &VersionRecord) -> Option<u64> {
    let (history, digest) = (source.patch.as_ref()?.history.clone(), newest.digest);
    let patch = core.env.blocking(move || history.since(digest)).await.ok()??;
    Some(patch.edits().iter().map(Edit::length).sum::<u64>() + newest.size.saturating_sub(patch.size()))
}

async fn count(core: &Core, version: Arc<dyn ReadAt>) -> Option<Totals> {
    core.env.blocking(move || Inventory::read(version.as_ref()).map(|it| it.totals())).await.flatten().ok()
}

async fn has_same_content(CopyInputs { core, source, .. }: &CopyInputs, newest: &VersionRecord) -> bool {
    let Some(before) = open(core, newest).await else { return false };
    let after = source.opened.clone();
    let compare = move || Inventory::read(before.as_ref())?.has_same_content(&Inventory::read(after.as_ref())?);
    core.env.blocking(compare).await.flatten().unwrap_or(false)
}

/// Opens this node's copy of a version.
async fn open(core: &Core, record: &VersionRecord) -> Option<Arc<dyn ReadAt>> {
    let copy = record.durable().find(|copy| copy.node == core.me())?.id;
    core.env.on_disk(move |disk| disk.open_copy(copy)).await.ok().map(|opened| opened.content)
}
