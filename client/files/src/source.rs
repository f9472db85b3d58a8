//! A file to be saved. It is opened once, must be a regular file, and is checked for changes while it is read.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::digest::Digest;
use cairn_store::disk::{Allocation, Holes, SequentialFile};
use rustix::fs::{OFlags, ioctl_ficlone};

use crate::room::Reserve;

pub use crate::{BUFFER_BYTES, Report};

/// The metadata by which a change to a file is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
}

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
        }
    }
}

/// A regular file, open for reading.
#[derive(Debug)]
pub struct SourceFile {
    path: PathBuf,
    file: File,
    stamp: Stamp,
    reserve: Reserve,
}

impl SourceFile {
    /// Opens a regular file. Never blocks: a FIFO is rejected instead of read.
    pub fn open(path: &Path) -> Result<Self, Fault> {
        Self::open_with(path, OFlags::empty())
    }

    /// Opens a file in a spool, or an application's state. It must not be a symbolic link, which another user could
    /// have put there.
    #[doc(hidden)]
    pub fn open_no_follow(path: &Path) -> Result<Self, Fault> {
        Self::open_with(path, OFlags::NOFOLLOW)
    }

    fn open_with(path: &Path, flags: OFlags) -> Result<Self, Fault> {
        let fault = |error| FileFault::new("read", path, &error);
        // Check the type first: opening a socket fails with a confusing "no such device".
        let seen = std::fs::metadata(path).map_err(fault)?;
        regular(path, &seen)?;
        let flags = i32::try_from((flags | OFlags::NONBLOCK).bits()).unwrap_or(0);
        let file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(fault)?;
        // Check the open file too, because the path may have been replaced in between.
        let opened = file.metadata().map_err(fault)?;
        regular(path, &opened)?;
        Ok(Self { path: path.into(), file, stamp: Stamp::of(&opened), reserve: Reserve::Usable })
    }

    /// Wraps a complete file that has no name. `folder` stands for it in messages.
    pub fn unnamed(file: File, folder: &Path) -> Result<Self, FileFault> {
        let written = file.metadata().map_err(|error| FileFault::new("read", folder, &error))?;
        Ok(Self { path: folder.into(), file, stamp: Stamp::of(&written), reserve: Reserve::Usable })
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the open file.
    #[doc(hidden)]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the size in bytes at the time the file was opened.
    pub fn size(&self) -> u64 {
        self.stamp.size
    }

    /// Returns whether the file is unchanged since it was opened.
    pub fn unchanged(&self) -> io::Result<bool> {
        Ok(Stamp::of(&self.file.metadata()?) == self.stamp)
    }

    /// Syncs the file to disk. Also returns, once, any write-back error that occurred since the file was opened or
    /// that has not been reported yet, whichever process wrote the data. Linux tracks this for each open file
    /// (`errseq_t`).
    pub fn sync(&self) -> Result<(), FileFault> {
        self.file.sync_all().map_err(|error| {
            FileFault::new("write", &self.path, &error).hint(
                "write the file again and save it; the disk failed during the save and may have lost part of it",
            )
        })
    }

    /// Returns whether `path` is this inode, even if it was modified. Does not follow symbolic links.
    pub fn is_named(&self, path: &Path) -> bool {
        std::fs::symlink_metadata(path).is_ok_and(|metadata| self.is_same_inode(&metadata))
    }

    /// Returns whether `metadata` describes this file.
    pub fn is_same_inode(&self, metadata: &Metadata) -> bool {
        (metadata.dev(), metadata.ino()) == (self.stamp.device, self.stamp.inode)
    }

    /// Returns whether `path` is this inode and is unchanged since it was opened. Does not follow symbolic links.
    pub fn is_at(&self, path: &Path) -> bool {
        std::fs::symlink_metadata(path).is_ok_and(|metadata| Stamp::of(&metadata) == self.stamp)
    }

    /// Makes a copy through a buffer fail unless it leaves this reserve.
    #[must_use]
    pub fn leaving(self, reserve: Reserve) -> Self {
        Self { reserve, ..self }
    }

    /// Copies the content and its holes to `target`, as a reflink if the file system supports it and otherwise through
    /// a buffer. Fails if the file changes meanwhile.
    pub fn copy_to(&self, target: &File, target_path: &Path, report: &mut Report<'_>) -> Result<(), Fault> {
        if self.size() > 0 && ioctl_ficlone(target, &self.file).is_ok() {
            report(self.size()).map_err(|error| self.failed(&error))?;
        } else {
            self.copy_bytes(target, target_path, report)?;
        }
        let length = target.metadata().map_err(|error| FileFault::new("write to", target_path, &error))?.len();
        if length == self.size() && self.unchanged().map_err(|error| self.failed(&error))? {
            return Ok(());
        }
        Err(self.changed().into())
    }

    /// Returns the BLAKE3 digest of the content. Fails if the file has changed since it was opened.
    pub fn digest(&self) -> Result<Digest, FileFault> {
        let mut hasher = blake3::Hasher::new();
        self.read_all(|bytes| {
            hasher.update(bytes);
            Ok(())
        })?;
        if self.unchanged().map_err(|error| self.failed(&error))? {
            return Ok(Digest(hasher.finalize().into()));
        }
        Err(self.changed())
    }

    /// Copies through a buffer, up to the original size, so that an ever-growing file cannot fill the disk.
    fn copy_bytes(&self, target: &File, target_path: &Path, report: &mut Report<'_>) -> Result<(), Fault> {
        let write = |error: io::Error| FileFault::new("write to", target_path, &error);
        let allocation = Allocation::Known(Holes::of(&self.file, self.size()));
        self.reserve.check(target, allocation.bytes(self.size())).map_err(write)?;
        // No direct IO: a save's copy is read at once, and never has to reach the disk if only a patch is kept.
        let out = SequentialFile::new(target.try_clone().map_err(write)?, 0);
        let mut out = out.with_holes(self.size(), allocation).map_err(write)?;
        let mut done = 0;
        self.read_all(|bytes| {
            out.append(bytes).map_err(write)?;
            done += bytes.len() as u64;
            report(done).map_err(|error| self.failed(&error))
        })?;
        out.finish().map_err(write)?;
        Ok(())
    }

    /// Passes the content to `take`, up to the original size. Always starts at offset 0, because a file may be read
    /// twice.
    fn read_all(&self, mut take: impl FnMut(&[u8]) -> Result<(), FileFault>) -> Result<(), FileFault> {
        let (mut buffer, mut at) = (vec![0; BUFFER_BYTES], 0);
        while at < self.size() {
            let length = match self.file.read_at(&mut buffer, at) {
                Ok(0) => break,
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.failed(&error)),
            };
            let left = usize::try_from(self.size() - at).unwrap_or(usize::MAX);
            let bytes = buffer.get(..length.min(left)).unwrap_or_default();
            take(bytes)?;
            at += bytes.len() as u64;
        }
        self.check_size()
    }

    /// Returns these bytes of the file.
    pub fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, FileFault> {
        let mut bytes = vec![0; length];
        match self.file.read_exact_at(&mut bytes, offset) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.changed()),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Checks that the bytes up to the original size were the whole file, and still are.
    pub fn check_complete(&self) -> Result<(), FileFault> {
        self.check_size()?;
        if self.unchanged().map_err(|error| self.failed(&error))? { Ok(()) } else { Err(self.changed()) }
    }

    /// Checks that the path is the file itself, which a move can remove.
    pub fn check_movable(&self) -> Result<(), Fault> {
        if self.is_named(&self.path) {
            return Ok(());
        }
        let message = format!("{} is a symbolic link, or has just been replaced", self.path.display());
        Err(Fault::invalid(message, "omit --move to copy it; --move needs the file itself"))
    }

    fn check_size(&self) -> Result<(), FileFault> {
        // The size is meaningless in /proc and other file systems that generate content on read.
        let more = self.file.read_at(&mut [0], self.size()).map_err(|error| self.failed(&error))?;
        if more > 0 && self.unchanged().map_err(|error| self.failed(&error))? {
            let message = format!("{} contains more bytes than its reported size", self.path.display());
            return Err(FileFault::other(message).hint("save it as a stream: `cat FILE | cairn save NAME -`"));
        }
        Ok(())
    }

    fn changed(&self) -> FileFault {
        let message = format!("{} changed while it was read", self.path.display());
        FileFault::other(message).hint("save it while nothing is writing to it")
    }

    fn failed(&self, error: &io::Error) -> FileFault {
        FileFault::new("read", &self.path, error)
    }
}

fn regular(path: &Path, metadata: &Metadata) -> Result<(), Fault> {
    let kind = metadata.file_type();
    let what = match kind {
        _ if kind.is_file() => return Ok(()),
        _ if kind.is_dir() => "a directory",
        _ if kind.is_fifo() => "a pipe",
        _ if kind.is_socket() => "a socket",
        _ => "a device",
    };
    Err(Fault::invalid(
        format!("{} is {what}: only regular files can be saved", path.display()),
        "specify a regular file, or pass a stream on standard input: `… | cairn save NAME -`",
    ))
}
