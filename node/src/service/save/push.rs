//! The push of a save to one target: its place in the chain, its retries, and the loss of the target.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client_protocol::api::SaveRequest;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::wire::RefusalCode;
use cairn_client_protocol::wire::ranges::Shortcuts;
use cairn_store::id::{CopyId, NodeId, SegmentId};
use cairn_store::meta::State;
use cairn_store::plan::place::Wish;
use cairn_store::plan::route::{Hop, Site, route};
use cairn_store::segment::{Receipt, Version};

use crate::core::Core;
use crate::support::jobs::Meter;
use crate::transfer::catch_up::TrackedPush;
use crate::transfer::patch::PatchSource;
use crate::transfer::push::{PushError, Pushing};
use crate::transfer::small::{self, Small};

/// Number of pushes to a busy target before it is replaced.
const BUSY_TRIES: u32 = 4;
/// Delay before a busy target is retried, in addition to the time that it takes to refuse.
const BUSY_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(1));

/// A target, and the way of the bytes to it.
#[derive(Clone, Copy)]
pub(super) struct Leg {
    pub(super) node: NodeId,
    pub(super) copy: CopyId,
    /// The target that passes the bytes on to this one, and its copy.
    pub(super) upstream: Option<(NodeId, CopyId)>,
    /// Whether this target passes them on.
    pub(super) is_followed: bool,
}

/// Returns a leg for each of the `targets`. Those of a large version form a chain, unless it is a patch or the
/// save waits only for the fastest of them: a chain is as slow as its first target.
pub(super) fn legs(core: &Core, state: &State, request: &SaveRequest, targets: &[NodeId], wish: &Wish) -> Vec<Leg> {
    let Wish { size, is_patch, .. } = *wish;
    let is_race = (1..request.replicas).contains(&request.ack.needed(request.replicas));
    let site = |node: &NodeId| {
        let profile = &state.members.get(node)?.profile;
        Some(Site { node: *node, zone: &profile.zone, address: &profile.data })
    };
    let hops = match site(&core.me()) {
        Some(owner) if size >= core.limits.large_bytes && !is_race && !is_patch => {
            route(owner, &Vec::from_iter(targets.iter().filter_map(site)))
        }
        _ => targets.iter().map(|node| Hop { to: *node, from: None }).collect(),
    };
    let mut legs: Vec<Leg> = Vec::new();
    for Hop { to, from } in &hops {
        let upstream = legs.iter().find(|leg| Some(leg.node) == *from).map(|leg| (leg.node, leg.copy));
        let is_followed = hops.iter().any(|hop| hop.from == Some(*to));
        legs.push(Leg { node: *to, copy: core.transfers.copy_id(size), upstream, is_followed });
    }
    legs
}

/// Pushes to a target, as a patch if the target takes one. Retries while it is busy, because a busy target still has space. If its copy fails
/// verification, sends it all bytes directly: its earlier version or the target before it may be at fault.
pub(super) async fn push_with_retries(
    core: &Core,
    pushing: &Pushing<'_>,
    small: Option<&Small>,
    mut patch: Option<&PatchSource>,
    upstream: Option<(NodeId, CopyId)>,
    tracked: Option<&TrackedPush>,
) -> Result<Receipt, PushError> {
    let (mut shortcuts, mut backoff) = (Shortcuts { reuse: true, upstream }, BUSY_BACKOFF);
    for _ in 1..BUSY_TRIES {
        match attempt(pushing, small, &mut patch, shortcuts, tracked).await {
            Err(error) if error.is_busy() => {
                pushing.meter.tick(1);
                core.env.clock.sleep(backoff.next_delay()).await;
            }
            Err(PushError::Refused(refusal)) if refusal.code == RefusalCode::Corrupt && shortcuts.reuse => {
                shortcuts = Shortcuts::default();
            }
            done => return done,
        }
    }
    attempt(pushing, small, &mut patch, shortcuts, tracked).await
}

/// Pushes once. Clears `patch` if the target declines it.
async fn attempt(
    pushing: &Pushing<'_>,
    small: Option<&Small>,
    patch: &mut Option<&PatchSource>,
    shortcuts: Shortcuts,
    tracked: Option<&TrackedPush>,
) -> Result<Receipt, PushError> {
    if let Some(small) = small {
        return small::push(pushing.transfers, pushing.target, &pushing.push, small, &pushing.meter).await;
    }
    if let Some(tracked) = tracked.filter(|_| patch.is_some()) {
        tracked.queue(false).await?;
    }
    // Boxed, so that small saves do not move these large futures around.
    if let Some(source) = *patch
        && let Some(receipt) = Box::pin(pushing.run_patch(source)).await?
    {
        return Ok(receipt);
    }
    *patch = None;
    if let Some(tracked) = tracked {
        tracked.queue(true).await?;
    }
    Box::pin(pushing.run(shortcuts)).await
}

/// Waits until a node is marked down and the push to it has stalled. This is faster than the connection's time-out,
/// but a push that makes progress outweighs late heartbeats.
pub(super) async fn until_lost(core: &Core, node: NodeId, meter: &Meter) {
    let (mut done, mut since) = (meter.done(), core.env.clock.now());
    loop {
        core.env.clock.sleep(core.limits.down_after / 4).await;
        let now = core.env.clock.now();
        let is_up = core.cluster.view.borrow().state.is_up(node);
        if is_up || meter.done() != done {
            (done, since) = (meter.done(), now);
        }
        if !is_up && now.saturating_sub(since) >= core.limits.down_after {
            return;
        }
    }
}

/// Waits until a committed version is removed, and none of the `targets` needs it as the parent of later versions.
pub(super) async fn until_unneeded(core: &Core, segment: SegmentId, version: Version, targets: &BTreeSet<NodeId>) {
    core.cluster.until_deleted(segment, version).await;
    let exists = || core.cluster.view.borrow().state.segments.contains_key(&segment);
    while exists() && core.transfers.catch_ups.is_sending_parent(segment, targets) {
        core.env.clock.sleep(core.limits.work).await;
    }
}
