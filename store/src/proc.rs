//! The kernel's `/proc`. No other module names a path in it.
//!
//! - this file: descriptors, and facts about the machine;
//! - `process`: processes and threads; `mounts`: the table of mounts.
//!
//! Paths and the names of programs need not be UTF-8, and a process can exit between any two reads.

mod mounts;
mod process;

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

pub use mounts::{MOUNT_TABLE, Mount, mounts};
pub use process::{Process, SharedMap, Stat};

/// The running program, even if an upgrade has replaced its file.
pub const OWN_PROGRAM: &str = "/proc/self/exe";

const ROOT: &str = "/proc";
/// Size of the first read of a file, in bytes. The kernel returns at most a page at a time.
const FIRST_READ_BYTES: usize = 4096;

/// Returns a path that leads to exactly this inode, even if it is deleted, covered by a mount, or a symbolic link.
pub fn descriptor_path(file: &impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

/// Returns the [id](Mount::id) of the mount that an open file is on, without a request to its file system.
pub fn mount_id(file: &impl AsFd) -> io::Result<Option<u64>> {
    let details = Process::own().read(&format!("fdinfo/{}", file.as_fd().as_raw_fd()))?;
    Ok(field(&details, "mnt_id").and_then(|id| id.parse().ok()))
}

/// Reads a file about the machine, such as `meminfo` or `sys/kernel/osrelease`, without its last line break.
pub fn read(file: &str) -> io::Result<String> {
    read_text(&Path::new(ROOT).join(file))
}

/// Returns the value of `key` in a text whose lines have the form `KEY: VALUE`.
pub fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| Some(line.strip_prefix(key)?.trim_start().strip_prefix(':')?.trim()))
}

/// Works like [`field`] for an amount of memory, and returns it in bytes.
pub fn bytes_field(text: &str, key: &str) -> Option<u64> {
    field(text, key)?.strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Reads a file. These files state no size, so [`std::fs::read`] would begin with a few bytes at a time.
fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(FIRST_READ_BYTES);
    File::open(path)?.take(u64::MAX).read_to_end(&mut bytes).map(|_| bytes)
}

fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read_bytes(path)?).trim_end_matches('\n').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_by_its_whole_key() {
        let text = "model name\t: A: B\nmodel\t: 7\nVmHWM:\t    12 kB";
        assert_eq!(["model", "model name", "Vm"].map(|key| field(text, key)), [Some("7"), Some("A: B"), None]);
        assert_eq!(bytes_field(text, "VmHWM"), Some(12 << 10));
    }
}
