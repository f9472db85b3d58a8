//! Every operation that changes the files below. Each excludes a cut, records its change, and then performs it.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::Result;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use cairn_client_cut::{Change, Changing, Inode, Tracker};
use cairn_store::disk::FsType;
use cairn_store::proc::descriptor_path;
use fuser::TimeOrNow;
use rustix::fs::{
    self, AtFlags, CWD, FallocateFlags, FileType, Gid, Mode, OFlags, RenameFlags, StatVfs, Timespec, Timestamps, Uid,
    XattrFlags,
};
use rustix::io::Errno;

use super::caller::{self, Caller};
use super::descriptors::Access;
use super::inodes::{Inodes, inode_of};
use super::nodes::{Id, Name, ROOT};
use super::quota::Quota;

/// The extended attribute that holds the ACL of a file.
pub(super) const ACCESS_ACL: &str = "system.posix_acl_access";

/// The creator of a new entry, and the mode that it has requested.
#[derive(Clone, Copy)]
pub(super) struct Creation {
    pub(super) caller: Caller,
    pub(super) mode: u32,
    pub(super) umask: u32,
}

impl Creation {
    fn permissions(self) -> Mode {
        Mode::from_raw_mode(self.caller.restrict(self.mode))
    }
}

/// New attributes of a file. `None` leaves an attribute as it is.
#[derive(Default, PartialEq)]
pub(super) struct Attributes {
    pub(super) mode: Option<u32>,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    pub(super) size: Option<u64>,
    pub(super) atime: Option<TimeOrNow>,
    pub(super) mtime: Option<TimeOrNow>,
}

/// The writer of the files below one mount.
pub(super) struct Passthrough {
    inodes: Arc<Inodes>,
    tracker: Arc<Tracker>,
    quota: Option<Quota>,
    /// Whether a write sets the times of its file before it returns.
    has_local_times: bool,
}

impl Passthrough {
    pub(super) fn new(inodes: Arc<Inodes>, tracker: Arc<Tracker>, quota: Option<Quota>) -> Self {
        let has_local_times = inodes.file(ROOT, Access::Path).and_then(FsType::of).is_ok_and(FsType::has_local_times);
        Self { inodes, tracker, quota, has_local_times }
    }

    pub(super) fn describe_disk(&self, file: &File) -> Result<StatVfs> {
        let disk = fs::fstatvfs(file)?;
        let Some(quota) = &self.quota else { return Ok(disk) };
        quota.restrict(disk, self.tracker.change_count())
    }

    fn check_quota(&self, id: Id, offset: u64, length: u64) -> Result<()> {
        let Some(quota) = &self.quota else { return Ok(()) };
        let file = self.inodes.file(id, Access::Write)?;
        quota.admit(&file, offset..offset.saturating_add(length), self.tracker.change_count())
    }

    /// Runs an operation that may change the size or the modification time of `file`.
    fn modify<T>(&self, changing: &Changing<'_>, file: &File, operation: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.has_local_times { changing.trace(file, operation) } else { operation() }
    }

    /// Begins a change of the entries `names`.
    fn begin(&self, caller: Caller, names: &[Name<'_>]) -> Result<Changing<'_>> {
        caller.assume()?;
        let changing = self.tracker.begin();
        for name in names {
            changing.record(Change::Name(self.locate(&changing, name.parent)?, name.name));
        }
        Ok(changing)
    }

    /// Returns the inode under which to record a change of `id`.
    fn locate(&self, changing: &Changing<'_>, id: Id) -> Result<Inode> {
        self.inodes.inode(id).inspect(|inode| changing.locate(*inode, || self.inodes.path(id)))
    }

    /// Begins a change of the attributes of `id`.
    fn begin_attributes(&self, caller: Caller, id: Id) -> Result<Changing<'_>> {
        let changing = self.begin(caller, &[])?;
        changing.record(Change::Attributes(self.locate(&changing, id)?));
        Ok(changing)
    }

    /// Begins the creation of an inode in `dir`.
    fn begin_creation(&self, creation: Creation, dir: &File, names: &[Name<'_>]) -> Result<Changing<'_>> {
        caller::set_umask(creation.umask)?;
        if creation.mode & libc::S_ISGID == 0 {
            return self.begin(creation.caller, names);
        }
        self.begin(creation.caller.keeping_set_id_in(dir.metadata()?.gid()), names)
    }

    /// Creates a regular file in `parent`. Without a name, it is a temporary file that can be linked later.
    pub(super) fn create(&self, creation: Creation, parent: Id, name: Option<&OsStr>) -> Result<(Id, Metadata)> {
        self.inodes.check_room()?;
        let dir = self.inodes.file(parent, Access::Path)?;
        let entry = name.map(|name| Name { parent, name });
        let changing = self.begin_creation(creation, &dir, entry.as_slice())?;
        // The kernel has checked no permissions of an existing file, so none may be opened.
        let (path, flags) =
            name.map_or((".".as_ref(), OFlags::TMPFILE), |name| (name, OFlags::CREATE | OFlags::EXCL));
        let file = fs::openat(dir, path, flags | OFlags::RDWR | OFlags::CLOEXEC, creation.permissions())?;
        let (id, metadata) = self.inodes.remember(file.into(), Access::ReadWrite, entry)?;
        changing.record(Change::Created(inode_of(&metadata)));
        Ok((id, metadata))
    }

    /// Creates an entry without opening it.
    pub(super) fn make(
        &self,
        creation: Creation,
        name: Name<'_>,
        kind: FileType,
        device: u32,
    ) -> Result<(Id, Metadata)> {
        let dir = self.inodes.file(name.parent, Access::Path)?;
        let changing = self.begin_creation(creation, &dir, &[name])?;
        let mode = creation.permissions();
        match kind {
            FileType::Directory => fs::mkdirat(dir, name.name, mode)?,
            kind => fs::mknodat(dir, name.name, kind, mode, device.into())?,
        }
        let (id, metadata) = self.inodes.look_up(name)?;
        if metadata.is_file() {
            changing.record(Change::Created(inode_of(&metadata)));
        }
        Ok((id, metadata))
    }

    pub(super) fn symlink(&self, caller: Caller, name: Name<'_>, target: &Path) -> Result<(Id, Metadata)> {
        let _changing = self.begin(caller, &[name])?;
        fs::symlinkat(target, self.inodes.file(name.parent, Access::Path)?, name.name)?;
        self.inodes.look_up(name)
    }

    pub(super) fn link(&self, caller: Caller, id: Id, name: Name<'_>) -> Result<(Id, Metadata)> {
        let file = self.inodes.file(id, Access::Path)?;
        let dir = self.inodes.file(name.parent, Access::Path)?;
        let changing = self.begin(caller, &[name])?;
        changing.record(Change::Attributes(self.locate(&changing, id)?));
        // This follows only the link in /proc, even if `file` is a symbolic link itself.
        fs::linkat(CWD, descriptor_path(&file), dir, name.name, AtFlags::SYMLINK_FOLLOW)?;
        self.inodes.look_up(name)
    }

    pub(super) fn unlink(&self, caller: Caller, name: Name<'_>, flags: AtFlags) -> Result<()> {
        let _changing = self.begin(caller, &[name])?;
        self.inodes.unlink(name, flags)
    }

    pub(super) fn rename(&self, caller: Caller, from: Name<'_>, to: Name<'_>, flags: u32) -> Result<()> {
        let _changing = self.begin(caller, &[from, to])?;
        self.inodes.rename(from, to, RenameFlags::from_bits_retain(flags))
    }

    /// Writes `data`, or as much of it as fits on the disk. Returns the number of bytes.
    pub(super) fn write(&self, caller: Caller, id: Id, offset: u64, data: &[u8]) -> Result<usize> {
        self.check_quota(id, offset, data.len() as u64)?;
        self.write_all(caller, id, offset, data)
            .or_else(|_| self.write_with(caller, id, offset, data, File::write_at))
    }

    /// Writes mapped pages back. The kernel would take a short write for a complete one.
    pub(super) fn write_back(&self, id: Id, offset: u64, data: &[u8]) -> Result<usize> {
        if let Some(quota) = &self.quota {
            quota.count(&*self.inodes.file(id, Access::Write)?, offset..offset.saturating_add(data.len() as u64))?;
        }
        self.write_all(Caller::agent(), id, offset, data)
    }

    fn write_all(&self, caller: Caller, id: Id, offset: u64, data: &[u8]) -> Result<usize> {
        let write = || self.write_with(caller, id, offset, data, File::write_all_at);
        self.inodes.deletions.retry_if_full(write).map(|()| data.len())
    }

    fn write_with<T>(
        &self,
        caller: Caller,
        id: Id,
        offset: u64,
        data: &[u8],
        write: fn(&File, &[u8], u64) -> Result<T>,
    ) -> Result<T> {
        let file = self.inodes.file(id, Access::Write)?;
        self.tracker.throttle(data.len());
        let changing = self.begin(caller, &[])?;
        changing.record(Change::Bytes(self.locate(&changing, id)?, offset..offset.saturating_add(data.len() as u64)));
        self.modify(&changing, &file, || write(&file, data, offset))
    }

    pub(super) fn allocate(&self, caller: Caller, id: Id, offset: u64, length: u64, mode: u32) -> Result<()> {
        let mode = FallocateFlags::from_bits_retain(mode);
        let zeroing = FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
        if !(zeroing | FallocateFlags::KEEP_SIZE).contains(mode) {
            return Err(Errno::OPNOTSUPP.into());
        }
        if !mode.contains(FallocateFlags::PUNCH_HOLE) {
            self.check_quota(id, offset, length)?;
        }
        let file = self.inodes.file(id, Access::Write)?;
        let changing = self.begin_attributes(caller, id)?;
        if mode.intersects(zeroing) {
            changing.record(Change::Bytes(self.locate(&changing, id)?, offset..offset.saturating_add(length)));
        }
        self.modify(&changing, &file, || Ok(fs::fallocate(&file, mode, offset, length)?))
    }

    /// Applies `new`. With `clears_set_id`, a truncation also clears the set-id bits.
    pub(super) fn set_attributes(
        &self,
        caller: Caller,
        id: Id,
        new: &Attributes,
        clears_set_id: bool,
    ) -> Result<Metadata> {
        let file = self.inodes.file_as_opened(id)?;
        let changing = self.begin_attributes(caller, id)?;
        // An empty request stands for `chown(-1, -1)`, or precedes a write to a set-id file. Both clear those bits.
        if new.uid.is_some() || new.gid.is_some() || *new == Attributes::default() {
            let old = file.metadata()?;
            self.check_clearing_set_id(caller, id, &old)?;
            caller.keeping_set_id_in(old.gid()).assume()?;
            fs::chownat(&file, "", new.uid.map(Uid::from_raw), new.gid.map(Gid::from_raw), AtFlags::EMPTY_PATH)?;
        }
        if let Some(size) = new.size {
            changing.record(Change::Bytes(self.locate(&changing, id)?, size..u64::MAX));
            caller.keeping_set_id(!clears_set_id).assume()?;
            let writable = self.inodes.file(id, Access::Write)?;
            self.modify(&changing, &writable, || writable.set_len(size))?;
        }
        if let Some(mode) = new.mode {
            caller.keeping_set_id(true).assume()?;
            fs::chmod(descriptor_path(&file), Mode::from_raw_mode(mode))?;
        }
        // A truncation has set the time already, which only the owner may do separately.
        let mtime = new.mtime.filter(|time| new.size.is_none() || *time != TimeOrNow::Now);
        if new.atime.is_some() || mtime.is_some() {
            let times = Timestamps { last_access: timespec(new.atime), last_modification: timespec(mtime) };
            self.modify(&changing, &file, || {
                Ok(fs::utimensat(CWD, descriptor_path(&file), &times, AtFlags::empty())?)
            })?;
        }
        file.metadata()
    }

    /// Refuses to clear the set-id bits of another user's file, except for a write. The kernel does not check this.
    fn check_clearing_set_id(&self, caller: Caller, id: Id, old: &Metadata) -> Result<()> {
        let has_set_id = !old.is_dir() && old.mode() & (libc::S_ISUID | libc::S_ISGID) != 0;
        if has_set_id && !caller.may_change_mode(old.uid()) && !self.inodes.is_open_for_writing(id) {
            return Err(Errno::PERM.into());
        }
        Ok(())
    }

    pub(super) fn set_xattr(&self, caller: Caller, id: Id, name: &OsStr, value: &[u8], flags: u32) -> Result<()> {
        let file = self.inodes.file_as_opened(id)?;
        let caller = if name == ACCESS_ACL { caller.keeping_set_id_in(file.metadata()?.gid()) } else { caller };
        let _changing = self.begin_attributes(caller, id)?;
        Ok(fs::setxattr(descriptor_path(&file), name, value, XattrFlags::from_bits_retain(flags))?)
    }

    pub(super) fn remove_xattr(&self, caller: Caller, id: Id, name: &OsStr) -> Result<()> {
        let file = self.inodes.file(id, Access::Path)?;
        let _changing = self.begin_attributes(caller, id)?;
        Ok(fs::removexattr(descriptor_path(&file), name)?)
    }
}

fn timespec(time: Option<TimeOrNow>) -> Timespec {
    let convert = |duration| Timespec::try_from(duration).unwrap_or(Timespec { tv_sec: i64::MAX, tv_nsec: 0 });
    match time {
        None => Timespec { tv_sec: 0, tv_nsec: fs::UTIME_OMIT },
        Some(TimeOrNow::Now) => Timespec { tv_sec: 0, tv_nsec: fs::UTIME_NOW },
        Some(TimeOrNow::SpecificTime(time)) => {
            time.duration_since(UNIX_EPOCH).map_or_else(|before| -convert(before.duration()), convert)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_time_before_1970_has_positive_nanoseconds() {
        let time = TimeOrNow::SpecificTime(UNIX_EPOCH - Duration::from_millis(1200));
        assert_eq!(timespec(Some(time)), Timespec { tv_sec: -2, tv_nsec: 800_000_000 });
    }
}
