//! Moves the guard from the driver's container to the host.
//!
//! A runtime ends a container by killing the processes in its cgroup, and then deletes its root directory with the
//! mounts in it. The container shares the host's processes and network, so the guard leaves only those two.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use cairn_client_guard::cgroup::{children, is_unified, write};
use cairn_store::proc::Process;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The guards' cgroup in version 2, where only the root of a real host can have both processes and children.
const GROUP: &str = "cairn-guards";
/// The guard's protection against the OOM killer, which equals the kubelet's.
const OOM_SCORE: &str = "-999";

pub(super) fn from_container() -> io::Result<()> {
    // A sandbox may forbid this.
    let _ = write(&Process::own().path("oom_score_adj"), OOM_SCORE);
    enter_namespaces().and_then(|()| leave_cgroups()).map_err(|error| {
        io::Error::other(format!("cannot leave the container: {error}; run the driver privileged, with hostPID"))
    })
}

fn enter_namespaces() -> io::Result<()> {
    for (name, kind) in [("cgroup", LinkNameSpaceType::ControlGroup), ("mnt", LinkNameSpaceType::Mount)] {
        move_into_link_name_space(File::open(Process::of(1).path("ns").join(name))?.as_fd(), Some(kind))?;
    }
    Ok(())
}

fn leave_cgroups() -> io::Result<()> {
    let root = Path::new("/sys/fs/cgroup");
    let hierarchies = if is_unified(root) { vec![root.into()] } else { children(root) };
    for mut group in hierarchies.into_iter().filter(|hierarchy| hierarchy.join("cgroup.procs").exists()) {
        if is_unified(&group) {
            group.push(GROUP);
            fs::create_dir_all(&group)?;
        }
        write(&group.join("cgroup.procs"), &std::process::id().to_string())?;
    }
    Ok(())
}
