//! Recognises a running package manager. Many packages stop their unit before they are unpacked, and start it minutes later.

use std::os::unix::fs::MetadataExt;

use cairn_store::proc;
use rustix::fs::{major, minor};

/// The files that dpkg, apt and rpm lock while they change packages.
const LOCKS: [&str; 4] = [
    "/var/lib/dpkg/lock",
    "/var/lib/dpkg/lock-frontend",
    "/var/lib/rpm/.rpm.lock",
    "/usr/lib/sysimage/rpm/.rpm.lock",
];

/// Reads the kernel's list of locks, because a trial lock could fail the package manager.
pub(super) fn are_being_changed() -> bool {
    let held = proc::read("locks").unwrap_or_default();
    LOCKS.iter().filter_map(|path| std::fs::metadata(path).ok()).any(|file| {
        let (device, inode) = (file.dev(), file.ino());
        // On btrfs and overlayfs, `stat` shows another device than that list.
        let is_anonymous = major(device) == 0;
        let id = if is_anonymous {
            format!(":{inode} ")
        } else {
            format!(" {:02x}:{:02x}:{inode} ", major(device), minor(device))
        };
        held.lines().any(|line| line.contains(" WRITE ") && line.contains(&id))
    })
}
