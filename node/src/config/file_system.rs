//! The file system that `node.dir` is on, or will be on when it is created.

use std::io;
use std::path::Path;

use cairn_store::disk::FsType;

/// Returns the size of the file system, in bytes.
pub(super) fn file_system_bytes(dir: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(existing(dir)).map_err(|e| {
        io::Error::other(format!("cannot determine the size of the file system of {}: {e}", dir.display()))
    })?;
    Ok(found.f_blocks.saturating_mul(found.f_frsize))
}

/// Returns the name of the file system if it keeps files in memory.
pub(super) fn in_memory(dir: &Path) -> Option<&'static str> {
    match FsType::at(existing(dir)).ok()? {
        FsType::Tmpfs => Some("tmpfs"),
        FsType::Ramfs => Some("ramfs"),
        _ => None,
    }
}

fn existing(dir: &Path) -> &Path {
    dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directory_has_the_file_system_of_its_parent() {
        assert_eq!(in_memory(Path::new("/proc/no/such/folder")), None);
        let shared = Path::new("/dev/shm");
        if shared.is_dir() {
            assert_eq!(in_memory(&shared.join("not/made/yet")), Some("tmpfs"));
        }
    }
}
