//! A power cut after a process was killed, simulated by shutting down an ext4 image without flushing its journal.
//! Needs root.

use std::ffi::OsStr;
use std::process::Command;

use cairn_skip::skipped;

use super::*;

/// A file system in a file, mounted at `at`.
struct Image {
    file: PathBuf,
    at: PathBuf,
}

impl Image {
    /// Creates and mounts the image. Prints a notice and returns `None` if that is not possible here.
    fn make(dir: &Path) -> Option<Self> {
        let image = Self { file: dir.join("image"), at: dir.join("disk") };
        File::create(&image.file).unwrap().set_len(64 << 20).unwrap();
        fs::create_dir(&image.at).unwrap();
        let made = tool("mkfs.ext4", [OsStr::new("-q"), image.file.as_os_str()])
            .and_then(|()| tool("xfs_io", ["-V"]))
            .and_then(|()| image.mount());
        made.map_err(|why| skipped(format!("no file system to shut down (needs root, e2fsprogs, xfsprogs): {why}")))
            .ok()?;
        Some(image)
    }

    fn mount(&self) -> Result<(), String> {
        tool("mount", ["-o".as_ref(), "loop".as_ref(), self.file.as_os_str(), self.at.as_os_str()])
    }

    fn unmount(&self) -> Result<(), String> {
        tool("umount", [&self.at])
    }

    /// Discards everything that was not fsynced, closes the log, and remounts the image.
    fn cut_power_under(&self, log: WalLog) {
        tool("xfs_io", ["-x".as_ref(), "-c".as_ref(), "shutdown".as_ref(), self.at.as_os_str()]).unwrap();
        drop(log);
        self.unmount().unwrap();
        self.mount().unwrap();
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let _ = self.unmount();
    }
}

fn tool<A: AsRef<OsStr>>(name: &str, args: impl IntoIterator<Item = A>) -> Result<(), String> {
    let output = Command::new(name).args(args).output().map_err(|e| format!("{name}: {e}"))?;
    let failed = || format!("{name}: {}", String::from_utf8_lossy(&output.stderr));
    output.status.success().then_some(()).ok_or_else(failed)
}

/// Other nodes rely on every entry that a node reports after opening its log.
#[tokio::test]
async fn entries_visible_after_open_survive_a_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let Some(image) = Image::make(dir.path()) else { return };
    let (made, path) = (dir.path().join("made"), image.at.join("log"));
    let mut log = open(&made).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    log.blocking_append(ticks(1, 0..50)).await.unwrap();
    let before = content(&mut log).await.unwrap();
    drop(log);
    // Imitate a process that was killed between its writes and their fsync.
    fs::create_dir(&path).unwrap();
    for chunk in chunks(&made) {
        fs::copy(&chunk, path.join(chunk.file_name().unwrap())).unwrap();
    }
    let mut log = open(&path).unwrap();
    assert_eq!(content(&mut log).await.unwrap(), before);
    image.cut_power_under(log);
    assert_eq!(content(&mut open(&path).unwrap()).await.unwrap(), before);
}
