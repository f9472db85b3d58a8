//! The file systems on which a state and its reference lie, and their first files.

use std::fs;
use std::path::{Path, PathBuf};

use cairn_tests::files;
use cairn_tests::mounts::{self, Mount};
use tempfile::TempDir;

/// The parent of the directories that systemd gives to the instances of the unit.
const STATE_DIRECTORIES: &str = "/var/lib/cairn-run";
const TMPFS_BYTES: u64 = 512 << 20;
/// The sizes of the largest first file. They decide whether a version travels in a message, whole, or as a patch.
const LARGEST_BYTES: [u64; 3] = [40_000, 1_500_000, 9_000_000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Ext4,
    Xfs,
    Btrfs,
    Tmpfs,
    /// An overlay as under Docker. The first files are in its lower layer.
    Overlay,
    /// An overlay whose upper layer is on another file system.
    SplitOverlay,
    /// The unit's `StateDirectory=`, where the test has mounted a file system before the machine booted.
    StateDirectory,
}

/// A state and a reference with equal files.
pub(super) struct Disk {
    pub(super) state: PathBuf,
    pub(super) reference: PathBuf,
    mount_point: PathBuf,
    mounts: Vec<Mount>,
    home: TempDir,
}

impl Disk {
    /// Returns `None` if the test is skipped.
    pub(super) fn create(kind: Kind, is_single_file: bool, seed: u64) -> Option<Self> {
        let parent = if kind == Kind::StateDirectory { STATE_DIRECTORIES.into() } else { std::env::temp_dir() };
        let home = tempfile::Builder::new().prefix("reftest").tempdir_in(parent.canonicalize().unwrap()).unwrap();
        let root = home.path().join("disk");
        let is_overlay = matches!(kind, Kind::Overlay | Kind::SplitOverlay);
        let base = if is_overlay { home.path().join("layers") } else { root.clone() };
        let mut mounts = match kind {
            Kind::Ext4 | Kind::Overlay | Kind::SplitOverlay => vec![ext4(&base)?],
            Kind::Xfs => vec![Mount::xfs(&base)?],
            Kind::Btrfs => vec![Mount::formatted(&base, "mkfs.btrfs", &[])?],
            Kind::Tmpfs => vec![Mount::small(&base, TMPFS_BYTES)?],
            Kind::StateDirectory => Vec::new(),
        };
        if is_overlay {
            let [lower, top] = ["lower", "top"].map(|name| base.join(name));
            populate(&lower, is_single_file, seed);
            if kind == Kind::SplitOverlay {
                mounts.push(Mount::small(&top, TMPFS_BYTES)?);
            }
            mounts.push(Mount::overlay(&lower, &top, &root)?);
        } else {
            populate(&root, is_single_file, seed);
        }
        let [state, reference] = ["state", "reference"].map(|name| root.join(name));
        let mount_point = if kind == Kind::StateDirectory { parent } else { root };
        Some(Self { state, reference, mount_point, mounts, home })
    }

    /// Returns a directory outside the state in which the agent and the program may write.
    pub(super) fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns the name of the segment, which is also that of the unit's instance.
    pub(super) fn name(&self) -> &str {
        self.home().file_name().unwrap().to_str().unwrap()
    }

    /// Drops the cached inodes of the agent's mount, and of the file system below it.
    pub(super) fn forget_inodes(&self) {
        if mounts::count(&self.state) > 0 {
            mounts::forget_inodes(&self.state);
        }
        mounts::forget_inodes(&self.mount_point);
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        mounts::clear(&self.state);
        self.mounts.drain(..).rev().for_each(drop);
    }
}

pub(super) fn ext4(at: &Path) -> Option<Mount> {
    Mount::formatted(at, "mkfs.ext4", &["-E", "lazy_journal_init"])
}

fn populate(root: &Path, is_single_file: bool, seed: u64) {
    let largest = LARGEST_BYTES[seed as usize % LARGEST_BYTES.len()];
    for side in ["state", "reference"] {
        let dir = root.join(side);
        fs::create_dir_all(&dir).unwrap();
        files::random(&dir, "a", largest, largest);
        if is_single_file {
            continue;
        }
        fs::create_dir_all(dir.join("d/d")).unwrap();
        for (name, size) in [("b", 8192), ("d/a", 30_001), ("d/d/a", 100)] {
            files::random(&dir, name, size, size);
        }
        // An overlay gives a file with a second name another inode number at its first write.
        fs::hard_link(dir.join("d/a"), dir.with_extension("link")).unwrap();
    }
}
