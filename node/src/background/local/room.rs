//! Keeps the saves of `--to` going on a tight disk.
//!
//! A stack without the room for a second base could only grow until the disk is full, so its patches are merged into its
//! base. The bucket has the history, so older local versions are given up if they need too much space of their own.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use cairn_store::access::Who;
use cairn_store::application::Report;
use cairn_store::disk::CopyUsage;
use cairn_store::id::{CopyId, RequestId, SegmentId, StackId};
use cairn_store::meta::{Command, Request, Scope};
use cairn_store::plan::room::{carried_by_merge, is_tight, merges};
use cairn_store::segment::{Segment, Version};

use super::collect::delete_due;
use crate::core::Core;
use crate::env::Disk;
use crate::history::Uploader;
use crate::service::step::propose_step;

/// The revision of the state and the room in MiB. Nothing can be freed until one of them changes.
pub(super) type Examined = Option<(u64, u64)>;

/// Frees space for each name whose next base may soon not fit.
pub(super) async fn relieve(core: &Arc<Core>, examined: &mut Examined) -> io::Result<()> {
    // The heads of a mirrored node list its versions, so the bucket would give them up too. Its jobs also read its files.
    if !core.serves_one_agent() {
        return Ok(());
    }
    let state = core.now().state;
    // The last measurement costs no IO, but may predate a large patch.
    let room = core.storage.space.seen().free.unwrap_or(0).saturating_sub(core.storage.space.reserve());
    let now = (state.revision, room >> 20);
    if examined.replace(now) == Some(now) {
        return Ok(());
    }
    let is_due =
        |segment: &&Arc<Segment>| state.head_of(segment.id).is_some_and(|head| is_tight(room / 2, head.size));
    let mut growth = 0;
    for segment in state.segments.values().filter(is_due) {
        // A patch must not take the room that the merge counts on.
        let _turn = core.requests.names.wait(&segment.name).await;
        core.storage.space.reserve_for_merge(0);
        match relieve_segment(core, segment.id).await.inspect_err(|_| *examined = None) {
            // An upload or a scrub is still reading an older version.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                tracing::debug!(%error, "cannot make room yet; will retry");
            }
            Err(error) if is_harmless(&error) => tracing::warn!(%error, "failed to make room on a tight disk"),
            relieved => relieved?,
        }
        // The names are merged in turn, so the largest need suffices.
        growth = usage_of_head(core, segment.id).await.map_or(growth, |usage| usage.growth.max(growth));
        core.storage.space.reserve_for_merge(growth);
    }
    core.storage.space.reserve_for_merge(growth);
    Ok(())
}

/// Returns whether a merge or a compaction with this error has lost nothing.
pub(super) fn is_harmless(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData | ErrorKind::StorageFull)
}

async fn relieve_segment(core: &Arc<Core>, id: SegmentId) -> io::Result<()> {
    let state = core.now().state;
    let (Some(segment), Some(usage)) = (state.segments.get(&id), usage_of_head(core, id).await) else {
        return Ok(());
    };
    let has_room = async || !is_tight(core.storage.room().await, usage.bytes);
    if has_room().await {
        return Ok(());
    }
    delete_removed(core, segment).await?;
    if !has_room().await {
        give_up_outside(core, id, usage.stack).await?;
    }
    let Some(stack) = usage.stack else { return Ok(()) };
    if let Some(moved) = moved_out_of(core, id, stack).await? {
        core.storage.resume_merge(moved, stack).await?;
    } else if !has_room().await {
        merge_if_due(core, segment, stack, usage).await?;
    }
    release_files(core, id).await
}

async fn merge_if_due(core: &Arc<Core>, segment: &Segment, stack: StackId, usage: CopyUsage) -> io::Result<()> {
    let room = core.storage.room().await;
    if !merges(room, usage.excess, usage.is_due) {
        return Ok(());
    }
    let carried_max = carried_by_merge(usage.excess, room);
    if !core.storage.can_merge(stack, carried_max, &BTreeSet::new()).await? {
        let expendable = expendable(core, segment);
        if !core.storage.can_merge(stack, carried_max, &expendable).await? {
            // A version that must stay differs too much.
            return Ok(());
        }
        give_up_outside(core, segment.id, None).await?;
    }
    core.storage.merge(stack).await
}

/// Returns the versions that may be given up. The uploader decides on one that the agent has abandoned.
fn expendable(core: &Core, segment: &Segment) -> BTreeSet<Version> {
    let may_give_up = |step| uploader_of(core, segment.id).is_some_and(|uploader| uploader.may_give_up(step));
    core.now().state.expendable_versions(segment, may_give_up)
}

/// Returns the newest copy that an interrupted merge has moved out of `stack`.
async fn moved_out_of(core: &Core, id: SegmentId, stack: StackId) -> io::Result<Option<CopyId>> {
    let state = core.now().state;
    let is_shared = core.env.on_disk(move |disk| disk.shares_base(stack)).await?;
    let Some(segment) = state.segments.get(&id).filter(|_| is_shared) else { return Ok(None) };
    for version in segment.versions.keys().rev().copied() {
        if let Some(other) = stack_of(core, segment, version).await.filter(|other| *other != stack)
            && core.env.on_disk(move |disk| disk.shares_base(other)).await?
        {
            return Ok(own_copy(core, segment, version));
        }
    }
    Ok(None)
}

/// Gives up the expendable versions that are not in `stack`.
async fn give_up_outside(core: &Arc<Core>, id: SegmentId, stack: Option<StackId>) -> io::Result<()> {
    let state = core.now().state;
    let Some(segment) = state.segments.get(&id) else { return Ok(()) };
    for version in expendable(core, segment) {
        if stack.is_none() || stack_of(core, segment, version).await != stack {
            give_up(core, segment, version).await?;
            delete_due(core, &core.storage.copies_before(id, version.next()).await).await?;
        }
    }
    release_files(core, id).await
}

/// Deletes the copies of removed versions that the collector has not reached yet.
async fn delete_removed(core: &Arc<Core>, segment: &Segment) -> io::Result<()> {
    let mut copies = core.storage.copies_before(segment.id, segment.head).await;
    while let Some(version) = copies.first().map(|copy| copy.version) {
        delete_due(core, &copies).await?;
        copies = core.storage.copies_before(segment.id, version).await;
    }
    release_files(core, segment.id).await
}

/// Removes a version and an agent's pin on it. Fails if the version is kept nevertheless.
async fn give_up(core: &Core, Segment { id: segment, name, .. }: &Segment, version: Version) -> io::Result<()> {
    tracing::warn!(%name, %version, "giving up a local version to make room");
    let (segment, node) = (*segment, core.me());
    let is_abandoned = core.now().state.applications.get(&segment).is_some_and(|application| {
        application.pins.contains(&version) && application.fell_back.is_some_and(|step| step.from == version)
    });
    let unpin = |request| match is_abandoned {
        // No agent can unpin the version that it has abandoned.
        true => Command::Unpin { request, segment, version: Some(version) },
        false => Command::Report { request, segment, node, report: Report::Unpin(version) },
    };
    let remove = |request| Command::Unregister { request, segment, scope: Scope::Version(version) };
    let deadline = core.env.clock.now() + core.limits.idle;
    for command in [&unpin as &(dyn Fn(Request) -> Command + Sync), &remove] {
        let step = RequestId(core.env.uuid());
        // Retention may remove the version first, so only the state shows the outcome.
        let _ = propose_step(core, Who::Operator(node), name, step, deadline, command).await;
    }
    let _ = core.cluster.read(deadline).await;
    match core.now().state.version(segment, version) {
        Some(_) => Err(io::Error::new(ErrorKind::ResourceBusy, format!("version {version} is still kept"))),
        None => Ok(()),
    }
}

/// Frees the space of the stacks that have lost their last copy.
async fn release_files(core: &Core, id: SegmentId) -> io::Result<()> {
    if let Some(uploader) = uploader_of(core, id) {
        uploader.reopen_parent().await;
    }
    core.env.on_disk(Disk::sweep_stacks).await
}

fn uploader_of(core: &Core, id: SegmentId) -> Option<Arc<Uploader>> {
    core.histories.as_ref()?.running(id)
}

async fn usage_of_head(core: &Core, id: SegmentId) -> Option<CopyUsage> {
    let state = core.now().state;
    let segment = state.segments.get(&id)?;
    let copy = own_copy(core, segment, segment.head)?;
    core.env.on_disk(move |disk| disk.copy_usage(copy)).await.ok()
}

async fn stack_of(core: &Core, segment: &Segment, version: Version) -> Option<StackId> {
    let copy = own_copy(core, segment, version)?;
    Some(core.env.on_disk(move |disk| disk.read_info(copy)).await.ok()?.position?.stack)
}

fn own_copy(core: &Core, segment: &Segment, version: Version) -> Option<CopyId> {
    Some(segment.versions.get(&version)?.durable().find(|copy| copy.node == core.me())?.id)
}
