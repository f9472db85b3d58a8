//! Verifies local copies. A bad copy is quarantined and reported to the cluster.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_store::digest::{BLOCK_BYTES, block_count};
use cairn_store::disk::{Damage, Position, is_unreadable};
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::meta::{Command, Finding};
use cairn_store::segment::{Copy, CopyState, Segment};

use super::Storage;
use super::reading::{Reading, read_block};
use crate::env::{Disk, Pace, PayloadLimits, is_transient};
use crate::raft::rpc::Verdict;
use crate::support::jobs::Meter;

/// Maximum number of concurrent background verifications. Further requests are dropped, and recur later.
const VERIFICATIONS_MAX: usize = 8;

/// The copies that are being verified in the background. Each has at most one verification at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Verifications(Arc<Mutex<BTreeSet<CopyId>>>);

/// Marks a copy as being verified until it is dropped.
struct Verification {
    all: Verifications,
    copy: CopyId,
}

impl Verifications {
    fn begin(&self, copy: CopyId) -> Option<Verification> {
        let mut begun = self.lock();
        let is_new = begun.len() < VERIFICATIONS_MAX && begun.insert(copy);
        is_new.then(|| Verification { all: self.clone(), copy })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<CopyId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Verification {
    fn drop(&mut self) {
        self.all.lock().remove(&self.copy);
    }
}

/// Reads a whole copy and verifies it against its block table.
pub async fn verify(storage: &Storage, copy: CopyId, meter: Arc<Meter>) -> Verdict {
    let check = move |disk: &Disk| {
        let read = Reading::open(disk, copy).and_then(|mut reading| {
            while !reading.is_done() {
                meter.tick(reading.read(disk, BLOCKS_PER_STEP, |_| Ok(()))?);
            }
            Ok(())
        });
        Ok(verdict_of(disk, copy, read))
    };
    storage.count_verdict(storage.env.on_disk(check).await.unwrap_or(Verdict::Unknown))
}

/// Like [`verify`], but reads at most `limits.rate_max` bytes per second. `verified` is the position of a copy that
/// has just passed, whose blocks are not read again.
pub async fn verify_slowly(
    storage: &Storage,
    copy: CopyId,
    verified: Option<Position>,
    limits: PayloadLimits,
    meter: &Meter,
) -> Verdict {
    let mut pace = Pace::new(limits, storage.env.clock.now());
    let open = move |disk: &Disk| {
        // Verify the data on the disk, not in the page cache. That includes the records of a patched copy.
        let _ = disk.open_copy(copy).inspect(|opened| opened.content.forget_cached());
        let mut reading = Reading::open(disk, copy)?;
        verified.map_or(Ok(()), |verified| reading.skip_shared(verified)).map(|()| reading)
    };
    let opened = storage.env.on_disk(open).await;
    let read = async {
        let mut reading = opened?;
        while !reading.is_done() {
            let step =
                move |disk: &Disk| reading.read(disk, BLOCKS_PER_STEP, |_| Ok(())).map(|bytes| (reading, bytes));
            let bytes;
            (reading, bytes) = storage.env.on_disk(step).await?;
            meter.tick(bytes);
            let now = storage.env.clock.now();
            // Ignore the minimum rate: a slow disk does not make the copy bad.
            let _ = pace.moved(bytes, now);
            storage.env.clock.sleep(pace.early(now)).await;
        }
        Ok(())
    };
    let read = read.await;
    let verdict = storage.env.on_disk(move |disk| Ok(verdict_of(disk, copy, read))).await;
    storage.count_verdict(verdict.unwrap_or(Verdict::Unknown))
}

/// Converts the result of reading a copy into a verdict.
fn verdict_of(disk: &Disk, copy: CopyId, read: io::Result<()>) -> Verdict {
    match read {
        Ok(()) => Verdict::Good,
        // A concurrent verification may have quarantined the copy, so it is corrupt rather than missing.
        Err(e) if e.kind() == io::ErrorKind::NotFound => match disk.quarantined() {
            Ok(quarantined) if quarantined.contains(&copy) => Verdict::Corrupt,
            Ok(_) => Verdict::Missing,
            Err(_) => Verdict::Unknown,
        },
        // Damaged, or too short.
        Err(e) if matches!(e.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => Verdict::Corrupt,
        // The disk can no longer read the data.
        Err(e) if is_unreadable(&e) => Verdict::Corrupt,
        // A lack of file descriptors or memory does not show that the data is bad.
        Err(_) => Verdict::Unknown,
    }
}

/// Number of blocks read in one step.
const BLOCKS_PER_STEP: usize = 4;

impl Storage {
    /// Counts a corrupt verdict in the metrics and returns the verdict.
    fn count_verdict(&self, verdict: Verdict) -> Verdict {
        if verdict == Verdict::Corrupt {
            self.metrics.checksum_failures.inc();
        }
        verdict
    }

    /// Verifies a suspect local copy in the background, unless it is already being verified.
    pub fn suspect(self: &Arc<Self>, copy: CopyId) {
        let Some(check) = self.verifications.begin(copy) else { return };
        let storage = self.clone();
        self.env.spawn(async move {
            let _check = check;
            let verdict = verify(&storage, copy, Arc::default()).await;
            storage.act_on(copy, None, verdict).await;
        });
    }

    /// Checks each copy of a stack for the damage that one of them has, and reports those that share it.
    pub async fn check_shared(&self, Damage { stack, copies, blocks, is_anywhere }: Damage) {
        if is_anywhere {
            self.locate_damage(&copies).await;
        }
        for copy in copies {
            let (blocks, cluster) = (blocks.clone(), self.cluster.id());
            let check = move |disk: &Disk| {
                // A recovery leaves the copies of a former cluster where they are.
                let info = Some(disk.read_info(copy)?).filter(|info| info.cluster == cluster);
                let (segment, mut buffer) = (info.ok_or(io::ErrorKind::NotFound)?.segment, vec![0; BLOCK_BYTES]);
                let read = disk.open_to_verify(copy).and_then(|opened| {
                    let mut within = blocks.range(..block_count(opened.toc.table.size()));
                    within.try_for_each(|index| read_block(&opened, *index, &mut buffer).map(drop))
                });
                Ok((segment, verdict_of(disk, copy, read)))
            };
            // Without a `.toc`, the copy has already been deleted or quarantined.
            if let Ok((segment, verdict)) = self.env.on_disk(check).await {
                self.act_on(copy, Some(segment), verdict).await;
            }
        }
        self.env.disk.end_check(stack);
    }

    /// Verifies the copies of a stack until one fails, which reports the place of its damage to the stack.
    async fn locate_damage(&self, copies: &[CopyId]) {
        let mut passed = None::<Position>;
        for &copy in copies {
            let Ok(info) = self.env.on_disk(move |disk| disk.read_info(copy)).await else { continue };
            match verify_slowly(self, copy, passed, self.limits.payload(), &Meter::default()).await {
                Verdict::Good => passed = info.position,
                Verdict::Corrupt => return,
                Verdict::Missing | Verdict::Unknown => {}
            }
        }
    }

    /// Quarantines a corrupt or missing copy and reports it to the cluster. Does nothing for other verdicts. If the
    /// segment `of` is `None`, all segments are searched for the copy.
    pub async fn act_on(&self, copy: CopyId, of: Option<SegmentId>, verdict: Verdict) {
        let finding = match verdict {
            Verdict::Good | Verdict::Unknown => return,
            Verdict::Corrupt => Finding::Corrupt,
            Verdict::Missing => Finding::Missing,
        };
        // Catch up, because the reporter may have newer state. Without a leader, the collector reports the copy
        // later.
        let _ = self.cluster.read(self.env.clock.now() + self.limits.idle).await;
        let state = self.cluster.now().state;
        // Match only durable copies: a quarantined copy appears missing to the next reader, which is not a new
        // finding.
        let me = self.cluster.me();
        let mine = move |c: &Copy| c.id == copy && c.node == me && c.state == CopyState::Durable;
        let found_in = move |segment: &Segment| {
            let version = segment.versions.iter().find(|(_, record)| record.copies.iter().any(mine))?;
            Some((segment.id, *version.0))
        };
        let referenced = match of {
            Some(segment) => state.segments.get(&segment).and_then(|segment| found_in(segment)),
            // This scans every segment, so it runs on a blocking thread.
            None => {
                let check = move || state.segments.values().find_map(|segment| found_in(segment));
                let Ok(found) = self.env.blocking(check).await else { return };
                found
            }
        };
        if referenced.is_none() && verdict == Verdict::Missing {
            // The copy was deleted long ago, or never existed here.
            return;
        }
        let catalogue = self.env.catalogue.clone();
        let guard = self.deleting.lock().await;
        let quarantined = self.env.on_disk(move |disk| {
            // The `.toc` itself may be corrupt, in which case only the catalogue describes the copy.
            let held = match referenced {
                Some((segment, version)) => catalogue.find(segment, version)?.into_iter().find(|h| h.copy == copy),
                None => disk.read_info(copy).ok().map(|info| crate::env::catalogue::Held::from(&info)),
            };
            match disk.quarantine(copy) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
            held.map_or(Ok(()), |held| catalogue.remove(&held))
        });
        let quarantined = quarantined.await;
        drop(guard);
        match quarantined {
            Ok(()) => {}
            // The copy has no files to move yet. The collector deletes it once the cluster no longer lists it.
            Err(e) if e.kind() == io::ErrorKind::StorageFull => {}
            Err(e) if is_transient(&e) => {
                tracing::warn!(%copy, error = %e, "failed to quarantine a bad copy; will retry");
                return;
            }
            Err(e) => {
                self.cluster.stop.fault(format!("failed to quarantine a bad copy: {e}"));
                return;
            }
        }
        tracing::error!(%copy, ?finding, "a local copy is corrupt or missing");
        if let Some((segment, version)) = referenced {
            let deadline = self.env.clock.now() + self.limits.idle;
            let _ = self.cluster.propose(Command::Lose { segment, version, copy, finding }, deadline).await;
        }
    }
}
