//! Converts the arguments of the kernel's requests.

use std::ffi::OsStr;

use fuser::{FileType, FopenFlags, INodeNo, Mode, OpenAccMode, OpenFlags, Request};
use rustix::fs::{self, OFlags};

use super::caller::Caller;
use super::descriptors::Access;
use super::nodes::Name;
use super::passthrough::Creation;

/// Open flag with which closing a file writes its mapped pages back. Other files close without that delay.
pub(super) const FLUSH_ON_CLOSE: OFlags = OFlags::NONBLOCK;

pub(super) fn entry(dir: INodeNo, name: &OsStr) -> Name<'_> {
    Name { parent: dir.0, name }
}

pub(super) fn creation(request: &Request, mode: Mode, umask: Mode) -> Creation {
    Creation { caller: Caller::of(request), mode: mode.bits().into(), umask: umask.bits().into() }
}

pub(super) fn file_type(kind: FileType) -> fs::FileType {
    match kind {
        FileType::RegularFile => fs::FileType::RegularFile,
        FileType::Directory => fs::FileType::Directory,
        FileType::Symlink => fs::FileType::Symlink,
        FileType::NamedPipe => fs::FileType::Fifo,
        FileType::Socket => fs::FileType::Socket,
        FileType::CharDevice => fs::FileType::CharacterDevice,
        FileType::BlockDevice => fs::FileType::BlockDevice,
    }
}

pub(super) fn access(flags: OpenFlags) -> Access {
    match flags.acc_mode() {
        OpenAccMode::O_RDONLY => Access::Read,
        OpenAccMode::O_WRONLY => Access::Write,
        OpenAccMode::O_RDWR => Access::ReadWrite,
    }
}

pub(super) fn caching(flags: OpenFlags) -> FopenFlags {
    let mut caching = FopenFlags::FOPEN_KEEP_CACHE;
    caching.set(FopenFlags::FOPEN_NOFLUSH, flags.0.cast_unsigned() & FLUSH_ON_CLOSE.bits() == 0);
    caching
}
