//! The file system that `node.dir` is on, or will be on when it is created.

use std::io;
use std::path::Path;

/// `f_type` and name of each in-memory file system (`statfs(2)`).
const IN_MEMORY: [(u32, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];

/// Returns the size of the file system, in bytes.
pub(super) fn file_system_bytes(dir: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(existing(dir)).map_err(|e| {
        io::Error::other(format!("cannot determine the size of the file system of {}: {e}", dir.display()))
    })?;
    Ok(found.f_blocks.saturating_mul(found.f_frsize))
}

/// Returns the name of the file system if it keeps files in memory.
pub(super) fn in_memory(dir: &Path) -> Option<&'static str> {
    let found = rustix::fs::statfs(existing(dir)).ok()?;
    // The field has the width of a machine word and is signed on some platforms.
    name_in_memory(found.f_type as u32)
}

fn name_in_memory(kind: u32) -> Option<&'static str> {
    IN_MEMORY.iter().find(|(known, _)| *known == kind).map(|(_, name)| *name)
}

fn existing(dir: &Path) -> &Path {
    dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tmpfs_and_ramfs_count_as_in_memory() {
        let ext4 = 0xef53;
        assert_eq!([0x0102_1994, 0x8584_58f6, ext4].map(name_in_memory), [Some("tmpfs"), Some("ramfs"), None]);
        assert_eq!(in_memory(Path::new("/proc/no/such/folder")), None);
        let shared = Path::new("/dev/shm");
        if shared.is_dir() {
            assert_eq!(in_memory(&shared.join("not/made/yet")), Some("tmpfs"));
        }
    }
}
