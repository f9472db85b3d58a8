//! Mounting and unmounting: through the [service](super::service) if this machine has it, by system call where that
//! is permitted, and otherwise through `fusermount3`.
//!
//! The crate `fuser` can mount too, but it cannot abort a connection, remove the mount of a dead process, or say
//! which privilege is missing.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use cairn_client_protocol::fault::{Cause, FileFault};
use cairn_store::proc::{Process, descriptor_path};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{StatVfsMountFlags, fstatvfs};
use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::rand::{GetRandomFlags, getrandom};

use super::messages::{self, Connection, Request};
use super::mountinfo::{self, Entry};
use super::{caller, wait_until};

const DEVICE: &str = "/dev/fuse";
const HELPER: &str = "fusermount3";
/// The helper's profile, which Ubuntu has since 25.04.
const HELPER_PROFILE: &str = "/etc/apparmor.d/fusermount3";
/// Mount options with which the files' modes decide about access.
const FOR_ALL_USERS: &str = "default_permissions,allow_other";
const FOR_ONE_USER: &str = "default_permissions";
/// Longest run of the helper.
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without a reply after which a mount counts as hung. A dead mount fails immediately.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const SANDBOX_HINT: &str = "start a container with `--device /dev/fuse --cap-add SYS_ADMIN` and, under AppArmor, \
                            `--security-opt apparmor=unconfined`; or give a systemd \
                            service `Wants=cairn-mount.socket` and the group cairn";

/// One of Cairn's mounts.
#[derive(Clone)]
pub(super) struct Attachment {
    /// Random name in the table of mounts. Paths can be renamed, and the kernel reuses its own numbers.
    pub(super) source: String,
}

/// The user who serves a mount.
#[derive(Clone, Copy)]
pub(super) struct Server {
    pub(super) uid: Uid,
    pub(super) gid: Gid,
}

impl Attachment {
    /// Mounts over `below`, which was opened at `path`. Returns the device on which the requests arrive.
    pub(super) fn new(path: &Path, below: &File) -> Result<(Self, OwnedFd), FileFault> {
        refuse_covered(path)?;
        let Some(service) = service() else { return Self::mount_here(path, below) };
        Self::mount_by_service(service, below).or_else(|error| {
            let reason = format!("cairn-mount.socket has failed: {}", Cause(&error));
            let hint = "give the directory to the agent's user, keep it on a file system of the host, and run \
                        `modprobe fuse`";
            let mounted = Self::mount_here(path, below).map_err(|_| refusal(path, &reason).hint(hint))?;
            tracing::warn!("other processes may not see the mount at {}, because {reason}", path.display());
            Ok(mounted)
        })
    }

    /// Chooses the name of a new mount.
    pub(super) fn unique() -> io::Result<Self> {
        let mut random = [0; 8];
        getrandom(&mut random, GetRandomFlags::empty())?;
        Ok(Self { source: format!("cairn-{:016x}", u64::from_ne_bytes(random)) })
    }

    fn mount_by_service(service: Connection, below: &File) -> io::Result<(Self, OwnedFd)> {
        let point = fs::read_link(descriptor_path(below))?;
        let (source, device) = service.call(&Request::Mount, Some(below.as_fd()))?;
        let attachment = Self { source };
        let has_arrived = mountinfo::at(&point).is_some_and(|(top, _)| top.source == attachment.source);
        let Some(device) = device.filter(|_| has_arrived) else {
            attachment.remove_by_service();
            return Err(io::Error::other("the host's mounts do not propagate to the agent"));
        };
        Ok((attachment, device))
    }

    /// Mounts in this process's namespace.
    fn mount_here(path: &Path, below: &File) -> Result<(Self, OwnedFd), FileFault> {
        let device = open_device().map_err(|error| {
            let remedy = match error.raw_os_error() {
                Some(libc::EACCES | libc::EPERM) => "give this user read and write access to /dev/fuse",
                _ => "install the package fuse3 and run `modprobe fuse`",
            };
            refusal(path, &format!("cannot open {DEVICE}: {}", Cause(&error)))
                .hint(format!("{remedy}; {SANDBOX_HINT}"))
        })?;
        let fault = |error: io::Error| FileFault::new("mount", path, &error);
        let attachment = Self::unique().map_err(fault)?;
        let flags = restrictions(below).map_err(fault)?;
        let device = match attachment.mount_directly(below, &device, flags, Server { uid: geteuid(), gid: getegid() })
        {
            Ok(()) => device.into(),
            // The helper admits other users only with `user_allow_other` in /etc/fuse.conf.
            Err(Errno::EPERM | Errno::EACCES) => attachment
                .mount_with_helper(below, flags, FOR_ALL_USERS)
                .or_else(|_| attachment.mount_with_helper(below, flags, FOR_ONE_USER))
                .map_err(|error| explain(path, &error))?,
            Err(error) => return Err(fault(error.into())),
        };
        Ok((attachment, device))
    }

    pub(super) fn mount_directly(
        &self,
        below: &File,
        device: &File,
        flags: MsFlags,
        server: Server,
    ) -> nix::Result<()> {
        let options = format!(
            "fd={},rootmode=40000,user_id={},group_id={},{FOR_ALL_USERS}",
            device.as_raw_fd(),
            server.uid.as_raw(),
            server.gid.as_raw(),
        );
        mount(
            Some(self.source.as_str()),
            &descriptor_path(below),
            Some(mountinfo::TYPE),
            flags,
            Some(options.as_str()),
        )
    }

    fn mount_with_helper(&self, below: &File, flags: MsFlags, access: &str) -> io::Result<OwnedFd> {
        let exec = if flags.contains(MsFlags::MS_NOEXEC) { "noexec" } else { "exec" };
        let options = format!("fsname={},subtype=cairn,{exec},{access}", self.source);
        let (socket, helper_socket) = UnixStream::pair()?;
        let point = fs::read_link(descriptor_path(below))?;
        let complaint = run_helper(&["-o", &options], &point, OwnedFd::from(helper_socket).into())?;
        socket.set_nonblocking(true)?;
        messages::receive(socket).ok().and_then(|(_, device)| device).ok_or_else(|| io::Error::other(complaint))
    }

    pub(super) fn entry(&self) -> io::Result<Option<Entry>> {
        Ok(mountinfo::entries()?.into_iter().find(|entry| entry.source == self.source))
    }

    pub(super) fn is_unmounted(&self) -> bool {
        // Older kernels can skip a line if the table changes while it is read.
        matches!(self.entry(), Ok(None)) && matches!(self.entry(), Ok(None))
    }

    /// Aborts the connection where that is permitted, and unmounts.
    pub(super) fn remove(&self) -> io::Result<()> {
        if self.remove_by_service() { Ok(()) } else { self.remove_here() }
    }

    /// Returns whether the service has removed the mount. It does not find one that exists only in this namespace.
    fn remove_by_service(&self) -> bool {
        let Some(service) = service() else { return false };
        let before = self.entry().ok().flatten();
        if let Err(error) = service.call(&Request::Unmount(self.source.clone()), None) {
            tracing::warn!(%error, "cannot unmount through cairn-mount.socket");
        }
        before.is_none_or(|entry| mountinfo::at(&entry.point).is_none())
    }

    /// Works like [`Self::remove`], in this process's namespace.
    pub(super) fn remove_here(&self) -> io::Result<()> {
        let Some(entry) = self.entry()? else { return Ok(()) };
        let (entry, root) = mountinfo::at(&entry.point)
            .filter(|(top, _)| top.source == self.source)
            .ok_or_else(|| io::Error::other("another mount covers it"))?;
        abort_connection(&entry, &root);
        detach(&entry, &root)
    }
}

/// Proves with a trial mount that `path` can be covered. For a missing directory, a temporary one nearby stands in.
pub fn check(path: &Path) -> Result<(), FileFault> {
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
pub fn clear_stale(path: &Path) -> Result<bool, FileFault> {
    let Some((entry, root)) = mountinfo::at(path) else { return Ok(false) };
    let fault = |error: io::Error| {
        FileFault::new("remove the stale mount at", path, &error)
            .hint(format!("run `umount --lazy {}` as root", entry.point.display()))
    };
    if !is_dead(&root).map_err(fault)? {
        return Ok(false);
    }
    if !(Attachment { source: entry.source.clone() }).remove_by_service() {
        detach(&entry, &root).map_err(fault)?;
    }
    Ok(true)
}

/// Fails all pending and future requests of Cairn's mount at `path`, and leaves it mounted. Returns whether it did:
/// an ordinary user needs `/sys/fs/fuse/connections`.
pub fn abort(path: &Path) -> bool {
    mountinfo::at(path).is_some_and(|(entry, root)| abort_connection(&entry, &root))
}

fn abort_connection(entry: &Entry, root: &File) -> bool {
    let control = format!("/sys/fs/fuse/connections/{}/abort", entry.connection);
    // A forced unmount aborts first. It then fails, because `root` keeps the mount busy.
    umount2(&descriptor_path(root), MntFlags::MNT_FORCE) == Err(Errno::EBUSY)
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
    let error = match umount2(&descriptor_path(root), MntFlags::MNT_DETACH) {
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

pub(super) fn open_device() -> io::Result<File> {
    File::options().read(true).write(true).open(DEVICE)
}

/// Connects to the service, unless this process is root in the host's namespace and so does not need it.
fn service() -> Option<Connection> {
    let namespace = |process: Process| fs::read_link(process.path("ns/mnt")).ok();
    if geteuid().is_root() && namespace(Process::own()) == namespace(Process::of(1)) {
        None
    } else {
        Connection::open()
    }
}

/// Returns the restrictions of the file system below, which the mount must not lift.
pub(super) fn restrictions(below: &File) -> io::Result<MsFlags> {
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
            .hint(format!("{SANDBOX_HINT}; or start a container without no-new-privileges"))
    } else if is_denied_by_helper_profile(error) {
        refusal(path, &Cause(error).to_string()).hint(format!(
            "AppArmor allows only the mount points in {HELPER_PROFILE}: choose one that this user may write to, or use \
             `cairn service add`"
        ))
    } else {
        refusal(path, &Cause(error).to_string())
            .hint(format!("check that this user may write to the directory; {SANDBOX_HINT}"))
    }
}

/// Returns whether AppArmor has a profile for the helper, and none for this process, which would be a container's.
fn is_denied_by_helper_profile(error: &io::Error) -> bool {
    let is_unconfined = Process::own().read("attr/current").is_ok_and(|label| label.contains("unconfined"));
    is_unconfined && Path::new(HELPER_PROFILE).exists() && error.to_string().contains("mount failed")
}

fn refusal(path: &Path, reason: &str) -> FileFault {
    FileFault::other(format!("cannot mount {}: {reason}", path.display()))
}
