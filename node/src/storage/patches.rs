//! Stores a version as a patch of an earlier copy: finds that parent, reserves the space and publishes the result.
//!
//! A stack has one writer at a time, so the patches of a segment take turns. A save that follows closely on another
//! then finds the other's copy as its parent.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use cairn_client_protocol::wire::patches::Predecessor;
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::disk::{PatchWriter, PatchedCopy, Toc, Unpublished};
use cairn_store::id::{CopyId, SegmentId, StackId};
use cairn_store::patch::{PAGE_BYTES, Patch};
use cairn_store::segment::{Receipt, Version};

use super::{Lack, Room, Storage, free_for_copies, no_space};
use crate::env::catalogue::Held;
use crate::env::{Disk, ReadAt};
use crate::support::jobs::Meter;
use crate::support::space::Promise;
use crate::support::turns::Turn;

/// The right to patch the copies of one segment.
pub type PatchTurn = Turn<SegmentId>;

/// A patch that is being written. Its methods block.
pub struct Patching {
    writer: PatchWriter,
    held: (PatchTurn, (Room, Promise)),
}

/// A patched version that can be read, but is not yet a copy.
pub struct Patched {
    version: Unpublished,
    _held: (PatchTurn, (Room, Promise)),
}

/// A client's patch that is in memory.
pub struct SmallPatch {
    /// The digest of the version that it applies to.
    pub parent: Digest,
    /// The ranges.
    pub patch: Patch,
    /// The patch file, which ends with their data.
    pub file: Bytes,
}

impl SmallPatch {
    fn data(&self) -> &[u8] {
        let length = usize::try_from(self.patch.data_bytes()).unwrap_or(usize::MAX);
        self.file.get(self.file.len().saturating_sub(length)..).unwrap_or_default()
    }
}

impl Storage {
    /// Waits until no other patch of the segment is being written. Gives up before a peer that waits for it does.
    pub async fn patch_turn(&self, segment: SegmentId) -> Option<PatchTurn> {
        self.env.timeout(self.limits.idle / 4, self.patching.wait(&segment)).await
    }

    /// Like [`Storage::patch_turn`], without a time-out.
    pub async fn queue_for_patch(&self, segment: SegmentId) -> PatchTurn {
        self.patching.wait(&segment).await
    }

    /// Returns the copies of the newest version before `version` that this node has, the latest attempt first.
    pub async fn copies_before(&self, segment: SegmentId, version: Version) -> Vec<Held> {
        let catalogue = self.env.catalogue.clone();
        let find = move || match catalogue.newest(segment, Version(version.0.saturating_sub(1)))? {
            Some(newest) => catalogue.find(segment, newest.version),
            None => Ok(Vec::new()),
        };
        let found = self.env.blocking(find).await.and_then(|found| found);
        found.unwrap_or_default().into_iter().rev().collect()
    }

    /// Returns a local copy with the bytes of a version, preferably one that can take a patch.
    pub async fn find_copy(&self, segment: SegmentId, version: Version, digest: Digest) -> Option<CopyId> {
        let copies = self.copies_before(segment, version.next()).await.into_iter();
        copies
            .filter(|held| held.digest == digest)
            .map(|held| held.copy)
            .max_by_key(|copy| self.env.disk.can_patch(*copy))
    }

    /// Returns the copy that `version` can be a patch of. The holder of the turn finds the result of the previous patch.
    pub async fn find_parent(&self, _turn: &PatchTurn, segment: SegmentId, version: Version) -> Option<Held> {
        self.copies_before(segment, version).await.into_iter().find(|held| self.env.disk.can_patch(held.copy))
    }

    /// Starts a patch of the copy `parent`. Returns the turn instead if that copy cannot take one.
    ///
    /// # Errors
    /// `InvalidData` if the parent is damaged, `StorageFull`, or a failed write.
    pub async fn begin_patch(
        &self,
        turn: PatchTurn,
        parent: CopyId,
        patch: Patch,
    ) -> io::Result<Result<Patching, PatchTurn>> {
        let (room, unused) = (self.room_for(&patch).await?, StackId(self.env.uuid()));
        let spare = self.space.reserve();
        Ok(match self.env.on_disk(move |disk| disk.patch(parent, patch, unused, spare)).await? {
            Some(writer) => Ok(Patching { writer, held: (turn, room) }),
            None => Err(turn),
        })
    }

    /// Finds the parent, checks for space and applies a small patch, all in one step of the blocking pool. Returns the
    /// parent's copy and the result, or `None` if no copy of the parent can take a patch. Fails like
    /// [`Storage::begin_patch`].
    pub async fn apply_small(
        &self,
        turn: PatchTurn,
        Predecessor { segment, version }: Predecessor,
        small: Arc<SmallPatch>,
    ) -> io::Result<Option<(CopyId, Patched)>> {
        let new = space_for(&small.patch);
        let room = self.has_capacity(new).await.then(|| self.reserve_capacity(new)).flatten().ok_or_else(no_space)?;
        let held = (turn, (room, self.space.promise(new)));
        let (catalogue, unused, spare) = (self.env.catalogue.clone(), StackId(self.env.uuid()), self.space.reserve());
        let apply = move |disk: &Disk| {
            let is_parent = |held: &Held| held.digest == small.parent && disk.can_patch(held.copy);
            let Some(parent) = catalogue.find(segment, version).unwrap_or_default().into_iter().rfind(is_parent)
            else {
                return Ok(None);
            };
            // The reserve includes the promise for this patch.
            Lack::check(new, spare.saturating_sub(new), free_for_copies(disk))?;
            let Some(mut writer) = disk.patch(parent.copy, small.patch.clone(), unused, spare)? else {
                return Ok(None);
            };
            writer.append(small.data())?;
            Ok(Some((parent.copy, Patching { writer, held }.finish()?)))
        };
        self.env.on_disk(apply).await
    }

    /// Starts a patch of any copy. One that cannot take a patch is copied first, as the base of a new stack.
    ///
    /// # Errors
    /// Like [`Storage::begin_patch`], and `NotFound` if the parent is gone.
    pub async fn force_patch(
        &self,
        turn: PatchTurn,
        parent: CopyId,
        patch: Patch,
        meter: &Meter,
    ) -> io::Result<Patching> {
        let turn = match self.begin_patch(turn, parent, patch.clone()).await? {
            Ok(patching) => return Ok(patching),
            Err(turn) => turn,
        };
        let (room, stack) = (self.room_for(&patch).await?, StackId(self.env.uuid()));
        let (written, Toc { table, .. }) = self.write_out(parent, meter).await?;
        match self.env.on_disk(move |disk| disk.patch_written(written, table, patch, stack)).await {
            Ok(writer) => Ok(Patching { writer, held: (turn, room) }),
            Err(error) => {
                self.discard(written).await;
                Err(error)
            }
        }
    }

    /// Reserves capacity and disk space for a patch.
    pub(super) async fn room_for(&self, patch: &Patch) -> io::Result<(Room, Promise)> {
        let new = space_for(patch);
        let _guard = self.creating.lock().await;
        Ok((self.reserve(new, new).await?, self.space.promise(new)))
    }

    /// Makes a patched version durable, publishes it as the copy that `toc` describes, and returns its receipt.
    pub async fn publish_patched(&self, patched: Patched, toc: Toc) -> io::Result<Receipt> {
        let Patched { version, _held } = patched;
        let receipt = self.publish_with(toc, move |disk, toc| disk.publish_patched(version, toc)).await?;
        self.metrics.patches.inc();
        Ok(receipt)
    }
}

/// Returns the most bytes that a patch takes in its stack.
fn space_for(patch: &Patch) -> u64 {
    // An edit may touch two pages more than its data fills, and the record takes at least one.
    let pages = 2 * patch.edits().len() as u64 + 1;
    let new = patch.data_bytes().saturating_add(pages * PAGE_BYTES as u64);
    new.min(patch.size().saturating_add(BLOCK_BYTES as u64))
}

impl Patching {
    /// Adds the next bytes of the patch's data.
    pub fn append(&mut self, data: &[u8]) -> io::Result<()> {
        self.writer.append(data)
    }

    /// Adds all of the patch's data from `version`, the whole new content.
    pub fn copy_from(&mut self, version: &dyn ReadAt, meter: &Meter) -> io::Result<()> {
        copy_data(&mut self.writer, version, meter)
    }

    /// Completes the patch.
    pub fn finish(self) -> io::Result<Patched> {
        Ok(Patched { version: self.writer.finish()?, _held: self.held })
    }
}

impl Patched {
    /// Returns the version's content.
    pub fn content(&self) -> Arc<PatchedCopy> {
        Arc::new(self.version.content().clone())
    }
}

/// Appends all data of a writer's patch from `version`. Fails with `InvalidData` if that cannot be read.
pub(super) fn copy_data(writer: &mut PatchWriter, version: &dyn ReadAt, meter: &Meter) -> io::Result<()> {
    let mut buffer = Vec::new();
    for bytes in writer.patch().data().collect::<Vec<_>>() {
        for start in bytes.clone().step_by(BLOCK_BYTES) {
            buffer.resize(usize::try_from(bytes.end - start).unwrap_or(usize::MAX).min(BLOCK_BYTES), 0);
            version
                .read_exact_at(&mut buffer, start)
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            writer.append(&buffer)?;
            meter.tick(1);
        }
    }
    Ok(())
}
