//! Mounts for tests: small file systems, read-only ones, and files with a bad sector. Mounting requires root.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::peer::Peer;
use crate::{Run, skipped};

/// A mount, which is unmounted when dropped.
pub struct Mount {
    at: PathBuf,
    /// Process whose memory file provides the read errors.
    process: Option<Child>,
}

impl Mount {
    /// Creates `at` and mounts a file system of `bytes` bytes there. If mounting is not allowed, reports the test as
    /// skipped and returns `None`.
    pub fn small(at: &Path, bytes: u64) -> Option<Self> {
        std::fs::create_dir_all(at).expect("the mount point can be created");
        let options = format!("size={bytes},mode=0755");
        mount(&["-t".as_ref(), "tmpfs".as_ref(), "-o".as_ref(), options.as_ref(), "tmpfs".as_ref()], at, None)
    }

    /// Mounts `dir` read-only at `at`.
    pub fn read_only(dir: &Path, at: &Path) -> Option<Self> {
        std::fs::create_dir_all(at).expect("the mount point can be created");
        // A remount at `at` would fail if a process had just opened a file there. A bind mount inherits the flag.
        let unused = tempfile::tempdir().expect("a temporary directory");
        let _read_only = mount(&["--bind".as_ref(), "--read-only".as_ref(), dir.as_os_str()], unused.path(), None)?;
        mount(&["--bind".as_ref(), unused.path().as_os_str()], at, None)
    }

    /// Mounts a new XFS file system, which can share space between files.
    pub fn xfs(at: &Path) -> Option<Self> {
        Self::formatted(at, "mkfs.xfs", &["-m", "reflink=1"])
    }

    /// Mounts a new file system that the program `mkfs` creates. Its image is a sparse file beside `at`.
    pub fn formatted(at: &Path, mkfs: &str, options: &[&str]) -> Option<Self> {
        let mut mkfs = Peer::command(mkfs)?;
        let image = at.with_extension("image");
        std::fs::create_dir_all(at).expect("the mount point can be created");
        // The smallest size that mkfs.xfs accepts is 300 MB.
        std::fs::File::create(&image).and_then(|file| file.set_len(512 << 20)).expect("the image can be created");
        Run::of(mkfs.arg("-q").args(options).arg(&image)).expect(0);
        let mounted = mount(&["-o".as_ref(), "loop".as_ref(), image.as_os_str()], at, None);
        std::fs::remove_file(&image).expect("the image can be removed");
        mounted
    }

    /// Mounts an overlay of `lower`, whose changes go below `top`. Its inode numbers can change.
    pub fn overlay(lower: &Path, top: &Path, at: &Path) -> Option<Self> {
        let [upper, work] = ["upper", "work"].map(|name| top.join(name));
        for dir in [&upper, &work, at] {
            std::fs::create_dir_all(dir).expect("the directory can be created");
        }
        let layers = format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
        let options = format!("xino=off,index=off,redirect_dir=on,{layers}");
        mount(&["-t", "overlay", "-o", &options, "overlay"].map(OsStr::new), at, None)
    }

    /// Mounts over the file `at` so that reading it fails with EIO, like a bad sector.
    pub fn unreadable(at: &Path) -> Option<Self> {
        // Address 0 is never mapped, so reading a process's memory file at offset 0 fails with EIO.
        let process = Command::new("sleep").arg("600").stdin(Stdio::null()).spawn().expect("sleep starts");
        let memory = PathBuf::from(format!("/proc/{}/mem", process.id()));
        mount(&["--bind".as_ref(), memory.as_os_str()], at, Some(process))
    }

    /// Makes every write to this file system hang, until the result is dropped.
    pub fn freeze(&self) -> Frozen<'_> {
        assert_eq!(
            count(&self.at.canonicalize().expect("a mount point")),
            1,
            "only the test's own mount may be frozen"
        );
        Run::of(Command::new("fsfreeze").arg("--freeze").arg(&self.at)).expect(0);
        Frozen(self)
    }

    /// Returns the free space in bytes.
    pub fn free(&self) -> u64 {
        let found = rustix::fs::statvfs(&self.at).expect("a file system");
        found.f_bavail * found.f_frsize
    }

    /// Creates a file that uses all free space except `left` bytes.
    pub fn fill(&self, name: &str, left: u64) -> PathBuf {
        let path = self.at.join(name);
        let file = std::fs::File::create(&path).expect("the file can be created");
        let flags = rustix::fs::FallocateFlags::empty();
        rustix::fs::fallocate(&file, flags, 0, self.free().saturating_sub(left)).expect("the space can be allocated");
        path
    }
}

/// A frozen file system. Drop this before the processes that use it, because they cannot exit meanwhile.
pub struct Frozen<'a>(&'a Mount);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0.at).status();
    }
}

/// Returns whether an agent can mount its state, and the test can remove that mount. If not, reports the test as
/// skipped.
pub fn can_use_fuse() -> bool {
    if let Err(error) = std::fs::File::options().read(true).write(true).open("/dev/fuse") {
        skipped(format_args!("cannot open /dev/fuse: {error}"));
        return false;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    Peer::command("fusermount3").is_some() && Mount::small(dir.path(), 4096).is_some()
}

/// Returns the number of file systems that are mounted at `at`, without accessing them.
pub fn count(at: &Path) -> usize {
    let table = std::fs::read_to_string("/proc/self/mounts").expect("the table of mounts");
    table.lines().filter(|line| line.split(' ').nth(1).map(Path::new) == Some(at)).count()
}

/// Drops the unused cached names and inodes of the one file system that is mounted at `at`, as memory pressure does.
pub fn forget_inodes(at: &Path) {
    let remount = ["--internal-only", "--options-mode", "ignore", "-o", "remount"];
    Run::of(Command::new("mount").args(remount).arg(at)).expect(0);
}

/// Unmounts everything at `at`, such as the mount of a killed agent.
pub fn clear(at: &Path) {
    (0..count(at)).for_each(|_| detach(at));
}

/// Unmounts lazily, so that open files stay usable.
fn detach(at: &Path) {
    let _ = Command::new("umount").args(["--lazy", "--no-canonicalize"]).arg(at).stderr(Stdio::null()).status();
}

fn mount(args: &[&OsStr], at: &Path, process: Option<Child>) -> Option<Mount> {
    let mounted = Command::new("mount").args(args).arg(at).output();
    let mount = Mount { at: at.to_owned(), process };
    match mounted {
        Ok(output) if output.status.success() => Some(mount),
        why => {
            skipped(format_args!("cannot mount (needs root): {why:?}"));
            None
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        detach(&self.at);
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
