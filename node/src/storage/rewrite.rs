//! Writes a patched copy out as a whole file: for an application that needs one, or as a new base (*compaction*).
//!
//! Saves continue while a new base is written. The changes that they have made meanwhile become its first patches,
//! and the newest copy moves to the new stack. Older copies stay in the old one, which is removed with the last of them.

use std::cmp::Reverse;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use cairn_store::crash_point;
use cairn_store::disk::{Allocation, CopyInfo, Toc, Unpublished};
use cairn_store::id::{CopyId, SegmentId, StackId};
use cairn_store::patch::{EDITS_MAX, PatchBuilder};

use super::Storage;
use super::in_use::Hold;
use super::patches::copy_data;
use super::reading::Reading;
use crate::env::Disk;
use crate::support::jobs::Meter;

/// Number of blocks written in one step.
const BLOCKS_PER_STEP: usize = 16;
/// Maximum number of times that a new stack catches up while saves continue.
const CATCH_UPS_MAX: usize = 8;
/// A new stack has caught up once it lacked at most this many bytes.
const CAUGHT_UP_BYTES: u64 = 256 << 10;

impl Storage {
    /// Returns the file of a copy for an application. A patched copy becomes plain first.
    ///
    /// # Errors
    /// `InvalidData` if the copy is damaged, `NotFound` if it is gone, `StorageFull`, or a failed write.
    pub async fn hand_out(&self, copy: CopyId, meter: &Meter) -> io::Result<PathBuf> {
        let hand_out = move |disk: &Disk| disk.hand_out(copy);
        if let Some(path) = self.env.on_disk(hand_out).await? {
            return Ok(path);
        }
        let (written, Toc { table, .. }) = self.write_out(copy, meter).await?;
        let made = self.env.on_disk(move |disk| disk.make_plain(copy, written, table)).await;
        self.discard(written).await;
        made?;
        self.env.on_disk(hand_out).await?.ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Gives the newest committed copy of a stack a new base. Fails like [`Storage::hand_out`].
    pub async fn compact(&self, stack: StackId) -> io::Result<()> {
        let (committed, _, _kept) = self.heads_of(stack, None).await?;
        let (written, base) = self.write_out(committed, &Meter::default()).await?;
        crash_point!("compact.written");
        let moved = self.move_onto(written, base, stack).await;
        crash_point!("compact.moved");
        self.discard(written).await;
        moved?;
        self.metrics.compactions.inc();
        Ok(())
    }

    /// Starts a stack on the copy `written`, and moves to it those copies of `old` that the next save may patch.
    async fn move_onto(&self, written: CopyId, base: Toc, old: StackId) -> io::Result<()> {
        let (Toc { segment, table, .. }, new) = (base, StackId(self.env.uuid()));
        let unchanged = PatchBuilder::new(table.size(), 1).finish();
        let begin = move |disk: &Disk| disk.patch_written(written, table, unchanged, new)?.finish();
        let mut version = self.env.on_disk(begin).await?;
        // Saves wait only for the last step.
        for _ in 0..CATCH_UPS_MAX {
            let (copy, _, _kept) = self.heads_of(old, Some(segment)).await?;
            let data;
            (version, data) = self.catch_up(version, copy).await?;
            version = self.env.blocking(move || version.sync().map(|()| version)).await??;
            if data <= CAUGHT_UP_BYTES {
                break;
            }
        }
        let _turn = self.patching.wait(&segment).await;
        let (committed, newer, _kept) = self.heads_of(old, Some(segment)).await?;
        for copy in [committed].into_iter().chain(newer) {
            let (mut same, _) = self.catch_up(version, copy).await?;
            version = self.env.on_disk(move |disk| disk.move_patched(copy, &mut same).map(|()| same)).await?;
        }
        Ok(())
    }

    /// Returns the copy of the highest committed version in a stack, and the copy of a higher one whose commit may be
    /// on its way. Both belong to `segment`, by default the one with the last patch.
    ///
    /// A repair appends old versions after new ones. A standby's copy need not be referenced, and its version may already
    /// have been dropped.
    async fn heads_of(
        &self,
        stack: StackId,
        segment: Option<SegmentId>,
    ) -> io::Result<(CopyId, Option<CopyId>, Hold)> {
        // Retention may remove the version within milliseconds.
        let _guard = self.deleting.lock().await;
        let kept = self.kept.clone();
        let state = self.cluster.now().state;
        let is_committed = move |info: &CopyInfo| {
            state.segments.get(&info.segment).is_some_and(|segment| match segment.versions.get(&info.version) {
                Some(record) => record.digest == info.digest,
                None => info.version <= segment.head,
            })
        };
        let find = move |disk: &Disk| {
            let copies = disk.copies_in(stack).into_iter().filter_map(|copy| disk.read_info(copy).ok());
            let mut copies: Vec<CopyInfo> = copies.collect();
            let segment = segment.or_else(|| Some(copies.iter().find(|info| is_committed(info))?.segment));
            copies.retain(|info| Some(info.segment) == segment);
            copies.sort_by_key(|info| Reverse(info.version));
            let committed = copies.iter().find(|info| is_committed(info)).ok_or(ErrorKind::NotFound)?;
            let newer = copies.first().filter(|newest| newest.version > committed.version);
            Ok((committed.copy, newer.map(|info| info.copy), kept.hold(committed.segment, committed.version)))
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

    /// Verifies a copy while it writes it to a new one, which is synced but not published. Returns the new copy's id,
    /// and the original's `.toc`.
    pub(super) async fn write_out(&self, copy: CopyId, meter: &Meter) -> io::Result<(CopyId, Toc)> {
        let written = self.env.copy_id();
        let toc = self.write_out_to(copy, written, meter).await;
        if toc.is_err() {
            self.discard(written).await;
        }
        Ok((written, toc?))
    }

    async fn write_out_to(&self, copy: CopyId, written: CopyId, meter: &Meter) -> io::Result<Toc> {
        let open =
            move |disk: &Disk| Reading::open(disk, copy).map(|reading| (reading.copy.content.holes(), reading));
        let (holes, reading) = self.env.on_disk(open).await?;
        let (size, allocation) = (reading.copy.toc.table.size(), Allocation::Known(holes));
        // The copy already counts towards the node's capacity.
        let new = allocation.bytes(size);
        let (writer, _room) =
            self.create_with(0, new, move |disk| disk.create_copy(written, size, allocation)).await?;
        let mut work = (reading, writer);
        while !work.0.is_done() {
            if self.cluster.stop.is_set() {
                return Err(io::Error::new(ErrorKind::ResourceBusy, "the node is stopping"));
            }
            let (mut reading, mut writer) = work;
            let step = move |disk: &Disk| {
                reading.read(disk, BLOCKS_PER_STEP, |block| writer.append(block)).map(|_| (reading, writer))
            };
            work = self.env.on_disk(step).await?;
            meter.tick(1);
        }
        let (reading, writer) = work;
        meter.while_ticking(&self.env, self.env.blocking(move || writer.sync())).await??;
        Ok(reading.copy.toc)
    }
}
