//! The [`FileSystem`] that the kernel provides.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, BufReader, ErrorKind, IoSlice, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FallocateFlags, OFlags, StatVfs};
use rustix::io::{Errno, retry_on_intr};

use super::direct::SequentialFile;
use super::overwrite::SyncedFile;
use super::system::{Appender, Editor, FileSystem, Names, NewFile};
use super::{Allocation, Holes, Overwriter, ReadAt, Space, plain};
use crate::digest::{BLOCK_BYTES, block_count, block_len};
use crate::patch::PAGE_BYTES;
use crate::proc::descriptor_path;

/// Mode of a copy, to which an application may get a hard link.
const READ_ONLY: u32 = 0o444;
/// Mode of a copy while it is being created.
const WRITABLE: u32 = 0o600;
/// Minimum number of free inodes for accepting copies. Each copy needs two, ext4 has one per 16 KiB, and the log
/// cannot continue without new files.
const INODES_MIN: u64 = 1000;

/// The real file system of the data directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RealFileSystem;

impl FileSystem for RealFileSystem {
    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::symlink_metadata(path)?.len())
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::symlink_metadata(path)?.nlink())
    }

    fn list(&self, folder: &Path) -> io::Result<Names> {
        Ok(Box::new(fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.file_name()))))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn ReadAt>> {
        let file = plain::try_open(path, OFlags::RDONLY)?;
        let seen = Stamp::of(&file.metadata()?);
        Ok(Box::new(OpenFile { file, seen }))
    }

    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        // An empty buffer would be filled by several tiny reads.
        let mut bytes = Vec::with_capacity(PAGE_BYTES);
        plain::try_open(path, OFlags::RDONLY)?.take(bytes_max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn stream(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(BufReader::new(File::open(path)?)))
    }

    fn create(&self, path: &Path, size: u64, allocation: Allocation) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(create_sequential(path, size, allocation)?))
    }

    fn write_small(&self, path: &Path, bytes: &[u8], holes: &Holes) -> io::Result<()> {
        let file = create_new(path, READ_ONLY)?;
        // Without preallocation, a file that is deleted within seconds never reaches the disk.
        let write = || {
            file.set_permissions(Permissions::from_mode(READ_ONLY))?;
            let mut file =
                SequentialFile::new(file, 0).with_holes(bytes.len() as u64, Allocation::Known(holes.clone()))?;
            file.append(bytes)?;
            file.finish().map(drop)
        };
        or_remove(path, write())
    }

    fn appender(&self, path: &Path) -> io::Result<Box<dyn Appender>> {
        Ok(Box::new(create_new(path, WRITABLE)?))
    }

    fn extend(&self, path: &Path) -> io::Result<Box<dyn Appender>> {
        Ok(Box::new(plain::try_open(path, OFlags::WRONLY | OFlags::APPEND)?))
    }

    fn overwrite(&self, path: &Path) -> io::Result<Box<dyn Overwriter>> {
        Ok(Box::new(SyncedFile::new(plain::try_open(path, SyncedFile::FLAGS)?)))
    }

    fn edit(&self, path: &Path) -> io::Result<Box<dyn Editor>> {
        let read_only = plain::try_open(path, OFlags::RDONLY)?;
        let before = read_only.metadata()?.permissions();
        read_only.set_permissions(Permissions::from_mode(before.mode() | WRITABLE))?;
        let writable = plain::try_open(path, OFlags::WRONLY);
        read_only.set_permissions(before)?;
        Ok(Box::new(writable?))
    }

    fn draft(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(SequentialFile::new(File::create_new(path)?, 0)))
    }

    fn secret_draft(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        Ok(Box::new(SequentialFile::new(file, 0)))
    }

    fn share(&self, source: &dyn ReadAt, path: &Path, spare: u64) -> io::Result<Option<Box<dyn NewFile>>> {
        if let Some(file) = source.file()
            && link(file, path)?
        {
            // A name besides the opened one and the new one may be the original of a moved file, in a directory that
            // other users can enter. The opened name is checked last, because the spool may be cleaned up meanwhile.
            let linked = or_remove(path, file.metadata())?;
            let has_other_name = linked.nlink() > 1 + u64::from(has_opened_name(file));
            let mode = if has_other_name { READ_ONLY & (linked.mode() | 0o400) } else { READ_ONLY };
            // Another user's file cannot be made read-only. In that case, remove the link and copy the bytes.
            if file.set_permissions(Permissions::from_mode(mode)).is_ok() {
                return Ok(None);
            }
            match fs::remove_file(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        let new = create_new(path, READ_ONLY)?;
        or_remove(path, duplicate(source, &new, spare))?;
        Ok(Some(Box::new(SequentialFile::new(new, 0))))
    }

    fn sync(&self, opened: &dyn ReadAt) -> io::Result<()> {
        opened.file().map_or(Ok(()), File::sync_all)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        File::open(folder)?.sync_all()
    }

    fn space(&self, folder: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(folder)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Space { total: bytes(stat.f_blocks), free: bytes(stat.f_bavail), low_on_inodes: is_low_on_inodes(&stat) })
    }
}

impl Appender for File {
    fn append(&mut self, pieces: &[&[u8]]) -> io::Result<()> {
        let mut pieces: Vec<_> =
            pieces.iter().filter(|piece| !piece.is_empty()).map(|piece| IoSlice::new(piece)).collect();
        let mut rest = pieces.as_mut_slice();
        while !rest.is_empty() {
            match self.write_vectored(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut rest, written),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}

impl NewFile for SequentialFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        Self::append(self, bytes)
    }

    fn append_from(&mut self, bytes: &[u8], base: &dyn ReadAt) -> io::Result<()> {
        match base.file() {
            Some(base) => Self::append_from(self, bytes, base),
            None => Self::append(self, bytes),
        }
    }

    fn allow_readers(&mut self) {
        self.write_behind();
    }

    fn fork(&self, offset: u64) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Self::fork(self, offset)?))
    }

    fn sync(self: Box<Self>) -> io::Result<()> {
        self.finish()?.sync_all()
    }
}

/// An open regular file. Its bytes stay readable while this is held, even if the file is unlinked.
#[derive(Debug)]
struct OpenFile {
    file: File,
    seen: Stamp,
}

/// Metadata that reveals a write to a file. The ctime is left out, because a new hard link changes it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    size: u64,
    modified: (i64, i64),
    inode: u64,
}

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        Self { size: metadata.size(), modified, inode: metadata.ino() }
    }
}

impl ReadAt for OpenFile {
    fn size(&self) -> u64 {
        self.seen.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(Stamp::of(&self.file.metadata()?) == self.seen)
    }

    fn file(&self) -> Option<&File> {
        Some(&self.file)
    }
}

/// Returns whether a file system is almost out of inodes. Some file systems do not count them.
fn is_low_on_inodes(stat: &StatVfs) -> bool {
    stat.f_files > 0 && stat.f_favail < INODES_MIN
}

fn create_sequential(path: &Path, size: u64, allocation: Allocation) -> io::Result<SequentialFile> {
    let file = create_new(path, WRITABLE)?;
    or_remove(path, reserve(&file, size, &allocation))?;
    let opened = or_remove(path, file.try_clone())?;
    let new = or_remove(path, SequentialFile::new(file, allocation.bytes(size)).with_holes(size, allocation))?;
    // This must come last: `SequentialFile` reopens the file for writing, and only root may do that to a read-only
    // file.
    or_remove(path, opened.set_permissions(Permissions::from_mode(READ_ONLY)))?;
    Ok(new)
}

fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(mode).open(path)
}

/// Removes `path` if `done` is an error, so that partial files do not keep a full disk full.
fn or_remove<T>(path: &Path, done: io::Result<T>) -> io::Result<T> {
    done.inspect_err(|_| {
        let _ = fs::remove_file(path);
    })
}

/// Preallocates the space where that is supported, so that a full disk is detected before the transfer starts.
fn reserve(file: &File, size: u64, allocation: &Allocation) -> io::Result<()> {
    // Check first: ext4 takes all remaining space before it fails, which would briefly fill the disk for all writers.
    check_room(file, allocation.bytes(size))?;
    for data in allocation.holes().data(0..size) {
        let length = data.end - data.start;
        match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), data.start, length)) {
            Ok(()) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn check_room(file: &File, bytes: u64) -> io::Result<()> {
    let stat = rustix::fs::fstatvfs(file)?;
    // Some file systems do not count blocks.
    if stat.f_blocks > 0 && bytes > stat.f_bavail.saturating_mul(stat.f_frsize) {
        return Err(ErrorKind::StorageFull.into());
    }
    Ok(())
}

/// Returns whether the name by which a file was opened has not been removed.
fn has_opened_name(file: &File) -> bool {
    fs::read_link(descriptor_path(file)).is_ok_and(|name| !name.to_string_lossy().ends_with(" (deleted)"))
}

/// Links the open inode, even if its old name now refers to another file. Returns `false` if it cannot be linked.
fn link(file: &File, path: &Path) -> io::Result<bool> {
    match rustix::fs::linkat(CWD, descriptor_path(file), CWD, path, AtFlags::SYMLINK_FOLLOW) {
        Ok(()) => Ok(true),
        // Another file system; another user's file; too many links; an unlinked file or no /proc; no link support.
        Err(Errno::XDEV | Errno::PERM | Errno::ACCESS | Errno::MLINK | Errno::NOENT | Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn duplicate(source: &dyn ReadAt, new: &File, spare: u64) -> io::Result<()> {
    match source.file().map(|file| rustix::fs::ioctl_ficlone(new, file)) {
        Some(Ok(())) if new.metadata()?.len() == source.size() => return Ok(()),
        // OpenZFS 2.2 can clone only a part and still report success (openzfs/zfs#15728).
        Some(Ok(())) => new.set_len(0)?,
        // Disk faults.
        Some(Err(error @ (Errno::IO | Errno::NOSPC | Errno::DQUOT))) => return Err(error.into()),
        // Cloning is unsupported or not possible now: OpenZFS asks for a retry while the source is not yet on disk.
        Some(Err(_)) | None => {}
    }
    copy_bytes(source, new, spare)
}

fn copy_bytes(source: &dyn ReadAt, new: &File, spare: u64) -> io::Result<()> {
    let size = source.size();
    let allocation = Allocation::Known(source.holes());
    check_room(new, allocation.bytes(size).saturating_add(spare))?;
    reserve(new, size, &allocation)?;
    let mut new = SequentialFile::new(new.try_clone()?, 0).with_holes(size, allocation)?;
    let mut buffer = vec![0; BLOCK_BYTES];
    let mut offset = 0;
    for index in 0..block_count(size) {
        buffer.truncate(block_len(size, index));
        source.read_exact_at(&mut buffer, offset).map_err(unread)?;
        new.append(&buffer)?;
        offset += buffer.len() as u64;
    }
    new.finish().map(drop)
}

/// Maps a read error to `InvalidData`, so that it is blamed on the source file and not on the target disk.
fn unread(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof => error,
        _ => io::Error::new(ErrorKind::InvalidData, format!("cannot read the source: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::thread;

    use rustix::process::{Uid, geteuid};
    use rustix::thread::set_thread_res_uid;

    use super::super::direct::DIRECT_BYTES_MIN;
    use super::*;

    #[test]
    fn last_inodes_are_reserved_for_the_log() {
        let mut stat = rustix::fs::statvfs(".").unwrap();
        for (all, left, low_on_inodes) in
            [(0, 0, false), (1 << 20, INODES_MIN, false), (1 << 20, INODES_MIN - 1, true)]
        {
            (stat.f_files, stat.f_favail) = (all, left);
            assert_eq!(is_low_on_inodes(&stat), low_on_inodes, "{left} of {all}");
        }
    }

    #[test]
    fn large_files_use_direct_io_for_every_user() {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();
        let is_direct =
            |path: PathBuf| create_sequential(&path, DIRECT_BYTES_MIN, Allocation::full()).unwrap().is_direct();
        let (mine, theirs) = (folder.path().join("mine"), folder.path().join("theirs"));
        let here = is_direct(mine);
        // Root can open any file, so this thread drops its privileges.
        let nobody = Uid::from_raw(65_534);
        let there = thread::spawn(move || {
            if geteuid().is_root() {
                set_thread_res_uid(nobody, nobody, nobody).unwrap();
            }
            is_direct(theirs)
        });
        assert_eq!(there.join().unwrap(), here);
    }
}
