//! The free space that a copy may take. Filling a file system to find that out would harm its other users.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;

use cairn_client_protocol::api::agent::ONLY_IN_RESERVE;
use rustix::fs::fstatvfs;

const MIB: u64 = 1 << 20;
/// Largest reserve, in bytes. A node leaves as much by default, so the reserve stops no save that the node would take.
const RESERVE_BYTES_MAX: u64 = 64 * MIB;
/// The reserve of a small file system is this fraction of its size.
const RESERVE_DIVISOR: u64 = 16;

/// The treatment of the space that is set aside for a running program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserve {
    /// Leave it free.
    Kept,
    /// Use it, because no program depends on it.
    Usable,
}

impl Reserve {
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
    fn measure(self, file: impl AsFd) -> io::Result<(u64, u64)> {
        let disk = fstatvfs(file)?;
        let size = disk.f_blocks.saturating_mul(disk.f_frsize);
        // Some file systems report no sizes.
        let free = if size == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) };
        Ok((free, if self == Self::Kept { RESERVE_BYTES_MAX.min(size / RESERVE_DIVISOR) } else { 0 }))
    }
}
