//! Verifies local copies. A bad copy is quarantined and reported to the cluster.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_store::digest::{BLOCK_BYTES, block_count, block_len};
use cairn_store::disk::{Toc, forget_cached, is_unreadable};
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::meta::{Command, Finding};
use cairn_store::segment::{Copy, CopyState, Segment};

use super::Storage;
use crate::env::{Disk, Pace, PayloadLimits, ReadAt, is_transient};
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
            loop {
                match reading.read(BLOCKS_PER_STEP)? {
                    Read::More(bytes) => meter.tick(bytes),
                    Read::End(good) => return Ok(good),
                }
            }
        });
        Ok(verdict_of(disk, copy, read))
    };
    storage.count_verdict(storage.env.on_disk(check).await.unwrap_or(Verdict::Unknown))
}

/// Like [`verify`], but reads at most `limits.rate_max` bytes per second.
pub async fn verify_slowly(storage: &Storage, copy: CopyId, limits: PayloadLimits, meter: &Meter) -> Verdict {
    let mut pace = Pace::new(limits, storage.env.clock.now());
    let open = move |disk: &Disk| {
        let reading = Reading::open(disk, copy)?;
        // Verify the data on the disk, not in the page cache.
        forget_cached(reading.source.as_ref());
        Ok(reading)
    };
    let opened = storage.env.on_disk(open).await;
    let read = async {
        let mut reading = opened?;
        loop {
            let step;
            (reading, step) = storage
                .env
                .blocking(move || {
                    let step = reading.read(BLOCKS_PER_STEP);
                    (reading, step)
                })
                .await?;
            match step? {
                Read::More(bytes) => {
                    meter.tick(bytes);
                    let now = storage.env.clock.now();
                    // Ignore the minimum rate: a slow disk does not make the copy bad.
                    let _ = pace.moved(bytes, now);
                    storage.env.clock.sleep(pace.early(now)).await;
                }
                Read::End(good) => return Ok(good),
            }
        }
    };
    let read = read.await;
    let verdict = storage.env.on_disk(move |disk| Ok(verdict_of(disk, copy, read))).await;
    storage.count_verdict(verdict.unwrap_or(Verdict::Unknown))
}

/// Converts the result of reading a copy into a verdict.
fn verdict_of(disk: &Disk, copy: CopyId, read: io::Result<bool>) -> Verdict {
    match read {
        Ok(true) => Verdict::Good,
        Ok(false) => Verdict::Corrupt,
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
const BLOCKS_PER_STEP: u64 = 4;

/// A verification in progress.
struct Reading {
    toc: Toc,
    source: Box<dyn ReadAt>,
    next: u64,
    buffer: Vec<u8>,
}

/// The result of one step of a verification.
enum Read {
    /// This number of bytes matched, and more may follow.
    More(u64),
    /// The verification has ended: `true` if the whole copy matched.
    End(bool),
}

impl Reading {
    fn open(disk: &Disk, copy: CopyId) -> io::Result<Self> {
        let toc = disk.read_toc(copy)?;
        let source = disk.open_copy(copy)?;
        let length = BLOCK_BYTES.min(usize::try_from(toc.table.size()).unwrap_or(BLOCK_BYTES));
        Ok(Self { toc, source, next: 0, buffer: vec![0; length] })
    }

    fn read(&mut self, blocks: u64) -> io::Result<Read> {
        let size = self.toc.table.size();
        if self.source.size() != size {
            return Ok(Read::End(false));
        }
        let end = self.next.saturating_add(blocks).min(block_count(size));
        if self.next == end {
            return Ok(Read::End(true));
        }
        let mut bytes = 0;
        for index in self.next..end {
            let block = self.buffer.get_mut(..block_len(size, index)).unwrap_or_default();
            self.source.read_exact_at(block, index * BLOCK_BYTES as u64)?;
            if self.toc.table.verify(index, block).is_err() {
                return Ok(Read::End(false));
            }
            bytes += block.len() as u64;
        }
        self.next = end;
        Ok(Read::More(bytes))
    }
}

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
                None => disk.read_toc(copy).ok().map(|toc| crate::env::catalogue::Held::from(&toc)),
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
