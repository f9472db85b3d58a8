//! Writes a patched copy out as a whole file: for an application that needs one, or as a new base.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use cairn_store::disk::{Allocation, Toc};
use cairn_store::id::CopyId;

use super::Storage;
use super::reading::Reading;
use crate::env::Disk;
use crate::support::jobs::Meter;

/// Number of blocks written in one step.
const BLOCKS_PER_STEP: usize = 16;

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
