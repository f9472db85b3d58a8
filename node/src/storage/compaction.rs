//! Gives a stack a new base.
//!
//! Saves continue while the base is written. The changes that they have made meanwhile become its first patches, and the
//! newest copy moves to the new stack. The old stack is removed with its last copy.
//!
//! One pinned version would keep the whole old stack. If the older versions differ little from the newest, the oldest of
//! them therefore becomes the base, and all are *carried* to the new stack.
//!
//! A *merge* needs no room for a second base, because it turns the old one into the new one. It must carry all versions.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use cairn_store::crash_point;
use cairn_store::disk::{CopyInfo, Toc, Unpublished};
use cairn_store::id::{CopyId, SegmentId, StackId};
use cairn_store::patch::{EDITS_MAX, PatchBuilder};
use cairn_store::plan::room::carried_by_compaction;
use cairn_store::segment::Version;

use super::Storage;
use super::in_use::Hold;
use super::patches::copy_data;
use crate::env::Disk;
use crate::support::jobs::Meter;

/// Maximum number of times that a new stack catches up while saves continue.
const CATCH_UPS_MAX: usize = 8;
/// A new stack has caught up once it lacked at most this many bytes.
const CAUGHT_UP_BYTES: u64 = 256 << 10;
/// Maximum number of older copies that are carried. Each costs a few syncs.
const CARRIED_MAX: usize = 16;

/// The copies of one segment in a stack. The collector leaves them alone until this is dropped.
struct Members {
    /// The copies of earlier versions that are still kept, the oldest first.
    older: Vec<CopyInfo>,
    /// The copy of the highest committed version.
    committed: CopyInfo,
    /// The copy of a higher version, whose commit may be pending.
    newer: Option<CopyId>,
    _holds: Vec<Hold>,
}

impl Members {
    fn oldest(&self) -> &CopyInfo {
        self.older.first().unwrap_or(&self.committed)
    }
}

impl Storage {
    /// Gives the newest committed copy of a stack a new base. Fails like [`Storage::hand_out`].
    pub async fn compact(&self, stack: StackId) -> io::Result<()> {
        let members = self.members_of(stack, None).await?;
        let limit = carried_by_compaction(members.committed.size, self.room().await);
        let carries = self.can_carry(&members, limit).await;
        let first = if carries { members.oldest() } else { &members.committed };
        let (written, base) = self.write_out(first.copy, &Meter::default()).await?;
        self.finish_compaction(written, base, stack, carries).await
    }

    /// Returns whether a merge of this stack would carry at most `limit` bytes, once the versions `given_up` are removed.
    pub async fn can_merge(&self, stack: StackId, limit: u64, given_up: &BTreeSet<Version>) -> io::Result<bool> {
        let mut members = self.members_of(stack, None).await?;
        members.older.retain(|info| !given_up.contains(&info.version));
        Ok(self.can_carry(&members, limit).await)
    }

    /// Continues a merge that was interrupted after it had moved the copy `moved` out of the stack `old`.
    pub async fn resume_merge(&self, moved: CopyId, old: StackId) -> io::Result<()> {
        let unused = StackId(self.env.uuid());
        let spare = self.space.reserve();
        let reopen = move |disk: &Disk| {
            let info = disk.read_info(moved)?;
            let unchanged = PatchBuilder::new(info.size, 1).finish();
            let writer = disk.patch(moved, unchanged, unused, spare)?.ok_or(ErrorKind::ResourceBusy)?;
            Ok((writer.finish()?, info))
        };
        let (version, info) = self.env.on_disk(reopen).await?;
        self.move_members(version, (info.segment, info.version), old, true).await
    }

    /// Merges the patches of a stack's oldest version into its base. Fails like [`Disk::merge_patches`].
    pub async fn merge(&self, stack: StackId) -> io::Result<()> {
        let members = self.members_of(stack, None).await?;
        let oldest = members.oldest().copy;
        let written = self.env.copy_id();
        let spare = self.space.reserve();
        match self.env.on_disk(move |disk| disk.merge_patches(oldest, written, spare)).await {
            Ok(base) => self.finish_compaction(written, base, stack, true).await,
            Err(error) => {
                self.discard(written).await;
                Err(error)
            }
        }
    }

    async fn finish_compaction(&self, written: CopyId, base: Toc, old: StackId, carries: bool) -> io::Result<()> {
        crash_point!("compact.written");
        let moved = self.move_onto(written, base, old, carries).await;
        crash_point!("compact.moved");
        self.discard(written).await;
        moved?;
        self.metrics.compactions.inc();
        Ok(())
    }

    /// Returns whether each copy descends from the one before it, and the patches between them fit into `limit` bytes.
    async fn can_carry(&self, members: &Members, limit: u64) -> bool {
        if members.older.len() > CARRIED_MAX {
            return false;
        }
        let chain: Vec<_> = members.older.iter().chain([&members.committed]).map(|it| (it.copy, it.digest)).collect();
        let measure = move |disk: &Disk| {
            let step = |[(_, parent), (copy, _)]: &[_; 2]| {
                let (_, content) = disk.open_copy(*copy).ok()?.patched?;
                Some(content.changes_since(*parent, EDITS_MAX).ok()??.data_bytes())
            };
            Ok(chain.array_windows().map(step).sum::<Option<u64>>())
        };
        let Ok(Some(patches)) = self.env.on_disk(measure).await else { return false };
        let larger_base = members.oldest().size.saturating_sub(members.committed.size);
        patches + larger_base <= limit
    }

    /// Starts a stack on the copy `written`, and moves to it those copies of `old` that the next save may patch. With
    /// `carries`, also moves the older ones.
    async fn move_onto(&self, written: CopyId, base: Toc, old: StackId, carries: bool) -> io::Result<()> {
        let Toc { segment, table, version: reached, .. } = base;
        let new = StackId(self.env.uuid());
        let unchanged = PatchBuilder::new(table.size(), 1).finish();
        let begin = move |disk: &Disk| disk.patch_written(written, table, unchanged, new)?.finish();
        self.move_members(self.env.on_disk(begin).await?, (segment, reached), old, carries).await
    }

    /// Moves the copies of `old` to the stack of `version`, which has the content of the version `reached`.
    async fn move_members(
        &self,
        mut version: Unpublished,
        (segment, mut reached): (SegmentId, Version),
        old: StackId,
        carries: bool,
    ) -> io::Result<()> {
        let carried = |members: &Members, reached| {
            Vec::from_iter(members.older.iter().filter(|it| carries && it.version >= reached).map(|it| it.copy))
        };
        // Saves wait only for the last step.
        for _ in 0..CATCH_UPS_MAX {
            let members = self.members_of(old, Some(segment)).await?;
            version = self.move_all(version, carried(&members, reached)).await?;
            let data;
            (version, data) = self.catch_up(version, members.committed.copy).await?;
            version = self.env.blocking(move || version.sync().map(|()| version)).await??;
            reached = members.committed.version;
            if data <= CAUGHT_UP_BYTES {
                break;
            }
        }
        let _turn = self.patching.wait(&segment).await;
        let members = self.members_of(old, Some(segment)).await?;
        let rest = carried(&members, reached).into_iter().chain([members.committed.copy]).chain(members.newer);
        self.move_all(version, rest.collect()).await.map(drop)
    }

    /// Moves copies to the stack of `version`, each as a patch of the one before.
    async fn move_all(&self, mut version: Unpublished, copies: Vec<CopyId>) -> io::Result<Unpublished> {
        for copy in copies {
            let (mut same, _) = self.catch_up(version, copy).await?;
            version = self.env.on_disk(move |disk| disk.move_patched(copy, &mut same).map(|()| same)).await?;
        }
        Ok(version)
    }

    /// Returns the copies of `segment` in a stack, by default those of the segment with the last patch.
    ///
    /// A repair appends old versions after new ones. A standby's copy need not be referenced, and its version may already
    /// have been dropped.
    async fn members_of(&self, stack: StackId, segment: Option<SegmentId>) -> io::Result<Members> {
        // Retention may remove the version within milliseconds.
        let _guard = self.deleting.lock().await;
        let kept = self.kept.clone();
        let state = self.cluster.now().state;
        let find = move |disk: &Disk| {
            let record = |info: &CopyInfo| state.version(info.segment, info.version);
            let is_committed = |info: &CopyInfo| match record(info) {
                Some(record) => record.digest == info.digest,
                None => state.segments.get(&info.segment).is_some_and(|segment| info.version <= segment.head),
            };
            let copies = disk.copies_in(stack).into_iter().filter_map(|copy| disk.read_info(copy).ok());
            let mut copies: Vec<CopyInfo> = copies.collect();
            let segment = segment.or_else(|| Some(copies.iter().find(|info| is_committed(info))?.segment));
            copies.retain(|info| Some(info.segment) == segment);
            // Of two copies of one version, the one with the later record comes last.
            copies.reverse();
            copies.sort_by_key(|info| info.version);
            let committed = copies.iter().rfind(|info| is_committed(info)).ok_or(ErrorKind::NotFound)?.clone();
            let newer = copies.last().filter(|newest| newest.version > committed.version).map(|info| info.copy);
            copies.retain(|info| info.version < committed.version && record(info).is_some() && is_committed(info));
            let holds = copies.iter().chain([&committed]).map(|info| kept.hold(info.segment, info.version));
            Ok(Members { _holds: holds.collect(), older: copies, committed, newer })
        };
        self.env.on_disk(find).await
    }

    /// Patches `version` to the content of a copy in another stack. Also returns the length of the patch's data.
    async fn catch_up(&self, version: Unpublished, copy: CopyId) -> io::Result<(Unpublished, u64)> {
        let since = version.content().table().digest();
        let compare = move |disk: &Disk| {
            let (_, content) = disk.open_copy(copy)?.patched.ok_or(ErrorKind::NotFound)?;
            // The copy need not descend from the new base, for example after a rollback.
            let patch = content.changes_since(since, EDITS_MAX)?.ok_or(ErrorKind::NotFound)?;
            Ok((content, patch))
        };
        let (content, patch) = self.env.on_disk(compare).await?;
        let (_room, data) = (self.room_for(&patch).await?, patch.data_bytes());
        let write = move || {
            let mut writer = version.patch(patch);
            copy_data(&mut writer, &content, &Meter::default())?;
            writer.finish()
        };
        Ok((self.env.blocking(write).await??, data))
    }
}
