//! This node's local storage: checks for free space, creates and publishes copies, and classifies disk errors.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_client::api::{Code, Error};
use cairn_client::wire::{Refusal, RefusalCode};
use cairn_store::crash_point;
use cairn_store::disk::{Space, Toc};
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::segment::{Receipt, Standing, Version};
use cairn_store::time::LogTime;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::catalogue::Held;
use crate::core::Core;
use crate::data::refusal;
use crate::env::{Disk, SegmentWriter};
use crate::versions::{Hold, Versions};

/// Operations in progress on this node's local storage.
#[derive(Debug, Default)]
pub struct Storage {
    /// Bytes of the copies that are being written.
    arriving: Arc<AtomicU64>,
    /// Held from the check for free space until the space is reserved.
    creating: tokio::sync::Mutex<()>,
    /// Held from the decision to delete a copy until the deletion is complete.
    pub deleting: tokio::sync::Mutex<()>,
    /// Versions whose copies loads are protecting from the collector.
    kept: Versions,
}

impl Storage {
    /// Protects all current and future local copies of a version from the collector until the guard is dropped.
    pub async fn keep(&self, segment: SegmentId, version: Version) -> Hold {
        // Wait for any deletion in progress to finish.
        let _guard = self.deleting.lock().await;
        self.kept.hold(segment, version)
    }

    /// Returns whether a load is protecting the local copies of a version.
    pub fn is_kept(&self, segment: SegmentId, version: Version) -> bool {
        self.kept.is_held(segment, version)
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

/// Returns whether an error is a temporary lack of resources, such as file descriptors or memory. Such an error says
/// nothing about the disk or about other nodes.
pub fn is_transient(error: &io::Error) -> bool {
    let no_descriptor = [Errno::MFILE, Errno::NFILE].map(|errno| Some(errno.raw_os_error()));
    matches!(error.kind(), io::ErrorKind::ResourceBusy | io::ErrorKind::OutOfMemory)
        || no_descriptor.contains(&error.raw_os_error())
}

/// A receipt is renewed when it has less log time left than this. Otherwise the holder would treat the copy as
/// orphaned during a save or load that takes hours.
pub const RENEW_BEFORE: Duration = Duration::from_secs(1200);

/// A holder's reply to a request to renew a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Renewal {
    /// The new receipt.
    Renewed(Receipt),
    /// The copy does not exist, or has already been referenced.
    Gone,
    /// The renewal failed for now. The old receipt remains valid.
    NotNow,
}

impl Core {
    /// Creates a copy of `size` bytes. Fails with `StorageFull` if there is not enough space.
    pub async fn create(&self, copy: CopyId, size: u64) -> io::Result<(SegmentWriter, Room)> {
        let _guard = self.storage.creating.lock().await;
        if !self.has_room(size, size).await {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space is left on this node"));
        }
        let arriving = self.storage.arriving.clone();
        arriving.fetch_add(size, Ordering::Relaxed);
        let room = Room { bytes: size, arriving };
        let writer = self.env.on_disk(move |disk| disk.create_copy(copy, size)).await?;
        Ok((writer, room))
    }

    /// Returns whether a copy of `size` bytes fits into this node's capacity and leaves the disk's reserve free
    /// (R17). `new` is the number of its bytes that are not on the disk yet.
    pub async fn has_room(&self, size: u64, new: u64) -> bool {
        let used = self.view.borrow().state.usage_of(self.me()).bytes;
        let used = used.saturating_add(self.storage.arriving.load(Ordering::Relaxed));
        let fits = used.saturating_add(size) <= self.profile.capacity;
        fits && self.free_for_copies().await.is_some_and(|free| free >= new.saturating_add(self.reserve()))
    }

    /// Returns the disk's space. `None` if it cannot be determined.
    pub async fn space_left(&self) -> Option<Space> {
        self.env.on_disk(Disk::space).await.ok()
    }

    /// Returns the bytes available for copies: zero if the remaining inodes are reserved for the log.
    pub async fn free_for_copies(&self) -> Option<u64> {
        self.space_left().await.map(|space| if space.low_on_inodes { 0 } else { space.free })
    }

    /// Returns the log time until which a copy that becomes durable now may become referenced (R1), based on this
    /// node's applied log time.
    pub fn commit_window(&self) -> LogTime {
        self.view.borrow().state.time.after(COMMIT_WINDOW)
    }

    /// Publishes a new copy and returns its receipt. After a transient error or on a full disk, deletes the copy.
    pub async fn publish(&self, toc: Toc) -> io::Result<Receipt> {
        let copy = toc.copy;
        let published = self.write_toc(toc).await;
        if published.as_ref().is_err_and(|e| is_transient(e) || e.kind() == io::ErrorKind::StorageFull) {
            // The `.toc` may exist without a catalogue entry, and the collector would never find it.
            let _ = self.env.on_disk(move |disk| disk.unlink(copy)).await;
        }
        published
    }

    /// Writes the block table of a new or existing copy and returns a receipt. Keeps the bytes on failure.
    pub async fn write_toc(&self, toc: Toc) -> io::Result<Receipt> {
        let catalogue = self.env.catalogue.clone();
        let listed = move |disk: &Disk| {
            let receipt = Receipt { copy: toc.copy, node: toc.node, until: toc.until };
            disk.publish(&toc)?;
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
        let _guard = self.storage.deleting.lock().await;
        let toc = match self.env.on_disk(move |disk| disk.read_toc(copy)).await {
            Ok(toc) => toc,
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
                return Renewal::Gone;
            }
            Err(_) => return Renewal::NotNow,
        };
        let state = self.now().state;
        // A copy that still exists and was never referenced is as good as a new one, even if its receipt has expired.
        if state.standing(toc.segment, toc.version, copy) != Standing::Open {
            return Renewal::Gone;
        }
        let until = toc.until.max(self.commit_window()).max(time.after(COMMIT_WINDOW));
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
            _ if is_transient(error) => {
                refusal(RefusalCode::Busy, format!("the node is out of file descriptors or memory: {error}"))
            }
            // A stopping node closes its storage before all of its tasks have ended.
            _ if self.stop.is_set() && self.stop.why().is_none() => {
                tracing::warn!(%error, "local storage failed during shutdown");
                refusal(RefusalCode::Busy, "the node is stopping")
            }
            _ => {
                self.stop.fault(format!("a write to local storage failed: {error}"));
                refusal(RefusalCode::Other, "local storage failed")
            }
        }
    }

    /// Like [`Core::refuse_io`], but returns an error for a client. `advice` is the hint for a full disk.
    pub fn storage_failed(&self, error: &io::Error, advice: &str) -> Error {
        let Refusal { code, message } = self.refuse_io(error);
        match code {
            RefusalCode::Full => Error::new(Code::Unavailable, "this node's storage has no space left").hint(advice),
            RefusalCode::Busy if self.stop.is_set() => Error::unavailable(message),
            RefusalCode::Busy => {
                Error::unavailable(message).hint("try again later, or raise the limit of open files")
            }
            _ => Error::new(Code::Internal, format!("this node's local storage failed: {error}"))
                .hint("check the node's log; the node stops now and recovers when it is restarted"),
        }
    }
}
