//! Decodes the kernel's requests. Those that change anything go to [`Passthrough`].
//!
//! After ENOSYS, the kernel handles that kind of request itself. The defaults of `fuser` would also log a warning.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_store::disk::take_write_error;
use fuser::{
    CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags,
    IoctlFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, PollEvents, PollNotifier, RenameFlags, ReplyAttr,
    ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLseek,
    ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext,
    SetAttr, StatxMask, Whence, WriteFlags, XattrFlags,
};
use rustix::fs::{self, AtFlags, SeekFrom};

use super::arguments::{access, caching, creation, entry, file_type};
use super::caller::Caller;
use super::descriptors::Access;
use super::disk_syncs::DiskSyncs;
use super::fsyncs::Fsyncs;
use super::gate::Gate;
use super::inodes::Inodes;
use super::listings::Listings;
use super::passthrough::{Attributes, Creation, Passthrough};
use super::{reads, replies};

/// Size of the largest write request, in bytes.
const WRITE_MAX: u32 = 1 << 20;
/// Features that are used if the kernel has them. `HANDLE_KILLPRIV_V2` saves a `getxattr` before each write.
const FEATURES: InitFlags = InitFlags::FUSE_DONT_MASK
    .union(InitFlags::FUSE_POSIX_ACL)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2);

/// Receives the errors after which the file at a relative path may lack a write that has already succeeded.
pub(crate) type OnWriteError = Arc<dyn Fn(&Path, &io::Error) + Send + Sync>;

/// The handler of one mount's requests.
pub(super) struct Requests {
    gate: Arc<Gate>,
    inodes: Arc<Inodes>,
    files: Passthrough,
    listings: Listings,
    fsyncs: Option<Arc<Fsyncs>>,
    disk_syncs: DiskSyncs,
    on_write_error: OnWriteError,
}

impl Requests {
    pub(super) fn new(
        gate: Arc<Gate>,
        inodes: Arc<Inodes>,
        files: Passthrough,
        fsyncs: Option<Arc<Fsyncs>>,
        on_write_error: OnWriteError,
    ) -> Self {
        Self {
            gate,
            inodes,
            files,
            listings: Listings::default(),
            fsyncs,
            disk_syncs: DiskSyncs::default(),
            on_write_error,
        }
    }

    fn inspect<T>(&self, id: INodeNo, read: impl FnOnce(&File) -> io::Result<T>) -> Result<T, Errno> {
        self.gate.run(|| read(&*self.inodes.file(id.0, Access::Path)?))
    }

    /// Runs a request that may need space on the disk.
    fn grow<T>(&self, change: impl Fn() -> io::Result<T>) -> Result<T, Errno> {
        self.gate.run(|| self.inodes.deletions.retry_if_full(change))
    }

    /// Returns the receiver of a file's write errors. Those of a deleted file concern only the program.
    fn reporter(&self, id: INodeNo) -> impl FnOnce(&io::Error) + Send + use<> {
        let inodes = self.inodes.clone();
        let report = self.on_write_error.clone();
        move |error| {
            if let Some(path) = inodes.path(id.0) {
                report(&path, error);
            }
        }
    }

    fn create_open(
        &self,
        creation: Creation,
        dir: INodeNo,
        name: Option<&OsStr>,
        flags: OpenFlags,
        reply: ReplyCreate,
    ) {
        let result = self.grow(|| {
            let (id, metadata) = self.files.create(creation, dir.0, name)?;
            self.inodes.open(id, access(flags))?;
            Ok((id, metadata))
        });
        replies::created(reply, caching(flags), result);
    }

    fn sync(&self, request: &Request, id: INodeNo, sync: fn(&File) -> io::Result<()>, reply: ReplyEmpty) {
        if let Some(fsyncs) = &self.fsyncs {
            // A closed gate drops the reply, which sends EIO.
            let _ = self.gate.run(|| {
                fsyncs.push(request.pid(), |result| replies::empty(reply, result));
                Ok(())
            });
            return;
        }
        let gate = self.gate.clone();
        let inodes = self.inodes.clone();
        let on_write_error = self.reporter(id);
        self.disk_syncs.run(move || {
            let file = gate.run(|| opened(&inodes, id));
            replies::empty(reply, file.and_then(|file| Ok(sync(&file).inspect_err(on_write_error)?)));
        });
    }
}

/// Returns a descriptor that can sync and seek.
fn opened(inodes: &Inodes, id: INodeNo) -> io::Result<Arc<File>> {
    inodes.file(id.0, Access::Read).or_else(|error| inodes.file(id.0, Access::Write).map_err(|_| error))
}

impl Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.set_max_write(WRITE_MAX);
        // With this default of `fuser`, the kernel sends no fsync after an asynchronous direct write with `O_DSYNC`.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        config.add_capabilities(FEATURES & config.capabilities()).map_err(|_| io::ErrorKind::Unsupported.into())
    }

    fn lookup(&self, _: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.gate.run(|| self.inodes.look_up(entry(dir, name))) {
            Err(Errno::ENOENT) => replies::missing(reply),
            result => replies::entry(reply, result),
        }
    }

    fn forget(&self, _: &Request, id: INodeNo, count: u64) {
        let _ = self.gate.run(|| {
            self.inodes.forget(id.0, count);
            Ok(())
        });
    }

    fn getattr(&self, _: &Request, id: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        replies::attributes(reply, id.0, self.inspect(id, File::metadata));
    }

    fn statx(&self, _: &Request, id: INodeNo, _: Option<FileHandle>, _: StatxMask, reply: ReplyStatx) {
        replies::statx(reply, id.0, self.inspect(id, File::metadata));
    }

    fn setattr(
        &self,
        request: &Request,
        id: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        clears_set_id: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let new = Attributes { mode: mode.map(|mode| mode.bits().into()), uid, gid, size, atime, mtime };
        let result = self.gate.run(|| self.files.set_attributes(Caller::of(request), id.0, &new, clears_set_id));
        replies::attributes(reply, id.0, result);
    }

    fn readlink(&self, _: &Request, id: INodeNo, reply: ReplyData) {
        replies::data(reply, self.inspect(id, |link| Ok(fs::readlinkat(link, "", Vec::new())?.into_bytes())));
    }

    fn mknod(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        device: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let creation = creation(request, mode, umask);
        replies::entry(reply, self.grow(|| self.files.make(creation, entry(dir, name), file_type(kind), device)));
    }

    fn mkdir(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.mknod(request, dir, name, FileType::Directory, mode, umask, 0, owner, labels, reply);
    }

    fn symlink(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        replies::entry(reply, self.grow(|| self.files.symlink(Caller::of(request), entry(dir, name), target)));
    }

    fn link(&self, request: &Request, id: INodeNo, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        replies::entry(reply, self.grow(|| self.files.link(Caller::of(request), id.0, entry(dir, name))));
    }

    fn unlink(&self, request: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let unlink = || self.files.unlink(Caller::of(request), entry(dir, name), AtFlags::empty());
        replies::empty(reply, self.gate.run(unlink));
    }

    fn rmdir(&self, request: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let unlink = || self.files.unlink(Caller::of(request), entry(dir, name), AtFlags::REMOVEDIR);
        replies::empty(reply, self.gate.run(unlink));
    }

    fn rename(
        &self,
        request: &Request,
        from_dir: INodeNo,
        from: &OsStr,
        to_dir: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let caller = Caller::of(request);
        let rename = || self.files.rename(caller, entry(from_dir, from), entry(to_dir, to), flags.bits());
        replies::empty(reply, self.grow(rename));
    }

    fn create(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        self.create_open(creation(request, mode, umask), dir, Some(name), flags, reply);
    }

    fn tmpfile(
        &self,
        request: &Request,
        dir: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        self.create_open(creation(request, mode, umask), dir, None, flags, reply);
    }

    fn open(&self, _: &Request, id: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.gate.run(|| self.inodes.open(id.0, access(flags))) {
            Ok(()) if self.inodes.take_outdated(id.0) => {
                reply.opened(FileHandle(0), caching(flags) - FopenFlags::FOPEN_KEEP_CACHE);
            }
            Ok(()) => reply.opened(FileHandle(0), caching(flags)),
            Err(error) => reply.error(error),
        }
    }

    fn release(
        &self,
        _: &Request,
        id: INodeNo,
        _: FileHandle,
        flags: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let release = || {
            self.inodes.release(id.0, access(flags));
            Ok(())
        };
        replies::empty(reply, self.gate.run(release));
    }

    fn read(
        &self,
        _: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let read = || {
            let file = self.inodes.file(id.0, Access::Read)?;
            let bytes = reads::bytes(&file, offset, size)?;
            // After a failed write-back, a read can succeed with other bytes than were written.
            take_write_error(&file).inspect_err(self.reporter(id)).map(|()| bytes)
        };
        replies::data(reply, self.gate.run(read));
    }

    fn write(
        &self,
        request: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        flags: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let result = if flags.contains(WriteFlags::FUSE_WRITE_CACHE) {
            self.gate.run_writeback(|| self.files.write_back(id.0, offset, data).inspect_err(self.reporter(id)))
        } else {
            let caller = Caller::of(request).keeping_set_id(!flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID));
            self.gate.run(|| self.files.write(caller, id.0, offset, data))
        };
        match result {
            Ok(length) => reply.written(length as u32),
            Err(error) => reply.error(error),
        }
    }

    fn fallocate(
        &self,
        request: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let allocate = || self.files.allocate(Caller::of(request), id.0, offset, length, mode.bits().cast_unsigned());
        replies::empty(reply, self.grow(allocate));
    }

    fn lseek(&self, _: &Request, id: INodeNo, _: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek) {
        let target = match whence {
            Whence::Data => SeekFrom::Data(offset),
            Whence::Hole => SeekFrom::Hole(offset),
        };
        match self.gate.run(|| Ok(fs::seek(opened(&self.inodes, id)?, target)?)) {
            Ok(offset) => reply.offset(offset),
            Err(error) => reply.error(error),
        }
    }

    fn fsync(&self, request: &Request, id: INodeNo, _: FileHandle, data_only: bool, reply: ReplyEmpty) {
        self.sync(request, id, if data_only { File::sync_data } else { File::sync_all }, reply);
    }

    fn fsyncdir(&self, request: &Request, id: INodeNo, handle: FileHandle, data_only: bool, reply: ReplyEmpty) {
        self.fsync(request, id, handle, data_only, reply);
    }

    fn syncfs(&self, request: &Request, id: INodeNo, reply: ReplyEmpty) {
        self.sync(request, id, |root| Ok(fs::syncfs(root)?), reply);
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(FileHandle(self.listings.open()), FopenFlags::empty());
    }

    fn readdir(&self, _: &Request, id: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        match self.inspect(id, |dir| self.listings.read(handle.0, dir, offset, &mut reply)) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error),
        }
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.listings.release(handle.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, id: INodeNo, reply: ReplyStatfs) {
        replies::statfs(reply, self.inspect(id, |file| self.files.describe_disk(file)));
    }

    fn getxattr(&self, _: &Request, id: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        replies::xattr(reply, size, |buffer| self.inspect(id, |file| reads::xattr(file, name, buffer)));
    }

    fn listxattr(&self, _: &Request, id: INodeNo, size: u32, reply: ReplyXattr) {
        replies::xattr(reply, size, |buffer| self.inspect(id, |file| reads::xattr_names(file, buffer)));
    }

    fn setxattr(
        &self,
        request: &Request,
        id: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let set = || self.files.set_xattr(Caller::of(request), id.0, name, value, flags.bits().cast_unsigned());
        replies::empty(reply, self.grow(set));
    }

    fn removexattr(&self, request: &Request, id: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        replies::empty(reply, self.gate.run(|| self.files.remove_xattr(Caller::of(request), id.0, name)));
    }

    fn interrupt(&self, _: &Request, _: RequestId) -> Result<(), Errno> {
        Err(Errno::ENOSYS)
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // After ENOSYS, kernels before 5.8 would no longer write mapped pages back at a close.
        reply.ok();
    }

    fn poll(&self, _: &Request, _: INodeNo, _: FileHandle, _: PollEvents, _: Option<PollNotifier>, reply: ReplyPoll) {
        reply.error(Errno::ENOSYS);
    }

    fn copy_file_range(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u64,
        _: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        reply.error(Errno::ENOSYS);
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        _: u32,
        _: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }
}
