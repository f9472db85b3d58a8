//! The free space that a copy may take. Filling a file system to find that out would harm its other users.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cairn_client_protocol::api::agent::ONLY_IN_RESERVE;
use cairn_store::plan::room::program_reserve;
use rustix::fs::{fstatvfs, statvfs};

const MIB: u64 = 1 << 20;

/// The treatment of the space that is set aside for a running program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserve {
    /// Leave it free.
    Kept,
    /// Use it, because no program depends on it.
    Usable,
}

impl Reserve {
    /// Returns the reserve of the directory `dir`, while a program runs on the files at `state`.
    pub fn of(dir: &Path, state: &Path) -> Self {
        let device = |path: &Path| path.metadata().ok().map(|there| there.dev());
        let (Ok(one), Ok(other)) = (statvfs(dir), statvfs(state)) else { return Self::Kept };
        // Subvolumes, datasets and overlays have devices of their own, but report the space that they share.
        let shares_space = one.f_blocks == other.f_blocks || one.f_bavail == other.f_bavail;
        if shares_space || device(dir) == device(state) { Self::Kept } else { Self::Usable }
    }

    /// Returns the number of bytes that may be written to the file system of `file`.
    pub fn room(self, file: impl AsFd) -> io::Result<u64> {
        self.measure(file).map(|(free, reserve)| free.saturating_sub(reserve))
    }

    /// Checks that `bytes` fit into that room. The error has the kind `StorageFull`, and states the need.
    pub fn check(self, file: impl AsFd, bytes: u64) -> io::Result<()> {
        let (free, reserve) = self.measure(file)?;
        if bytes == 0 || free.saturating_sub(reserve) >= bytes {
            return Ok(());
        }
        let beside = match reserve.div_ceil(MIB) {
            0 => String::new(),
            reserve if free >= bytes => format!(", {ONLY_IN_RESERVE} of {reserve} MiB"),
            reserve => format!(" and the program's reserve of {reserve} MiB"),
        };
        let bytes = bytes.div_ceil(MIB);
        Err(io::Error::new(ErrorKind::StorageFull, format!("No space left on device for {bytes} MiB{beside}")))
    }

    /// Returns the free bytes, and those that must stay free.
    pub(crate) fn measure(self, file: impl AsFd) -> io::Result<(u64, u64)> {
        let disk = fstatvfs(file)?;
        let size = disk.f_blocks.saturating_mul(disk.f_frsize);
        // Some file systems report no sizes.
        let free = if size == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) };
        Ok((free, if self == Self::Kept { program_reserve(size) } else { 0 }))
    }
}
