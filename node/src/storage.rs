//! This node's local storage: checks for free space, creates and publishes copies, and classifies disk errors.
//!
//! - `capacity`: measures the space that the copies take;
//! - [`journal`]: makes many small copies durable with one fsync;
//! - [`patches`]: stores a version as a patch of an earlier copy; `rewrite`: writes a patched copy out whole;
//!   `compaction`: gives a stack a new base;
//! - [`verify`]: verifies a copy that is suspect or about to be relied on; [`reading`]: reads its blocks;
//! - [`tars`]: derives the tar stream of an image, for a load;
//! - `linked_copy`: makes a copy for a rollback from an existing one;
//! - [`foreign`]: the copies of former clusters that are waiting for adoption;
//! - [`in_use`]: the versions that operations are working on.

mod capacity;
mod compaction;
pub mod foreign;
pub mod in_use;
pub mod journal;
mod linked_copy;
pub mod patches;
pub mod reading;
mod rewrite;
pub mod tars;
pub mod verify;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::wire::{Refusal, RefusalCode};
use cairn_store::crash_point;
use cairn_store::disk::{Allocation, Toc};
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::segment::{Receipt, Standing, Version};
use cairn_store::time::LogTime;

use crate::cluster::Cluster;
use crate::env::catalogue::Held;
use crate::env::{Disk, Env, SegmentWriter, is_transient};
use crate::raft::rpc::Renewal;
use crate::storage::in_use::{Hold, Versions};
use crate::support::limits::Limits;
use crate::support::metrics::Metrics;
use crate::support::space::Space;
use crate::support::turns::Turns;
use foreign::ForeignCopies;
use verify::Verifications;

/// A receipt is renewed when it has less log time left than this. Otherwise the holder would treat the copy as
/// orphaned during a save or load that takes hours.
pub const RENEW_BEFORE: Duration = Duration::from_mins(20);

/// This node's local storage.
pub struct Storage {
    env: Env,
    limits: Limits,
    metrics: Metrics,
    cluster: Arc<Cluster>,
    /// The latest measurement of free disk space.
    pub space: Arc<Space>,
    /// Local copies that belong to former clusters.
    pub foreign_copies: ForeignCopies,
    /// Held from the decision to delete a copy until the deletion is complete.
    pub deleting: tokio::sync::Mutex<()>,
    /// Bytes of the copies that are being written.
    arriving: Arc<AtomicU64>,
    /// The bytes that the referenced copies took at the last measurement. `None` if all were plain.
    measured: std::sync::Mutex<Option<u64>>,
    /// Held from the check for free space until the space is reserved.
    creating: tokio::sync::Mutex<()>,
    /// Versions whose copies loads are protecting from the collector.
    kept: Versions,
    /// Copies that are being verified.
    verifications: Verifications,
    journal: journal::Journal,
    /// The segments of which a patch is being written.
    patching: Turns<SegmentId>,
    /// The tar streams that were derived from images.
    pub tars: tars::Tars,
}

impl Storage {
    /// Creates the handle. `foreign` lists the local copies that belong to other clusters.
    pub fn new(env: Env, limits: Limits, metrics: Metrics, cluster: Arc<Cluster>, foreign: Vec<CopyId>) -> Self {
        Self {
            space: cluster.space.clone(),
            env,
            limits,
            metrics,
            cluster,
            foreign_copies: ForeignCopies::new(foreign),
            deleting: tokio::sync::Mutex::default(),
            arriving: Arc::default(),
            measured: std::sync::Mutex::default(),
            creating: tokio::sync::Mutex::default(),
            kept: Versions::default(),
            verifications: Verifications::default(),
            journal: journal::Journal::default(),
            patching: Turns::default(),
            tars: tars::Tars::default(),
        }
    }

    /// Protects all current and future local copies of a version from the collector until the guard is dropped.
    pub async fn keep(&self, segment: SegmentId, version: Version) -> Hold {
        // Wait for any deletion in progress to finish.
        let _guard = self.deleting.lock().await;
        self.kept.hold(segment, version)
    }

    /// Works like [`Storage::keep`], before anything can delete a copy.
    pub fn keep_from_start(&self, segment: SegmentId, version: Version) -> Hold {
        self.kept.hold(segment, version)
    }

    /// Returns whether a load is protecting the local copies of a version.
    pub fn is_kept(&self, segment: SegmentId, version: Version) -> bool {
        self.kept.is_held(segment, version)
    }

    /// Creates a copy of `size` bytes. Fails with `StorageFull` if there is not enough space.
    pub async fn create(&self, copy: CopyId, size: u64, allocation: Allocation) -> io::Result<(SegmentWriter, Room)> {
        let new = allocation.bytes(size);
        self.create_with(size, new, move |disk| disk.create_copy(copy, size, allocation)).await
    }

    /// Runs `create` if there is room for a file of `size` bytes that takes `new` bytes on the disk.
    pub async fn create_with<T: Send + 'static>(
        &self,
        size: u64,
        new: u64,
        create: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<(T, Room)> {
        let _guard = self.creating.lock().await;
        let room = self.reserve(size, new).await?;
        Ok((self.env.on_disk(create).await?, room))
    }

    /// Reserves `size` bytes of capacity, if the disk has room for `new` bytes. Holes need no room on the disk, but count
    /// towards the capacity.
    async fn reserve(&self, size: u64, new: u64) -> io::Result<Room> {
        self.check_room(new, self.free_for_copies().await)?;
        self.has_capacity(size).await.then(|| self.reserve_capacity(size)).flatten().ok_or_else(no_space)
    }

    /// Checks that `new` bytes leave the disk's reserve free (R17). `free` is the result of [`free_for_copies`].
    pub fn check_room(&self, new: u64, free: Option<u64>) -> io::Result<()> {
        Lack::check(new, self.space.reserve(), free)
    }

    /// Measures the bytes that may be written beyond the reserve.
    pub async fn room(&self) -> u64 {
        self.free_for_copies().await.unwrap_or(0).saturating_sub(self.space.reserve())
    }

    fn reserve_capacity(&self, bytes: u64) -> Option<Room> {
        let before = self.arriving.fetch_add(bytes, Ordering::Relaxed);
        self.fits(before.saturating_add(bytes)).then_some(Room { bytes, arriving: self.arriving.clone() })
    }

    /// Measures [`free_for_copies`].
    pub async fn free_for_copies(&self) -> Option<u64> {
        self.env.on_disk(|disk| Ok(free_for_copies(disk))).await.ok().flatten()
    }

    /// Publishes a new copy and returns its receipt. After a transient error or on a full disk, deletes the copy.
    pub async fn publish(&self, toc: Toc) -> io::Result<Receipt> {
        self.publish_with(toc, Disk::publish).await
    }

    async fn publish_with(&self, toc: Toc, publish: impl Publish) -> io::Result<Receipt> {
        let copy = toc.copy;
        let published = self.write_toc_with(toc, publish).await;
        if published.as_ref().is_err_and(|e| is_transient(e) || e.kind() == io::ErrorKind::StorageFull) {
            // The `.toc` may exist without a catalogue entry, and the collector would never find it.
            let _ = self.env.on_disk(move |disk| disk.unlink(copy)).await;
        }
        published
    }

    /// Writes the block table of a new or existing copy and returns a receipt. Keeps the bytes on failure.
    pub async fn write_toc(&self, toc: Toc) -> io::Result<Receipt> {
        self.write_toc_with(toc, Disk::publish).await
    }

    async fn write_toc_with(&self, toc: Toc, publish: impl Publish) -> io::Result<Receipt> {
        let catalogue = self.env.catalogue.clone();
        let listed = move |disk: &Disk| {
            let receipt = Receipt { copy: toc.copy, node: toc.node, until: toc.until };
            publish(disk, &toc)?;
            catalogue.insert(Held::from(&toc))?;
            crash_point!("copy.listed");
            Ok(receipt)
        };
        self.env.on_disk(listed).await
    }

    /// Renews the receipt of a copy that may still become referenced (R1). `time` is the requester's log time, which
    /// may be ahead of this node's.
    pub async fn renew(&self, copy: CopyId, time: LogTime) -> Renewal {
        // The collector must not delete the copy during the renewal.
        let _guard = self.deleting.lock().await;
        let toc = match self.env.on_disk(move |disk| disk.read_toc(copy)).await {
            Ok(toc) => toc,
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
                return Renewal::Gone;
            }
            Err(_) => return Renewal::NotNow,
        };
        let state = self.cluster.now().state;
        // A copy that still exists and was never referenced is as good as a new one, even if its receipt has expired.
        if state.standing(toc.segment, toc.version, copy) != Standing::Open {
            return Renewal::Gone;
        }
        let until = toc.until.max(self.cluster.commit_window()).max(time.after(COMMIT_WINDOW));
        match self.write_toc(Toc { until, ..toc }).await {
            Ok(receipt) => Renewal::Renewed(receipt),
            // The data file has been deleted.
            Err(e) if e.kind() == io::ErrorKind::NotFound => Renewal::Gone,
            Err(e) => {
                self.refuse_io(&e);
                Renewal::NotNow
            }
        }
    }

    /// Deletes a copy that was not published.
    pub async fn discard(&self, copy: CopyId) {
        // If this fails, the next start removes the partial file.
        let _ = self.env.on_disk(move |disk| disk.discard(copy)).await;
    }

    /// Converts a disk error into a refusal for another node. A full disk or a lack of file descriptors only refuses
    /// the request. Any other failed write is a local fault and stops this node.
    pub fn refuse_io(&self, error: &io::Error) -> Refusal {
        match error.kind() {
            io::ErrorKind::StorageFull => refusal(RefusalCode::Full, "no space is left on the node"),
            io::ErrorKind::AlreadyExists => refusal(RefusalCode::Other, "the copy id has already been used"),
            _ if is_transient(error) && self.cluster.stop.is_set() => {
                refusal(RefusalCode::Busy, "the node is stopping")
            }
            _ if is_transient(error) => {
                refusal(RefusalCode::Busy, format!("the node is out of file descriptors or memory: {error}"))
            }
            // A stopping node closes its storage before all of its tasks have ended.
            _ if self.cluster.stop.is_set() && self.cluster.stop.why().is_none() => {
                tracing::warn!(%error, "local storage failed during shutdown");
                refusal(RefusalCode::Busy, "the node is stopping")
            }
            _ => {
                self.cluster.stop.fault(format!("a write to local storage failed: {error}"));
                refusal(RefusalCode::Other, "local storage failed")
            }
        }
    }

    /// Like [`Storage::refuse_io`], but returns an error for a client. `advice` is the hint for a full disk.
    pub fn storage_failed(&self, error: &io::Error, advice: &str) -> Error {
        let Refusal { code, message } = self.refuse_io(error);
        match code {
            RefusalCode::Full => Error::new(Code::Unavailable, "this node's storage has no space left").hint(advice),
            RefusalCode::Busy if self.cluster.stop.is_set() => Error::unavailable(message),
            RefusalCode::Busy => {
                Error::unavailable(message).hint("try again later, or raise the limit of open files")
            }
            _ => Error::new(Code::Internal, format!("this node's local storage failed: {error}"))
                .hint("check the node's log; the node stops now and recovers when it is restarted"),
        }
    }

    /// Refuses new names and nodes while the data directory holds a lost cluster's metadata and no restore has begun.
    /// A restore needs a cluster without names, and agents may be faster than the operator.
    ///
    /// # Errors
    /// Returns `Unavailable` until the restore has begun.
    pub async fn check_restored(&self) -> Result<(), Error> {
        if self.cluster.now().state.origin.is_some() {
            return Ok(());
        }
        let awaits = self.env.on_disk(Disk::has_former).await.unwrap_or(false);
        if !awaits {
            return Ok(());
        }
        let message = "this cluster accepts no new names or nodes until the metadata of the lost cluster is restored";
        Err(Error::unavailable(message).hint("run `cairn meta restore`; if there is nothing to restore, move former/ out of this node's data directory"))
    }
}

/// A step that durably writes the `.toc` of a copy.
trait Publish: FnOnce(&Disk, &Toc) -> io::Result<()> + Send + 'static {}

impl<F: FnOnce(&Disk, &Toc) -> io::Result<()> + Send + 'static> Publish for F {}

/// Measures the [`usable`] bytes. `None` if the disk does not report its space. This call blocks.
pub fn free_for_copies(disk: &Disk) -> Option<u64> {
    disk.space().ok().map(usable)
}

/// Returns the bytes available for copies: zero if the remaining inodes are reserved for the log.
pub fn usable(space: cairn_store::disk::Space) -> u64 {
    if space.low_on_inodes { 0 } else { space.free }
}

fn no_space() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "no space is left on this node")
}

/// The figures of a write that would not leave the reserve free, in bytes.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no space is left on this node")]
pub struct Lack {
    /// The size of the write.
    pub needed: u64,
    /// The reserve.
    pub reserve: u64,
    /// The free space.
    pub free: u64,
}

impl Lack {
    /// Checks that `needed` bytes leave `reserve` bytes free. `free` is the result of [`free_for_copies`].
    pub fn check(needed: u64, reserve: u64, free: Option<u64>) -> io::Result<()> {
        match free {
            Some(free) if free >= needed.saturating_add(reserve) => Ok(()),
            Some(free) => Err(io::Error::new(io::ErrorKind::StorageFull, Self { needed, reserve, free })),
            None => Err(no_space()),
        }
    }
}

/// Space reserved for a copy that is being written. Released when dropped.
#[derive(Debug)]
pub struct Room {
    bytes: u64,
    arriving: Arc<AtomicU64>,
}

impl Drop for Room {
    fn drop(&mut self) {
        self.arriving.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Returns a refusal for another node.
pub(crate) fn refusal(code: RefusalCode, message: impl Into<String>) -> Refusal {
    Refusal { code, message: message.into() }
}
