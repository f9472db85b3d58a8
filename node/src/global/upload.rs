//! Uploads a local copy to global storage: first its unmodified bytes, then its block table.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client_protocol::backoff::Backoff;
use cairn_store::archive::ObjectReceipt;
use cairn_store::archive::key::{Part, Stem};
use cairn_store::crash_point;
use cairn_store::digest::{BLOCK_BYTES, BlockTable};
use cairn_store::disk::{OpenCopy, Toc};
use cairn_store::id::CopyId;
use futures::future::BoxFuture;

use super::{GlobalError, GlobalStorage, call, is_there, unless_stalled};
use crate::env::{ObjectError, Objects, PART_BYTES, Pace, PayloadLimits, ReadAt};
use crate::storage::verify::verify;
use crate::support::jobs::Meter;

/// The data source of an upload.
#[derive(Clone)]
enum UploadSource {
    /// A local copy. Each block is verified as it is read, so that local corruption is not uploaded.
    Copy(Arc<dyn ReadAt>, Arc<BlockTable>),
    /// Bytes in memory.
    Bytes(Bytes),
}

impl UploadSource {
    fn size(&self) -> u64 {
        match self {
            Self::Copy(file, _) => file.size(),
            Self::Bytes(bytes) => bytes.len() as u64,
        }
    }

    /// Reads `length` bytes at `offset`, which must be a block boundary. Does blocking IO.
    fn part(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let (file, table) = match self {
            Self::Bytes(bytes) => {
                let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
                return Ok(bytes.slice(start..start.saturating_add(length).min(bytes.len())));
            }
            Self::Copy(file, table) => (file, table),
        };
        let mut buffer = vec![0; length];
        file.read_exact_at(&mut buffer, offset)?;
        for (index, block) in (offset / BLOCK_BYTES as u64..).zip(buffer.chunks(BLOCK_BYTES)) {
            table.verify(index, block).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        }
        Ok(buffer.into())
    }
}

/// Number of tries of an upload. One hung request does not mean that the store has failed.
const TRIES: u32 = 2;
/// Number of checks that the store is still present after an upload. A brief outage must not waste the upload.
const PRESENCE_CHECKS: u32 = 3;
/// Delay between those checks.
const PRESENCE_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(5));

/// Uploads a copy and returns the receipt for the object. A repeated call resumes an interrupted upload.
///
/// # Errors
/// See [`GlobalError`]. The sweep removes any partial object.
pub fn deposit<'a>(
    global: &'a GlobalStorage,
    copy: CopyId,
    limits: PayloadLimits,
    meter: &'a Arc<Meter>,
) -> BoxFuture<'a, Result<ObjectReceipt, GlobalError>> {
    Box::pin(async move {
        for _ in 1..TRIES {
            match deposit_once(global, copy, limits, meter).await {
                Err(GlobalError::Silent | GlobalError::Store(ObjectError::Failed(_) | ObjectError::Discarded(_))) => {
                }
                done => return done,
            }
        }
        deposit_once(global, copy, limits, meter).await
    })
}

async fn deposit_once(
    global: &GlobalStorage,
    copy: CopyId,
    limits: PayloadLimits,
    meter: &Arc<Meter>,
) -> Result<ObjectReceipt, GlobalError> {
    let (objects, tier) = global.reached()?;
    let attempt = global.attempt(copy, tier);
    if let Some(receipt) = attempt.receipt {
        return Ok(receipt);
    }
    let (toc, supply) = open(global, copy).await.inspect_err(|_| global.storage.suspect(copy))?;
    meter.expect(meter.done().saturating_add(supply.size()));
    let cluster = global.cluster.id();
    let Toc { segment, version, digest, .. } = toc;
    let stem = Stem { cluster, segment, version, digest, object: attempt.object };
    let mut until = global.cluster.commit_window();
    let bytes = Uploader { global, objects: &*objects, limits, meter };
    // The receipt's validity must start before the object becomes visible (R1).
    let appears = || until = global.appears(copy, attempt.until.unwrap_or_else(|| global.cluster.commit_window()));
    let put = bytes.put(&stem.key(Part::Bytes).to_string(), supply, appears).await;
    if let Err(GlobalError::Copy(_)) = put {
        let verdict = verify(&global.storage, copy, Arc::default()).await;
        global.storage.act_on(copy, Some(segment), verdict).await;
    }
    put?;
    crash_point!("deposit.bytes");
    let table = UploadSource::Bytes(Bytes::copy_from_slice(toc.table.as_bytes()));
    bytes.put(&stem.key(Part::Table).to_string(), table, || {}).await?;
    if !objects.compares() {
        same(global, &*objects, &stem.key(Part::Table).to_string(), toc.table.as_bytes()).await?;
        compare(global, &*objects, &stem, &toc.table, meter).await?;
    }
    // The store may have been replaced or unmounted meanwhile.
    let mut checks = 1;
    let mut backoff = PRESENCE_BACKOFF;
    while !is_there(global, &*objects, tier).await {
        if checks == PRESENCE_CHECKS {
            return Err(GlobalError::Changed);
        }
        checks += 1;
        meter.while_ticking(&global.env, global.env.clock.sleep(backoff.next_delay())).await;
    }
    let receipt = ObjectReceipt { object: stem.object, tier, until };
    global.arrived(copy, receipt);
    Ok(receipt)
}

async fn open(global: &GlobalStorage, copy: CopyId) -> Result<(Toc, UploadSource), GlobalError> {
    let opened = global.env.on_disk(move |disk| disk.open_copy(copy)).await;
    let OpenCopy { toc, content, .. } = opened.map_err(|e| GlobalError::Copy(e.to_string()))?;
    let supply = UploadSource::Copy(content, Arc::new(toc.table.clone()));
    if supply.size() == toc.table.size() {
        Ok((toc, supply))
    } else {
        Err(GlobalError::Copy("it has the wrong size".into()))
    }
}

/// Uploads objects under common limits.
struct Uploader<'a> {
    global: &'a GlobalStorage,
    objects: &'a dyn Objects,
    limits: PayloadLimits,
    meter: &'a Arc<Meter>,
}

impl Uploader<'_> {
    /// Uploads one object. Calls `last` just before the object becomes visible.
    async fn put(&self, key: &str, supply: UploadSource, last: impl FnOnce()) -> Result<(), GlobalError> {
        let Self { global, objects, limits, meter } = *self;
        let (env, size) = (&global.env, supply.size());
        let mut upload = self.within(0, call(&global.env, objects.upload(key, size))).await?;
        meter.add(upload.offset());
        let mut pace = Pace::new(limits, env.clock.now());
        // A part waits for an earlier one, so even a short last part needs the time-out of a full one.
        let longest = usize::try_from(size).unwrap_or(usize::MAX).min(upload.part_bytes());
        while upload.offset() < size {
            let offset = upload.offset();
            let length = usize::try_from(size - offset).unwrap_or(usize::MAX).min(upload.part_bytes());
            let supply = supply.clone();
            let part = env.blocking(move || supply.part(offset, length)).await.and_then(|part| part);
            let part = part.map_err(|e| GlobalError::Copy(e.to_string()))?;
            let sent = async { upload.part(part).await.map_err(GlobalError::Store) };
            self.within(longest, sent).await?;
            let sent = u64::try_from(length).unwrap_or(u64::MAX);
            meter.add(sent);
            global.metrics.archived.inc_by(sent);
            // Ignore the minimum rate here: each part has its own time-out.
            let _ = pace.moved(sent, env.clock.now());
            let early = pace.early(env.clock.now());
            if !early.is_zero() {
                meter.while_ticking(env, env.clock.sleep(early)).await;
            }
        }
        last();
        let rest = usize::try_from(size).unwrap_or(usize::MAX).min(4 * PART_BYTES);
        self.within(rest, async { upload.finish().await.map_err(GlobalError::Store) }).await
    }

    /// Awaits `step` with a time-out that allows for `bytes` at the minimum rate, since a directory shows no progress.
    async fn within<T>(
        &self,
        bytes: usize,
        step: impl Future<Output = Result<T, GlobalError>>,
    ) -> Result<T, GlobalError> {
        let PayloadLimits { idle, rate_min, .. } = self.limits;
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let most = idle.saturating_add(Duration::from_secs(bytes / rate_min.max(1)));
        let done = unless_stalled(&self.global.env, most, self.meter.while_ticking(&self.global.env, step)).await;
        done.ok_or(GlobalError::Silent)?
    }
}

/// Reads a small object back and compares it with `bytes`. For stores that do not verify uploads.
pub(crate) async fn same(
    global: &GlobalStorage,
    objects: &dyn Objects,
    key: &str,
    bytes: &[u8],
) -> Result<(), GlobalError> {
    let size = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    let read = call(&global.env, objects.read(key, 0..size)).await?;
    if read == bytes { Ok(()) } else { Err(GlobalError::Differs) }
}

/// Reads an object back and verifies it against its block table. For stores that do not verify uploads.
async fn compare(
    global: &GlobalStorage,
    objects: &dyn Objects,
    stem: &Stem,
    table: &BlockTable,
    meter: &Arc<Meter>,
) -> Result<(), GlobalError> {
    let (key, part) = (stem.key(Part::Bytes).to_string(), PART_BYTES as u64);
    let mut offset = 0;
    while offset < table.size() {
        let read = call(&global.env, objects.read(&key, offset..offset.saturating_add(part).min(table.size())));
        let read = meter.while_ticking(&global.env, read).await?;
        let expected = table.clone();
        let (length, first) = (read.len() as u64, offset / BLOCK_BYTES as u64);
        let same = global.env.blocking(move || {
            (first..).zip(read.chunks(BLOCK_BYTES)).all(|(nth, block)| expected.verify(nth, block).is_ok())
        });
        if !same.await.unwrap_or(false) {
            return Err(GlobalError::Differs);
        }
        meter.tick(1);
        offset += length;
    }
    Ok(())
}
