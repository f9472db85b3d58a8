//! A node's data directory and the copies in it.
//!
//! ```text
//! <dir>/node.toml                       the node's identity, written once
//! <dir>/keyring                         the secret keys of the node and of its cluster
//! <dir>/log-begun                       the incarnation that started `log/`; kept outside it to detect its loss
//! <dir>/removed                         marks a node that was removed from its cluster and must not start again
//! <dir>/role                            the role that the node joined with; `cairnd` checks its configuration by it
//! <dir>/seed                            the member through which the node joined, until it knows others
//! <dir>/history-restarts                the newest version of each name when a restart ended its history's writer
//! <dir>/history-outage                  marks a node that could not reach global storage to take a history
//! <dir>/history-standby                 marks a node that has stood by for a history, so that its URL is no mistake
//! <dir>/history-uploads                 the salts and the finished parts of its unfinished uploads to histories
//! <dir>/snapshots/state                 the newest durable snapshot of the replicated state
//! <dir>/spool/                          applications write here; `.node` in it identifies the node
//! <dir>/segments/00…ff/<copy-id>.seg    the plain bytes of a copy, with the holes of the saved file
//! <dir>/segments/00…ff/<copy-id>.toc    its description and block table
//! <dir>/segments/<stack>.base, .patches the bytes of patched copies, which have a `.toc` but no `.seg`
//! <dir>/segments/<stack>.units          a cache of the checksums of a large base
//! <dir>/segments/<stack>.tail           left by 0.3.0: marks patches whose copies have no `.toc`
//! <dir>/segments/<id>.journal           recent small copies whose files are not durable yet
//! <dir>/segments/<log>.<n>.commits      the records of a commit log
//! <dir>/segments/<id>.tar               the tar stream of an image, for a load; it is no copy
//! <dir>/quarantine/                     copies that failed verification
//! <dir>/former/<cluster>/               state that was set aside from this directory's former cluster
//! ```
//!
//! A large copy is created in this order: write the `.seg` ([`Disk::create_copy`] or [`Disk::adopt`]); fsync it
//! ([`SegmentWriter::sync`]); write, fsync and rename the `.toc`, then fsync the directory ([`Disk::publish`]). The
//! next start removes any copy that was not published. A small copy is made durable in the journal instead
//! ([`JournalPart::append`]), and its files are synced later. A version that differs little from an earlier one is
//! appended to that one's *stack* ([`Disk::patch`], [`Disk::publish_patched`]).
//!
//! [`Disk`] defines the order and a [`FileSystem`] performs the single steps. The simulation therefore runs the same
//! order, on a file system that loses everything that was not fsynced.
//!
//! Every function blocks. A full disk is `ErrorKind::StorageFull`. A shortage of descriptors or memory is
//! `ResourceBusy` or `OutOfMemory` and does not indicate a faulty disk. Any other error from a write or an fsync is a
//! local fault: the caller stops the node and never retries.

mod aligned;
mod commit_log;
mod deferred;
mod direct;
mod edit;
mod fs_type;
mod histories;
mod holes;
mod journal;
mod keyring;
mod layout;
mod markers;
mod overwrite;
mod patch_file;
mod plain;
mod ranges;
mod read;
mod real;
mod scan;
mod small;
mod spool;
mod stack;
mod system;
mod tar_file;
#[cfg(test)]
mod tests;
mod toc;
mod write;
mod write_back;

use std::any::Any;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::{Advice, fadvise};

pub use aligned::AlignedBuffer;
pub use commit_log::{FoundLog, LOG_RECORD_KIND, LogDamage, LogFiles, LogHeader, LogWriter, log_records};
pub use direct::{DIRECT_BYTES_MIN, SequentialFile, direct_bytes};
pub use fs_type::FsType;
pub use holes::{Allocation, HOLES_MAX, Holes, InvalidHoles, Run, SPARSE_BYTES_MIN, looks_sparse, search_holes};
pub use journal::JournalPart;
pub use layout::{Disk, FORMER, SPOOL_MARK};
pub use patch_file::{
    PATCH_FILE_KIND, decode_patch_file, empty_patch_file, encode_patch_file, patch_file_header, read_patch_file,
};
pub use plain::{open_regular, read_text};
pub use ranges::RangeReader;
pub use read::{OpenCopy, is_unreadable};
pub use scan::Found;
pub use small::{JOURNAL_KIND, Place, SMALL_BYTES_MAX, SmallCopy, small_copy_id};
pub use spool::Ticket;
pub use stack::{
    CopyUsage, Damage, Extents, PatchWriter, PatchedCopy, Position, STACK_KIND, StackUsage, Tail, UnitsWriter,
    Unpublished,
};
pub use system::{Appender, Editor, FileSystem, Names, NewFile, Overwriter};
pub use tar_file::open_object;
pub use toc::{CopyInfo, PATCHED_TOC_KIND, TOC_KIND, Toc};
pub use write::SegmentWriter;
pub use write_back::{await_write_back, check_write_back, start_write_back, take_write_error};

/// Random read access to a spool file or a copy.
///
/// The `Any` bound lets a file system downcast to its own file type.
pub trait ReadAt: Any + Send + Sync {
    /// Returns the size at the time of opening, in bytes.
    fn size(&self) -> u64;

    /// Fills `buffer` from `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Returns whether the size and the modification time are the same as when the file was opened.
    fn unchanged(&self) -> io::Result<bool>;

    /// Returns the underlying file, if there is one, for zero-copy sending.
    fn file(&self) -> Option<&File>;

    /// Returns the range of the underlying file that holds the bytes from `offset` on, as far as they are contiguous.
    fn extent_at(&self, offset: u64) -> Range<u64> {
        offset..self.size()
    }

    /// Returns the holes.
    fn holes(&self) -> Holes {
        self.file().map_or_else(Holes::default, |file| Holes::of(file, self.size()))
    }

    /// Starts to read `bytes` into the page cache, and does not wait for them.
    fn prefetch(&self, bytes: Range<u64>) {
        if let (Some(file), Some(length)) = (self.file(), NonZeroU64::new(bytes.end.saturating_sub(bytes.start))) {
            // The advice only makes later reads faster.
            let _ = fadvise(file, bytes.start, Some(length), Advice::WillNeed);
        }
    }

    /// Evicts the bytes from the page cache, so that the next reads come from the disk. Cached bytes would hide
    /// corruption on the disk.
    fn forget_cached(&self) {
        if let Some(file) = self.file() {
            // A file system without a cache, or one that lives in memory, may refuse.
            let _ = fadvise(file, 0, None, Advice::DontNeed);
        }
    }
}

impl ReadAt for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..)).unwrap_or_default();
        io::Read::read_exact(&mut rest, buffer)
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&File> {
        None
    }
}

/// Space on the file system of the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Size of the file system, in bytes.
    pub total: u64,
    /// Bytes available to the node. A partly written snapshot counts as free, because room for a whole one is
    /// reserved anyway.
    pub free: u64,
    /// Whether the file system is almost out of inodes. The remaining ones are reserved for the log and snapshots.
    pub low_on_inodes: bool,
}
