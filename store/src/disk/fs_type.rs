//! The file systems whose behaviour Cairn knows.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{StatFs, fstatfs, statfs};

/// The type of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant is a name")]
pub enum FsType {
    Bcachefs,
    Btrfs,
    Ext4,
    F2fs,
    Fuse,
    Nfs,
    Overlay,
    Ramfs,
    Smb,
    Tmpfs,
    Xfs,
    Zfs,
    Other,
}

impl FsType {
    /// Returns the type of an open file's file system.
    pub fn of(file: impl AsFd) -> io::Result<Self> {
        Ok(Self::new(&fstatfs(file)?))
    }

    /// Returns the type of the file system at `path`.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::new(&statfs(path)?))
    }

    /// Returns whether file times are known to follow writes. Network and FUSE file systems may report
    /// cached or constant times.
    pub fn has_local_times(self) -> bool {
        !matches!(self, Self::Fuse | Self::Nfs | Self::Ramfs | Self::Smb | Self::Other)
    }

    fn new(system: &StatFs) -> Self {
        // The field has the width of a machine word, and is signed on some platforms.
        match system.f_type as u32 {
            0xca45_1a4e => Self::Bcachefs,
            0x9123_683e => Self::Btrfs,
            0xef53 => Self::Ext4,
            0xf2f5_2010 => Self::F2fs,
            0x6573_5546 => Self::Fuse,
            0x6969 => Self::Nfs,
            0x794c_7630 => Self::Overlay,
            0x8584_58f6 => Self::Ramfs,
            0xfe53_4d42 | 0xff53_4d42 => Self::Smb,
            0x0102_1994 => Self::Tmpfs,
            0x5846_5342 => Self::Xfs,
            0x2fc1_2fc1 => Self::Zfs,
            _ => Self::Other,
        }
    }
}
