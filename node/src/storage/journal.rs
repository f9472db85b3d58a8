//! Group commit of small copies. One writer appends the copies that have arrived to the journal, syncs it once, and
//! only then writes or defers their files and issues their receipts (R10). `background::local::journal` retires the parts that it
//! closes.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use cairn_store::disk::{JournalPart, Place, SmallCopy};
use cairn_store::id::CopyId;
use cairn_store::segment::Receipt;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::{Storage, free_for_copies};
use crate::env::catalogue::Held;
use crate::env::{Catalogue, Disk, is_transient};

/// Maximum number of copies in the queue, and in one batch.
const BATCH_MAX: usize = 256;
/// Size from which a part is closed, in bytes.
const PART_BYTES: u64 = 32 << 20;
/// Number of copies from which a part is closed.
const PART_COPIES: usize = 2048;
/// Age at which a part is closed.
const PART_AGE: Duration = Duration::from_secs(3);

/// Interval at which a waiting writer checks whether the disk is full.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Free space below which no files are deferred, as a multiple of the reserve. They need room later.
const DEFER_RESERVE_FACTOR: u64 = 4;

/// A copy, and the channel for its receipt.
type Request = (SmallCopy<Bytes>, oneshot::Sender<io::Result<Receipt>>);

/// The queue of the writer.
pub(super) struct Journal {
    sender: mpsc::Sender<Request>,
    /// Locked by the writer until it ends.
    queue: Mutex<mpsc::Receiver<Request>>,
}

impl Default for Journal {
    fn default() -> Self {
        let (sender, queue) = mpsc::channel(BATCH_MAX);
        Self { sender, queue: Mutex::new(queue) }
    }
}

/// A part to which nothing more is appended.
#[derive(Clone)]
pub struct ClosedPart {
    /// The part's file.
    pub path: PathBuf,
    /// The copies in it.
    pub copies: Vec<Held>,
}

struct OpenPart {
    file: JournalPart,
    copies: Vec<Held>,
    bytes: u64,
    /// The time at which it is closed. A failed append makes that immediate.
    close_at: Duration,
}

impl Storage {
    /// Stores a small copy durably and returns its receipt. Fails with `StorageFull` if there is not enough space.
    pub async fn store_small(&self, copy: SmallCopy<Bytes>) -> io::Result<Receipt> {
        let _room = self.reserve_capacity(copy.toc.table.size()).ok_or_else(super::no_space)?;
        let (reply, receipt) = oneshot::channel();
        let stopped = || io::Error::new(ErrorKind::ResourceBusy, "the node is stopping");
        self.journal.sender.send((copy, reply)).await.map_err(|_| stopped())?;
        receipt.await.map_err(|_| stopped())?
    }

    /// Runs the writer until the node stops. It waits while `closed` is full, which bounds the size of the journal.
    pub async fn write_journal(&self, closed: mpsc::Sender<ClosedPart>) {
        let (mut queue, mut open) = (self.journal.queue.lock().await, None::<OpenPart>);
        let mut was_busy = false;
        let mut stopping = std::pin::pin!(self.cluster.stop.wait());
        while !queue.is_closed() {
            let (mut batch, now) = (Vec::new(), self.env.clock.now());
            let left = open.as_ref().map(|part| part.close_at.saturating_sub(now));
            tokio::select! {
                biased;
                _ = &mut stopping => queue.close(),
                _ = queue.recv_many(&mut batch, BATCH_MAX) => {
                    let is_busy = was_busy || open.as_ref().map_or(0, |part| part.copies.len()) >= self.limits.busy_copies;
                    open = self.commit(open, batch, is_busy).await;
                }
                () = self.env.clock.sleep(left.unwrap_or_default()), if left.is_some() => {}
            }
            let (now, is_last) = (self.env.clock.now(), queue.is_closed());
            let is_due = |part: &mut OpenPart| {
                is_last || part.close_at <= now || part.bytes >= PART_BYTES || part.copies.len() >= PART_COPIES
            };
            if let Some(OpenPart { file, copies, .. }) = open.take_if(is_due) {
                was_busy = copies.len() >= self.limits.busy_copies;
                let mut sent = std::pin::pin!(closed.send(ClosedPart { path: file.close(), copies }));
                // The channel closes only after a fault, which also ends this loop.
                while self.env.timeout(SPACE_CHECK_INTERVAL, sent.as_mut()).await.is_none() {
                    // The part before this one may be waiting for space, for any length of time.
                    while let Some((_, reply)) = self.space.is_low().then(|| queue.try_recv().ok()).flatten() {
                        let _ = reply.send(Err(super::no_space()));
                    }
                }
            }
        }
        // Refuse the copies that are still queued.
        while queue.try_recv().is_ok() {}
    }

    /// Writes one batch, and returns the part that is open afterwards.
    async fn commit(&self, open: Option<OpenPart>, batch: Vec<Request>, is_busy: bool) -> Option<OpenPart> {
        let (disk, catalogue, stop) = (self.env.disk.clone(), self.env.catalogue.clone(), self.cluster.stop.clone());
        let (reserve, next) = (self.space.reserve(), (self.env.copy_id(), self.env.clock.now() + PART_AGE));
        let write = move || {
            let free = free_for_copies(&disk);
            let defers = is_busy && free >= Some(reserve.saturating_mul(DEFER_RESERVE_FACTOR));
            let mut writer = JournalWriter { disk: &disk, catalogue: catalogue.as_ref(), open, defers };
            let batch = writer.admit(batch, free.and_then(|free| free.checked_sub(reserve)));
            if let Err(error) = writer.commit(batch, next) {
                stop.fault(format!("a write to local storage failed: {error}"));
            }
            writer.open
        };
        self.env.blocking(write).await.ok().flatten()
    }
}

/// The blocking side of the writer.
struct JournalWriter<'a> {
    disk: &'a Disk,
    catalogue: &'a dyn Catalogue,
    open: Option<OpenPart>,
    defers: bool,
}

impl JournalWriter<'_> {
    /// Replies to every request of a batch. `next` is the name and the end of a new part, should it need one.
    ///
    /// # Errors
    /// A local fault. The requesters may be gone, so the caller must stop the node.
    fn commit(&mut self, batch: Vec<Request>, next: (CopyId, Duration)) -> io::Result<()> {
        let copies: Vec<_> = batch.iter().map(|(copy, _)| copy).collect();
        let appended = if copies.is_empty() { Ok(Vec::new()) } else { self.append(&copies, next) };
        let mut fault = Ok(());
        for (index, (copy, reply)) in batch.into_iter().enumerate() {
            let stored =
                appended.as_ref().map_err(duplicate).and_then(|places| self.publish(&copy, places.get(index)));
            if let Err(error) = &stored
                && !is_transient(error)
                && !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::AlreadyExists)
            {
                fault = Err(duplicate(error));
            }
            let _ = reply.send(stored);
        }
        fault
    }

    /// Returns the requests that fit into `spare` bytes and have a new id, and refuses the others.
    fn admit(&self, batch: Vec<Request>, mut spare: Option<u64>) -> Vec<Request> {
        let admit = |(copy, reply): Request| {
            // The copy takes space in the journal and in its file.
            let left = spare.and_then(|spare| spare.checked_sub(2 * copy.toc.table.size()));
            match left.ok_or_else(super::no_space).and_then(|_| self.disk.check_unused(copy.toc.copy)) {
                Ok(()) => spare = left,
                Err(error) => {
                    let _ = reply.send(Err(error));
                    return None;
                }
            }
            Some((copy, reply))
        };
        batch.into_iter().filter_map(admit).collect()
    }

    fn append(
        &mut self,
        copies: &[&SmallCopy<Bytes>],
        (name, close_at): (CopyId, Duration),
    ) -> io::Result<Vec<Place>> {
        let part = match &mut self.open {
            Some(part) => part,
            none => {
                none.insert(OpenPart { file: self.disk.begin_part(name)?, copies: Vec::new(), bytes: 0, close_at })
            }
        };
        part.copies.extend(copies.iter().map(|copy| Held::from(&copy.toc)));
        part.bytes += copies.iter().map(|copy| copy.toc.table.size()).sum::<u64>();
        part.file.append(copies).inspect_err(|_| part.close_at = Duration::ZERO)
    }

    /// Makes a copy available that is durable in the journal.
    fn publish(&self, copy: &SmallCopy<Bytes>, place: Option<&Place>) -> io::Result<Receipt> {
        let toc = &copy.toc;
        match place.filter(|_| self.defers) {
            Some(place) => self.disk.defer(copy, place.clone()),
            None => self.disk.write_unsynced(copy)?,
        }
        // The collector would never find a copy that is not listed.
        self.catalogue.insert(Held::from(toc)).inspect_err(|_| drop(self.disk.unlink(toc.copy)))?;
        Ok(Receipt { copy: toc.copy, node: toc.node, until: toc.until })
    }
}

fn duplicate(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
