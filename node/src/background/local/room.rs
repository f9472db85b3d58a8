//! Keeps the saves of `--to` going on a tight disk.
//!
//! A stack that has outgrown the room for a second base can only grow until the disk is full. It is therefore compacted
//! while that base still fits. The bucket has the history, so older local versions are given up if they need files of
//! their own.

use std::io;
use std::sync::Arc;

use cairn_store::access::Who;
use cairn_store::disk::CopyUsage;
use cairn_store::id::{RequestId, SegmentId, StackId};
use cairn_store::meta::{Command, Request, Scope};
use cairn_store::plan::room::{compacts_early, is_tight};
use cairn_store::segment::{Segment, Version};

use super::collect::delete_due;
use crate::core::Core;
use crate::env::Disk;
use crate::history::HistoryRole;
use crate::service::step::propose_step;

/// The revision of the state and the room in MiB. Nothing can be freed until one of them changes.
pub(super) type Examined = Option<(u64, u64)>;

/// Frees space for each name whose next base may soon not fit.
pub(super) async fn relieve(core: &Arc<Core>, examined: &mut Examined) -> io::Result<()> {
    // The heads of a mirrored node list its versions, so the bucket would give them up too.
    if !core.histories.as_ref().is_some_and(|it| matches!(it.setup.role, HistoryRole::Embedded { .. })) {
        return Ok(());
    }
    let state = core.now().state;
    // The last measurement costs no IO, but may predate a large patch.
    let room = core.storage.space.seen().free.unwrap_or(0).saturating_sub(core.storage.space.reserve());
    let now = (state.revision, room >> 20);
    if examined.replace(now) == Some(now) {
        return Ok(());
    }
    for segment in state.segments.values() {
        if state.head_of(segment.id).is_some_and(|head| is_tight(room / 2, head.size)) {
            // A patch must not take the room that the compaction counts on.
            let _turn = core.requests.names.wait(&segment.name).await;
            relieve_segment(core, segment.id).await?;
        }
    }
    Ok(())
}

async fn relieve_segment(core: &Arc<Core>, id: SegmentId) -> io::Result<()> {
    let state = core.now().state;
    let Some(segment) = state.segments.get(&id) else { return Ok(()) };
    let Some(CopyUsage { bytes, stack, waste }) = usage_of(core, segment, segment.head).await else { return Ok(()) };
    if !is_tight(core.storage.room().await, bytes) {
        return Ok(());
    }
    give_up_outside(core, id, stack).await?;
    release_files(core, id).await?;
    let Some(stack) = stack else { return Ok(()) };
    if !compacts_early(core.storage.room().await, bytes, waste) {
        return Ok(());
    }
    for version in state.demanded_versions(segment).into_iter().filter(|version| *version != segment.head) {
        // The old stack would stay beside the new one. Any other version leaves it with the next upload, or gives way.
        if stack_of(core, segment, version).await == Some(stack) {
            return Ok(());
        }
    }
    core.storage.compact(stack).await?;
    give_up_outside(core, id, stack_of(core, segment, segment.head).await).await?;
    release_files(core, id).await
}

/// Gives up the expendable versions that are not in `stack`.
async fn give_up_outside(core: &Arc<Core>, id: SegmentId, stack: Option<StackId>) -> io::Result<()> {
    let state = core.now().state;
    let Some(segment) = state.segments.get(&id) else { return Ok(()) };
    let mut copies = Vec::new();
    for version in state.expendable_versions(segment) {
        if stack.is_none() || stack_of(core, segment, version).await != stack {
            copies.extend(core.storage.copies_before(id, version.next()).await);
            give_up(core, segment, version).await;
        }
    }
    if copies.is_empty() {
        return Ok(());
    }
    // The next save must find the room.
    let _ = core.cluster.read(core.env.clock.now() + core.limits.idle).await;
    delete_due(core, &copies).await.map(drop)
}

/// Removes a version and the agent's pin on it. The next pass repeats a step that has failed.
async fn give_up(core: &Core, Segment { id: segment, name, .. }: &Segment, version: Version) {
    tracing::warn!(%name, %version, "giving up a local version to make room");
    let segment = *segment;
    let unpin = |request| Command::Unpin { request, segment, version: Some(version) };
    let remove = |request| Command::Unregister { request, segment, scope: Scope::Version(version) };
    let deadline = core.env.clock.now() + core.limits.idle;
    for command in [&unpin as &(dyn Fn(Request) -> Command + Sync), &remove] {
        let step = RequestId(core.env.uuid());
        let _ = propose_step(core, Who::Operator(core.me()), name, step, deadline, command).await;
    }
}

/// Frees the space of the stacks that have lost their last copy.
async fn release_files(core: &Core, id: SegmentId) -> io::Result<()> {
    if let Some(uploader) = core.histories.as_ref().and_then(|histories| histories.running(id)) {
        uploader.reopen_parent().await;
    }
    core.env.on_disk(Disk::sweep_stacks).await
}

async fn usage_of(core: &Core, segment: &Segment, version: Version) -> Option<CopyUsage> {
    let copy = segment.versions.get(&version)?.durable().find(|copy| copy.node == core.me())?.id;
    core.env.on_disk(move |disk| disk.copy_usage(copy)).await.ok()
}

async fn stack_of(core: &Core, segment: &Segment, version: Version) -> Option<StackId> {
    let copy = segment.versions.get(&version)?.durable().find(|copy| copy.node == core.me())?.id;
    Some(core.env.on_disk(move |disk| disk.read_info(copy)).await.ok()?.position?.stack)
}
