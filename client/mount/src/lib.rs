//! The FUSE file system of `--capture mount`. It covers the state directory while the command runs, passes every
//! operation to the plain files below, and reports each change to the [`Tracker`].
//!
//! Writes reach the files below before they return, so those files are always as `kill -9` would leave them. Only
//! stores into memory maps stay in the kernel, until a flush. The kernel also checks permissions, handles locks,
//! and caches data, attributes and names. The tracker finds the changes that other processes make below the mount.
//!
//! Without the kernel's writeback cache, a full disk fails the write itself, and a killed agent loses no write.
//!
//! Threads of the agent serve the mount, so that a commit crosses no further process. The agent itself must therefore
//! never access the mount. After a SIGKILL, the accessing thread would wait forever for the serving threads, and keep
//! the connection open.
//!
//! `docs/agent.md` lists the differences from the file system below. These further ones hardly concern a program:
//!
//! - On a full disk, a store into a mapped hole stops the program when the page is written back, and not with SIGBUS.
//! - Once deleted open files take half of the agent's descriptors, creating, renaming and deleting fail with `ENFILE`.
//! - A write clears the set-group-id bit of a non-executable file, even for a supplementary member of its group.
//! - On overlayfs, hard links of a lower layer become separate files at the mount, and not at their first change.
//!
//! | Module | Job |
//! |---|---|
//! | `attach`, `mountinfo` | mount, find, abort and unmount |
//! | `service`, `messages` | do that in the host's namespace, for an agent in a sandbox |
//! | `requests`, `arguments`, `replies` | translate between FUSE and `passthrough` |
//! | `gate` | admits requests until the mount is closed |
//! | `passthrough` | records and performs the changes |
//! | `inodes`, `nodes`, `descriptors` | find the file below for a request |
//! | `locks` | keeps processes that bypass the mount from the files in use |
//! | `overlay` | keeps overlayfs from splitting a file during a mount |
//! | `deletions` | lets a change on a full disk wait for the space of deleted files |
//! | `quota` | keeps the files within a size |
//! | `reads`, `listings` | read files and directories |
//! | `caller` | gives a serving thread the identity of the calling process |
//! | `flusher` | the helper process that writes the command's mapped pages through the mount |
//! | `allocator` | keeps unused buffers out of memory |
//! | `fsyncs`, `disk_syncs` | fsync with and without `--sync` |

#[cfg(target_env = "gnu")]
mod allocator;
mod arguments;
mod attach;
mod caller;
mod deletions;
mod descriptors;
mod disk_syncs;
pub mod flusher;
mod fsyncs;
mod gate;
mod inodes;
mod listings;
mod locks;
mod messages;
mod mountinfo;
mod nodes;
mod overlay;
mod passthrough;
mod quota;
mod reads;
mod replies;
mod requests;
mod service;

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use cairn_client_cut::{Inode, Tracker, Watch};
use cairn_client_protocol::fault::FileFault;
use cairn_store::proc;
use fuser::{Config, INodeNo, Notifier, Session, SessionACL};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::fs::{CWD, OFlags};
use rustix::io::Errno;

use self::attach::Attachment;
pub use self::attach::{abort, check, clear_stale};
use self::descriptors::{open_entry, reopen};
pub use self::fsyncs::Fsyncs;
use self::gate::Gate;
use self::inodes::Inodes;
pub use self::mountinfo::has_foreign_mount;
pub use self::overlay::copy_up_links;
use self::passthrough::Passthrough;
use self::quota::Quota;
pub use self::quota::SizeLimit;
use self::requests::{OnWriteError, Requests};
pub use self::service::run as serve;

/// Number of serving threads. Two remain for other requests while the disk is slow to sync. `fuser` allocates a
/// buffer of 16 MiB for each.
const THREADS: usize = disk_syncs::RUNNING_MAX + 2;
/// Interval at which the threads that wait for a commit are checked for SIGKILL, and the [`Watch`] is read.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 40_000_000 };
/// Longest wait at closing for the kernel to write back and release mapped files.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without writeback after which a file that is still open is taken to belong to an outside process.
const RELEASE_IDLE_MAX: Duration = Duration::from_millis(500);
/// Interval at which [`wait_until`] checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A mounted file system. Dropping it closes it.
pub struct Mount {
    attachment: Attachment,
    gate: Arc<Gate>,
    inodes: Arc<Inodes>,
    fsyncs: Option<Arc<Fsyncs>>,
    /// `None` until the mount is served.
    kernel: Option<Notifier>,
    /// Event that ends the watching thread.
    stop: Arc<OwnedFd>,
    closed: Once,
}

impl Mount {
    /// Covers the directory `below`, which was opened at `path`. With `fsyncs`, an fsync waits there and does not
    /// reach the disk.
    pub fn new(
        path: &Path,
        below: File,
        tracker: Arc<Tracker>,
        watch: Option<Arc<Watch>>,
        fsyncs: Option<Arc<Fsyncs>>,
        on_write_error: OnWriteError,
        size_limit: Option<SizeLimit>,
    ) -> Result<Self, FileFault> {
        let fault = |error: io::Error| FileFault::new("mount", path, &error);
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let below = Arc::new(below);
        let inodes = Arc::new(Inodes::new(below.clone(), limit).map_err(fault)?);
        let quota = size_limit.map(|limit| Quota::new(below.clone(), limit));
        let files = Passthrough::new(inodes.clone(), tracker, quota);
        let stop = Arc::new(eventfd(0, EventfdFlags::CLOEXEC).map_err(|error| fault(error.into()))?);
        let (attachment, device) = Attachment::new(path, &below)?;
        let mut mount =
            Self { attachment, gate: Arc::default(), inodes, fsyncs, kernel: None, stop, closed: Once::new() };
        mount.serve(device, files, on_write_error).and_then(|()| mount.watch(watch)).map_err(fault)?;
        Ok(mount)
    }

    fn serve(&mut self, device: OwnedFd, files: Passthrough, on_write_error: OnWriteError) -> io::Result<()> {
        #[cfg(target_env = "gnu")]
        allocator::map_large_buffers();
        let requests =
            Requests::new(self.gate.clone(), self.inodes.clone(), files, self.fsyncs.clone(), on_write_error);
        let mut config = Config::default();
        config.n_threads = Some(THREADS);
        // The kernel decides which users have access.
        let session = Session::from_fd(requests, device, SessionACL::All, config)?;
        self.kernel = Some(session.notifier());
        let gate = self.gate.clone();
        thread::Builder::new().name("mount".into()).spawn(move || {
            if let Err(error) = session.run() {
                tracing::warn!(%error, "serving the mount failed");
            }
            gate.set_broken();
        })?;
        Ok(())
    }

    /// Starts the thread that detects two events for which the kernel sends no request: a lazy unmount, and SIGKILL
    /// for a thread that has already been interrupted by another signal. It also keeps `below` from overflowing.
    fn watch(&self, below: Option<Arc<Watch>>) -> io::Result<()> {
        let table = File::open(proc::MOUNT_TABLE)?;
        let attachment = self.attachment.clone();
        let gate = self.gate.clone();
        let fsyncs = self.fsyncs.clone();
        let stop = self.stop.clone();
        thread::Builder::new().name("mount-watch".into()).spawn(move || {
            loop {
                let mut events = [PollFd::new(&stop, PollFlags::IN), PollFd::new(&table, PollFlags::PRI)];
                let _ = poll(&mut events, Some(&CHECK_INTERVAL));
                let [stopped, table_changed] = events.map(|event| !event.revents().is_empty());
                if stopped {
                    return;
                }
                if table_changed && attachment.is_unmounted() {
                    gate.set_broken();
                }
                if let Some(below) = &below {
                    below.collect();
                }
                if let Some(fsyncs) = &fsyncs {
                    fsyncs.fail_killed(caller::is_being_killed);
                }
            }
        })?;
        Ok(())
    }

    /// Returns the files that are open for reading and writing. Only those can have a shared writable map.
    pub fn mappable(&self) -> Vec<Inode> {
        self.inodes.mappable()
    }

    /// Returns whether the mount has this file below open for writing.
    pub fn has_writer(&self, inode: Inode) -> bool {
        self.inodes.has_writer(inode)
    }

    /// Returns the paths of the files that the command still writes, although they were removed below the mount.
    pub fn displaced(&self, is_listed: impl Fn(Inode) -> bool) -> Vec<PathBuf> {
        self.inodes.displaced(is_listed)
    }

    /// Lets the command see a change that was made below the mount, once it opens the file again.
    pub fn refresh(&self, inode: Inode) {
        if let Some((kernel, id)) = self.kernel.as_ref().zip(self.inodes.set_outdated(inode)) {
            // A negative offset drops only the attributes. Dropping pages or names could wait for the serving threads.
            let _ = kernel.inval_inode(INodeNo(id), -1, 0);
        }
    }

    /// Waits until a serving thread has panicked, or the mount has been aborted, unmounted or closed.
    pub async fn until_broken(&self) {
        self.gate.until_broken().await;
    }

    /// Uncovers the plain files, which then hold every write of the processes that have exited. A process that still
    /// uses the mount can no longer change them. Blocks.
    pub fn close(&self) {
        self.closed.call_once(|| {
            let fail_fsyncs = || self.fsyncs.iter().for_each(|fsyncs| fsyncs.fail_all());
            fail_fsyncs();
            self.wait_for_releases();
            self.gate.close();
            fail_fsyncs();
            let _ = rustix::io::write(&self.stop, &1u64.to_ne_bytes());
            if let Err(error) = self.attachment.remove() {
                tracing::warn!(%error, "cannot unmount the state directory");
            }
            self.inodes.close_descriptors();
            self.gate.set_broken();
        });
    }

    /// Waits for the mapped pages of exited processes. Older kernels write them back after the exit, and release the
    /// file afterwards.
    fn wait_for_releases(&self) {
        let mut active_at = Instant::now();
        wait_until(RELEASE_TIMEOUT, || {
            if self.gate.take_writeback() {
                active_at = Instant::now();
            }
            self.mappable().is_empty() || active_at.elapsed() > RELEASE_IDLE_MAX
        });
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.close();
    }
}

/// Writes the dirty mapped pages of `file`, a path in the mount, to the file below. Does nothing unless the path
/// names a regular file. The agent's process must not call this.
///
/// This requests no commit. On older kernels it does wait for a pending fsync of the same file.
pub(crate) fn flush(file: &Path) -> io::Result<()> {
    let entry = match open_entry(CWD, file.as_os_str()) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
        entry => entry?,
    };
    if !entry.metadata()?.is_file() {
        return Ok(());
    }
    let open = |access| reopen(&entry, access | arguments::FLUSH_ON_CLOSE);
    let opened = open(OFlags::RDONLY).or_else(|_| open(OFlags::WRONLY))?;
    Ok(nix::unistd::close(opened)?)
}

/// Locks `mutex` even after a panic, because a broken mount must still be closed.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether `condition` became true within `timeout`.
fn wait_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > timeout {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_accepts_a_file_that_has_vanished_or_changed_its_type() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "x").unwrap();
        std::os::unix::fs::symlink("link", dir.path().join("link")).unwrap();
        rustix::fs::mkfifoat(CWD, dir.path().join("fifo"), rustix::fs::Mode::RWXU).unwrap();
        for name in ["file", "file/inside", "link", "link/inside", "fifo", "missing"] {
            assert!(flush(&dir.path().join(name)).is_ok(), "{name}");
        }
    }

    #[test]
    fn plain_and_missing_directories_have_no_mount_to_clear_or_abort() {
        let dir = tempfile::tempdir().unwrap();
        for path in [dir.path(), &dir.path().join("missing")] {
            assert_eq!(clear_stale(path), Ok(false));
            assert!(!abort(path));
        }
    }
}
