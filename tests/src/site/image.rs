//! File system images that can be mounted, shut down and remounted. The mounts are in the caller's private namespace
//! and disappear with it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::wait::within;

/// Default image size in bytes, well above the minimum for XFS. The file is sparse.
const BYTES: u64 = 2 << 30;

/// Time to wait for a busy mount to become unused.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// A file system in an image file.
pub struct Image {
    file: PathBuf,
    at: PathBuf,
    mounted: bool,
}

impl Image {
    /// Creates an image with the file system `fs`, ext4 or xfs, and mounts it at `at`.
    pub fn make(file: PathBuf, at: &Path, fs: &str, bytes: Option<u64>) -> anyhow::Result<Self> {
        std::fs::File::create(&file)?.set_len(bytes.unwrap_or(BYTES))?;
        std::fs::create_dir_all(at)?;
        let mkfs = format!("mkfs.{fs}");
        run(Command::new(&mkfs).arg("-q").arg(&file))?;
        let mut image = Self { file, at: at.to_owned(), mounted: false };
        image.mount()?;
        Ok(image)
    }

    /// Mounts the image, which replays its journal. The loop device is released on unmount.
    pub fn mount(&mut self) -> anyhow::Result<()> {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.file).arg(&self.at))?;
        self.mounted = true;
        Ok(())
    }

    /// Unmounts the image. Fails if it stays busy.
    pub fn unmount(&mut self) -> anyhow::Result<()> {
        let mut why = None;
        // A client may briefly keep a spool file open.
        let gone = within(UNMOUNT_TIMEOUT, "the mount is no longer busy", || {
            why = run(Command::new("umount").arg(&self.at)).err();
            Ok(why.is_none().then_some(()))
        });
        gone.map_err(|error| why.unwrap_or(error))?;
        self.mounted = false;
        Ok(())
    }

    /// Shuts the file system down. Nothing more reaches the disk, not even the journal entries that are in memory.
    pub fn shut_down(&self) -> anyhow::Result<()> {
        // One ioctl serves both file systems: EXT4_IOC_SHUTDOWN equals XFS_IOC_GOINGDOWN. Without -f, the journal is
        // not flushed.
        run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.at))
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        if self.mounted {
            // A lazy unmount completes when the last user is gone.
            let _ = Command::new("umount").arg("-l").arg(&self.at).status();
        }
    }
}

/// Returns the reason to skip a test if a tool for `fs` is missing.
pub fn skip_reason(fs: &str) -> Option<String> {
    let tools = [format!("mkfs.{fs}"), "xfs_io".into(), "mount".into()];
    let found = |tool: &String| Command::new(tool).arg("-V").output().is_ok();
    let missing: Vec<String> = tools.into_iter().filter(|tool| !found(tool)).collect();
    (!missing.is_empty()).then(|| format!("{} not found: apt-get install e2fsprogs xfsprogs", missing.join(", ")))
}

/// Runs a tool, and fails with its messages unless it succeeds.
pub fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
