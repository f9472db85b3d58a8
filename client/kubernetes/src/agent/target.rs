//! A target: the path from which the kubelet mounts a volume into one pod.
//!
//! Nothing here sends a request to the file system at a target, which may hang or be served by the calling process.

use std::ffi::OsStr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use cairn_store::proc::{self, Process};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags, statvfs};

use super::directory::unless_missing;

/// Maximum number of mounts that are removed from one path.
const STACKED_MAX: usize = 16;
/// Number of components of a target below the kubelet's directory: `pods/UID/volumes/kubernetes.io~csi/VOLUME/mount`.
const DEPTH: usize = 6;

/// Mounts the directory `data` at `target`, with these further restrictions. Fails unless the host sees that mount.
pub(crate) fn bind(data: &Path, target: &Path, flags: MsFlags) -> io::Result<()> {
    let kubelet_dir = target.ancestors().nth(DEPTH).unwrap_or(Path::new("/"));
    // The kubelet has created the parent on the host.
    if target.parent().is_some_and(Path::exists) {
        bind_here(data, target, flags)?;
        // The host's table has the kubelet's directory without its symbolic links.
        let below = target.strip_prefix(kubelet_dir).unwrap_or(target);
        let is_seen = Process::of(1).mounts().map(|mounts| mounts.iter().any(|mount| mount.point.ends_with(below)));
        if matches!(is_seen, Ok(true)) {
            return Ok(());
        }
        remove(target).and(is_seen)?;
    }
    Err(io::Error::other(format!(
        "the host does not see the driver's mounts; run `helm upgrade` with `--set kubeletDir={}`, and check that this \
         directory is on a shared mount",
        kubelet_dir.display()
    )))
}

fn bind_here(data: &Path, target: &Path, flags: MsFlags) -> io::Result<()> {
    let bind =
        |from: &Path, to: &Path, flags| mount(Some(from), to, None::<&str>, MsFlags::MS_BIND | flags, None::<&str>);
    fs::create_dir_all(target)?;
    if flags.is_empty() {
        return Ok(bind(data, target, flags)?);
    }
    // A remount does not propagate to the host, but a new mount inherits the flags of its source.
    let restricted = data.with_file_name("restricted");
    detach(&restricted)?;
    fs::create_dir_all(&restricted)?;
    let flags = flags | restrictions(&restricted)?;
    let bound = bind(data, &restricted, MsFlags::empty())
        .and_then(|()| bind(data, &restricted, MsFlags::MS_REMOUNT | flags))
        .and_then(|()| bind(&restricted, target, MsFlags::empty()));
    remove(&restricted)?;
    Ok(bound?)
}

/// Returns the restrictions of the host's file system, which a remount would lift.
fn restrictions(path: &Path) -> io::Result<MsFlags> {
    let kept = StatVfsMountFlags::NOSUID | StatVfsMountFlags::NODEV | StatVfsMountFlags::NOEXEC;
    Ok(MsFlags::from_bits_truncate((statvfs(path)?.f_flag & kept).bits() as _))
}

pub(crate) fn is_mounted(target: &Path) -> io::Result<bool> {
    unless_missing(mount_id(target).and_then(|id| Ok(id != mount_id(target.parent().unwrap_or(target))?)))
}

fn mount_id(path: &Path) -> io::Result<Option<u64>> {
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    proc::mount_id(&file)
}

/// Replaces the target with a symbolic link to itself, and unmounts its subpaths. After a mere unmount, the kubelet
/// would restart the pod's containers on an empty directory.
pub(crate) fn block(target: &Path) -> io::Result<()> {
    let link = || fs::remove_dir(target).and_then(|()| symlink(target.file_name().unwrap_or_default(), target));
    let linked = detach(target).and_then(|()| unless_missing(link()));
    // An earlier or a concurrent fence may have made the link.
    let blocked = if is_blocked(target) { Ok(()) } else { linked };
    subpaths(target).iter().try_for_each(|subpath| detach(subpath)).and(blocked)
}

pub(crate) fn is_blocked(target: &Path) -> bool {
    fs::read_link(target).is_ok()
}

/// Removes a target that is mounted, blocked or missing. Never deletes a file in it.
pub(crate) fn remove(target: &Path) -> io::Result<()> {
    detach(target)?;
    unless_missing(if is_blocked(target) { fs::remove_file(target) } else { fs::remove_dir(target) })
}

fn detach(path: &Path) -> io::Result<()> {
    for _ in 0..STACKED_MAX {
        match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::EINVAL | Errno::ENOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    Err(io::Error::other(format!("{} has more than {STACKED_MAX} mounts", path.display())))
}

/// Returns the name of the target's PersistentVolume.
pub(crate) fn volume_name(target: &Path) -> Option<&OsStr> {
    target.parent()?.file_name()
}

/// Returns each `POD/volume-subpaths/VOLUME/CONTAINER/N` of the target `POD/volumes/kubernetes.io~csi/VOLUME/mount`.
fn subpaths(target: &Path) -> Vec<PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let volume = volume_name(target);
    let dir = target.ancestors().nth(4).zip(volume).map(|(pod, volume)| pod.join("volume-subpaths").join(volume));
    dir.into_iter().flat_map(list).flat_map(list).collect()
}
