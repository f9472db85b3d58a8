//! Mounting and unmounting: by system call where that is permitted, and otherwise through `fusermount3`.
//!
//! The crate `fuser` can mount too, but it cannot abort a connection, remove the mount of a dead process, or say
//! which privilege is missing.

use std::fs::{self, File};
use std::io::{self, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use cairn_client::protocol::fault::{Cause, FileFault};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{StatVfsMountFlags, fstatvfs};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{getegid, geteuid};
use rustix::rand::{GetRandomFlags, getrandom};

use super::descriptors::proc_path;
use super::mountinfo::{self, Entry};
use super::{caller, wait_until};

const DEVICE: &str = "/dev/fuse";
const HELPER: &str = "fusermount3";
/// Longest run of the helper.
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without a reply after which a mount counts as hung. A dead mount fails immediately.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const SANDBOX_HINT: &str = "start a container with `--device /dev/fuse --cap-add SYS_ADMIN`, or give a systemd \
                            service the drop-in `mount.conf`";

/// A mount of this process.
#[derive(Clone)]
pub(super) struct Attachment {
    /// Random name in the table of mounts. Paths can be renamed, and the kernel reuses its own numbers.
    source: String,
}

impl Attachment {
    /// Mounts over `below`, which was opened at `path`. Returns the device on which the requests arrive.
    pub(super) fn new(path: &Path, below: &File) -> Result<(Self, OwnedFd), FileFault> {
        refuse_covered(path)?;
        let device = File::options().read(true).write(true).open(DEVICE).map_err(|error| {
            let remedy = match error.raw_os_error() {
                Some(libc::EACCES | libc::EPERM) => "give this user read and write access to /dev/fuse",
                _ => "install the package fuse3 and run `modprobe fuse`",
            };
            refusal(path, &format!("cannot open {DEVICE}: {}", Cause(&error)))
                .hint(format!("{remedy}; {SANDBOX_HINT}"))
        })?;
        let fault = |error: io::Error| FileFault::new("mount", path, &error);
        let mut random = [0; 8];
        getrandom(&mut random, GetRandomFlags::empty()).map_err(|error| fault(error.into()))?;
        let attachment = Self { source: format!("cairn-{:016x}", u64::from_ne_bytes(random)) };
        let flags = restrictions(below).map_err(fault)?;
        let device = match attachment.mount_directly(below, &device, flags) {
            Ok(()) => device.into(),
            Err(Errno::EPERM | Errno::EACCES) => {
                attachment.mount_with_helper(below, flags).map_err(|error| explain(path, &error))?
            }
            Err(error) => return Err(fault(error.into())),
        };
        Ok((attachment, device))
    }

    fn mount_directly(&self, below: &File, device: &File, flags: MsFlags) -> nix::Result<()> {
        let options = format!(
            "fd={},rootmode=40000,user_id={},group_id={},{}",
            device.as_raw_fd(),
            geteuid().as_raw(),
            getegid().as_raw(),
            access_options()
        );
        mount(Some(self.source.as_str()), &proc_path(below), Some(mountinfo::TYPE), flags, Some(options.as_str()))
    }

    fn mount_with_helper(&self, below: &File, flags: MsFlags) -> io::Result<OwnedFd> {
        let exec = if flags.contains(MsFlags::MS_NOEXEC) { "noexec" } else { "exec" };
        let options = format!("fsname={},subtype=cairn,{exec},{}", self.source, access_options());
        let (socket, helper_socket) = UnixStream::pair()?;
        let point = fs::read_link(proc_path(below))?;
        let complaint = run_helper(&["-o", &options], &point, OwnedFd::from(helper_socket).into())?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut messages = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
        let _ = recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut messages, flags);
        let device = messages.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        device.ok_or_else(|| io::Error::other(complaint))
    }

    fn entry(&self) -> io::Result<Option<Entry>> {
        Ok(mountinfo::entries()?.into_iter().find(|entry| entry.source == self.source))
    }

    pub(super) fn is_unmounted(&self) -> bool {
        // Older kernels can skip a line if the table changes while it is read.
        matches!(self.entry(), Ok(None)) && matches!(self.entry(), Ok(None))
    }

    /// Aborts the connection where that is permitted, and unmounts.
    pub(super) fn remove(&self) -> io::Result<()> {
        let Some(entry) = self.entry()? else { return Ok(()) };
        let (entry, root) = mountinfo::at(&entry.point)
            .filter(|(top, _)| top.source == self.source)
            .ok_or_else(|| io::Error::other("another mount covers it"))?;
        abort_connection(&entry, &root);
        detach(&entry, &root)
    }
}

/// Proves with a trial mount that `path` can be covered. For a missing directory, a temporary one nearby stands in.
pub(crate) fn check(path: &Path) -> Result<(), FileFault> {
    refuse_covered(path)?;
    let fault = |error: io::Error| FileFault::new("mount", path, &error);
    let absolute = std::path::absolute(path).map_err(fault)?;
    let stand_in = match absolute.ancestors().find(|ancestor| ancestor.exists()) {
        Some(ancestor) if ancestor != absolute => Some(tempfile::tempdir_in(ancestor).map_err(fault)?),
        _ => None,
    };
    // The trailing `.` makes this fail for anything but a directory.
    let below = File::open(stand_in.as_ref().map_or(path, |dir| dir.path()).join(".")).map_err(fault)?;
    let (attachment, device) = Attachment::new(path, &below)?;
    drop(device);
    attachment.remove().map_err(|error| FileFault::new("unmount", path, &error))?;
    caller::check()
        .map_err(|error| refusal(path, &format!("unshare(CLONE_FS) failed: {}", Cause(&error))).hint(SANDBOX_HINT))
}

/// Removes the mount that a dead agent has left at `path`. Returns whether there was one.
pub(crate) fn clear_stale(path: &Path) -> Result<bool, FileFault> {
    let Some((entry, root)) = mountinfo::at(path) else { return Ok(false) };
    let fault = |error: io::Error| {
        FileFault::new("remove the stale mount at", path, &error)
            .hint(format!("run `umount --lazy {}` as root", entry.point.display()))
    };
    if !is_dead(&root).map_err(fault)? {
        return Ok(false);
    }
    detach(&entry, &root).map_err(fault)?;
    Ok(true)
}

/// Fails all pending and future requests of Cairn's mount at `path`, and leaves it mounted. Returns whether it did:
/// an ordinary user needs `/sys/fs/fuse/connections`.
pub(crate) fn abort(path: &Path) -> bool {
    mountinfo::at(path).is_some_and(|(entry, root)| abort_connection(&entry, &root))
}

fn abort_connection(entry: &Entry, root: &File) -> bool {
    let control = format!("/sys/fs/fuse/connections/{}/abort", entry.connection);
    // A forced unmount aborts first. It then fails, because `root` keeps the mount busy.
    umount2(&proc_path(root), MntFlags::MNT_FORCE) == Err(Errno::EBUSY)
        || File::options().write(true).open(control).and_then(|mut file| file.write_all(b"1")).is_ok()
}

/// Probes on another thread, which a hung mount blocks. The kernel never answers `statfs` from its cache.
fn is_dead(root: &File) -> io::Result<bool> {
    let root = root.try_clone()?;
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::Builder::new().name("mount-probe".into()).spawn(move || sender.send(fstatvfs(root).err()))?;
    let error = receiver.recv_timeout(PROBE_TIMEOUT).ok().flatten();
    Ok(matches!(error, Some(rustix::io::Errno::NOTCONN | rustix::io::Errno::CONNABORTED)))
}

fn detach(entry: &Entry, root: &File) -> io::Result<()> {
    let error = match umount2(&proc_path(root), MntFlags::MNT_DETACH) {
        Ok(()) => return Ok(()),
        Err(Errno::EPERM | Errno::EACCES) => {
            io::Error::other(run_helper(&["-u", "-z"], &entry.point, Stdio::null())?)
        }
        Err(error) => error.into(),
    };
    if mountinfo::entries()?.contains(entry) { Err(error) } else { Ok(()) }
}

/// Runs the helper and returns its error output. Callers check the effect instead of the exit status, which the
/// agent may collect together with those of its orphans.
fn run_helper(options: &[&str], point: &Path, socket: Stdio) -> io::Result<String> {
    let mut command = Command::new(HELPER);
    command.args(options).arg("--").arg(point).env("_FUSE_COMMFD", "0");
    let mut child = command.stdin(socket).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    if !wait_until(HELPER_TIMEOUT, || !matches!(child.try_wait(), Ok(None))) {
        let _ = child.kill();
        return Err(io::Error::other(format!("{HELPER} did not finish within {HELPER_TIMEOUT:?}")));
    }
    let mut output = Vec::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.read_to_end(&mut output)?;
    }
    Ok(String::from_utf8_lossy(&output).trim().replace('\n', "; "))
}

fn access_options() -> &'static str {
    if caller::can_switch_users() { "default_permissions,allow_other" } else { "default_permissions" }
}

/// Returns the restrictions of the file system below, which the mount must not lift.
fn restrictions(below: &File) -> io::Result<MsFlags> {
    let present = fstatvfs(below)?.f_flag;
    let mut flags = MsFlags::empty();
    flags.set(MsFlags::MS_NOSUID, present.contains(StatVfsMountFlags::NOSUID));
    flags.set(MsFlags::MS_NODEV, present.contains(StatVfsMountFlags::NODEV));
    flags.set(MsFlags::MS_NOEXEC, present.contains(StatVfsMountFlags::NOEXEC));
    Ok(flags)
}

fn refuse_covered(path: &Path) -> Result<(), FileFault> {
    match mountinfo::at(path) {
        Some(_) => Err(refusal(path, "another agent has mounted it").hint("stop that agent, or change --state")),
        None => Ok(()),
    }
}

/// Names the missing prerequisite after both the system call and the helper have failed.
fn explain(path: &Path, error: &io::Error) -> FileFault {
    if geteuid().is_root() {
        refusal(path, "this process lacks CAP_SYS_ADMIN, or a security policy forbids mounts").hint(SANDBOX_HINT)
    } else if error.kind() == io::ErrorKind::NotFound {
        refusal(path, "fusermount3 is not installed").hint("install the package fuse3")
    } else if rustix::thread::no_new_privs() == Ok(true) {
        refusal(path, "fusermount3 cannot gain its privileges, because no_new_privs is set")
            .hint("give a systemd service the drop-in `mount.conf`, or start a container without no-new-privileges")
    } else {
        refusal(path, &Cause(error).to_string())
            .hint(format!("check that this user may write to the directory; {SANDBOX_HINT}"))
    }
}

fn refusal(path: &Path, reason: &str) -> FileFault {
    FileFault::other(format!("cannot mount {}: {reason}", path.display()))
}
