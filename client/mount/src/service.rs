//! `cairn mount-service`: mounts for an agent in the host's namespace, so that all processes have one view of its state.
//!
//! A mount that an agent makes inside a sandbox exists only there. systemd therefore starts this program as root for each
//! connection to `cairn-mount.socket`. It takes no path and no option from the caller, only an open directory.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;

use cairn_client_protocol::fault::Cause;
use cairn_store::proc::{self, Process, descriptor_path};
use nix::mount::MsFlags;
use rustix::fs::{CWD, StatVfsMountFlags, fstatvfs};
use rustix::net::sockopt::socket_peercred;
use rustix::process::Uid;

use super::attach::{Attachment, Server, open_device, restrictions};
use super::descriptors::open_entry;
use super::inodes::inode_of;
use super::messages::{self, Reply, Request};

/// Serves the connection on the standard input.
pub fn run() -> ExitCode {
    let socket = io::stdin();
    let Err(error) = serve(socket.as_fd()) else { return ExitCode::SUCCESS };
    tracing::warn!(%error, "refused a request");
    let sent = messages::send(socket, &Reply::Err(Cause(&error).to_string()), None);
    if sent.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn serve(socket: BorrowedFd<'_>) -> io::Result<()> {
    let caller = socket_peercred(socket)?;
    let (request, directory) = messages::receive(socket)?;
    match serde_json::from_slice(&request)? {
        Request::Mount => {
            let directory = directory.ok_or_else(|| io::Error::other("the request has no directory"))?;
            let server = Server { uid: caller.uid, gid: caller.gid };
            let (attachment, device) = mount(&directory.into(), server, &Process::of(caller.pid.as_raw_nonzero()))?;
            let reply = Reply::Ok(attachment.source.clone());
            messages::send(socket, &reply, Some(device.as_fd())).or_else(|_| attachment.remove_here())
        }
        Request::Unmount(source) => {
            let attachment = Attachment { source };
            if let Some(entry) = attachment.entry()? {
                check_owner(caller.uid, entry.user)?;
                attachment.remove_here()?;
            }
            messages::send(socket, &Reply::Ok(attachment.source), None)
        }
    }
}

fn mount(directory: &File, server: Server, caller: &Process) -> io::Result<(Attachment, OwnedFd)> {
    let below = find_on_host(directory, caller)?;
    check_directory(directory, &below, server.uid)?;
    let flags = restrictions(directory)? | restrictions(&below)? | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let device = open_device().map_err(|error| io::Error::other(format!("/dev/fuse: {}", Cause(&error))))?;
    let attachment = Attachment::unique()?;
    attachment.mount_directly(&below, &device, flags, server)?;
    Ok((attachment, device.into()))
}

/// Opens the caller's directory in this namespace. With `BindPaths=` or `PrivateTmp=`, it has another path here.
fn find_on_host(directory: &File, caller: &Process) -> io::Result<File> {
    let path = fs::read_link(descriptor_path(directory))?;
    let inode = inode_of(&directory.metadata()?);
    let open = |path: &Path| {
        let found = open_entry(CWD, path.as_os_str()).ok()?;
        (inode_of(&found.metadata().ok()?) == inode).then_some(found)
    };
    let at_other_path = || {
        let id = proc::mount_id(directory).ok()??;
        let bound = caller.mounts().ok()?.into_iter().find(|mount| mount.id == id)?;
        proc::mounts().ok()?.iter().find_map(|mount| open(&bound.translate(&path, mount)?))
    };
    open(&path).or_else(at_other_path).ok_or_else(|| io::Error::other("the directory has no path on the host"))
}

/// Checks that the caller could replace the contents of its directory in any case.
fn check_directory(directory: &File, on_host: &File, caller: Uid) -> io::Result<()> {
    let metadata = on_host.metadata()?;
    check_owner(caller, metadata.uid())?;
    // Users also own directories in /proc and /sys, whose contents privileged programs trust. Those have no blocks.
    if !metadata.is_dir() || fstatvfs(on_host)?.f_blocks == 0 {
        return Err(io::Error::other("it is not a directory of an ordinary file system"));
    }
    if fstatvfs(directory)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(io::Error::other("the directory is read-only for the agent"));
    }
    Ok(())
}

fn check_owner(caller: Uid, owner: u32) -> io::Result<()> {
    if caller.is_root() || caller.as_raw() == owner {
        return Ok(());
    }
    Err(io::Error::other(format!("it belongs to user {owner}, and the agent runs as user {}", caller.as_raw())))
}

#[cfg(test)]
mod tests {
    use rustix::process::geteuid;

    use super::*;

    #[test]
    fn only_the_callers_own_ordinary_directory_is_accepted() {
        let refusal = |file: &File, caller| check_directory(file, file, caller).unwrap_err().to_string();
        let dir = tempfile::tempdir().unwrap();
        let own = File::open(dir.path()).unwrap();
        assert!(check_directory(&own, &find_on_host(&own, &Process::own()).unwrap(), geteuid()).is_ok());
        assert!(refusal(&own, Uid::from_raw(geteuid().as_raw() + 1)).contains("belongs to user"));
        for file in [File::open("/proc/self"), File::create(dir.path().join("file"))] {
            assert!(refusal(&file.unwrap(), geteuid()).contains("ordinary file system"));
        }

        // The kernel gives a removed directory a path at which another one can be.
        fs::create_dir(dir.path().join("a")).unwrap();
        let removed = File::open(dir.path().join("a")).unwrap();
        fs::remove_dir(dir.path().join("a")).unwrap();
        fs::create_dir(dir.path().join("a (deleted)")).unwrap();
        assert!(find_on_host(&removed, &Process::own()).unwrap_err().to_string().contains("no path"));
    }
}
