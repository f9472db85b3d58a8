//! The checks before an installation. Each refusal comes before the running application is touched.

use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client_files::sibling;
use cairn_client_files::tree::{Selection, check_unmounted, walk_selected};
use cairn_client_host::args::RunArgs;
use cairn_client_host::state::read_mark_of;
use cairn_client_protocol::api::{Code, Error, NodeInfo, NodeState};
use cairn_client_protocol::fault::Fault;
use cairn_client_terminal::report::Report;
use cairn_store::node::{NodeName, Role};

/// The smallest number of voters that keeps a quorum after the loss of one.
const VOTERS_MIN: usize = 3;
/// Unit of `st_blocks`, in bytes.
const BLOCK_BYTES: u64 = 512;

/// Checks that this process can change units.
pub(crate) fn machine() -> Result<(), Report> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::new(Code::Denied, "only root can change services")
            .hint("run this command with sudo")
            .into());
    }
    if !Path::new("/run/systemd/system").is_dir() {
        return Err(Report::invalid(
            "systemd is not running",
            "start `cairn run --standby` from your service manager",
        ));
    }
    Ok(())
}

/// Checks the state's path. If `is_in_use`, this service's agent may have mounted it.
pub(crate) fn state(run: &RunArgs, is_in_use: bool) -> Result<(), Report> {
    let path: PathBuf = run.state.components().collect();
    let refuse = |why: &str, hint: &str| Err(Report::invalid(format!("{} {why}", path.display()), hint));
    if let Some(mark) = read_mark_of(&path).filter(|mark| mark.name != run.name && path.exists() && !run.force) {
        return refuse(&format!("is the state of {}", mark.name), "use a separate path for each name");
    }
    match (path.symlink_metadata(), &run.program.user) {
        (Err(_), _) if run.program.unit.is_some() => {
            return refuse("does not exist", "pass the unit's data directory");
        }
        (Ok(found), _) if found.is_symlink() => return refuse("is a symbolic link", "pass its target"),
        (Ok(_), _) if path.parent().is_none() || !is_in_use && check_unmounted(&path).is_err() => {
            return refuse(
                "is or contains a mount point, so no version can replace it",
                "choose a directory inside it",
            );
        }
        (Ok(found), Some(user)) if !is_blank(&path) && !user.uid.is_root() && found.uid() != user.uid.as_raw() => {
            let hint = format!("run `chown -R {}: {}`", user.name, path.display());
            return refuse(&format!("does not belong to {}", user.name), &hint);
        }
        _ => {}
    }
    if run.capture()?.is_mounted() {
        if path.is_file() || !is_folder(&run.state) {
            return refuse("is no directory, which --sync and --capture mount need", "name one: --state DIR/");
        }
        // The application may still be using the state itself.
        cairn_client_mount::check(&sibling(&path, ".", ".cairn-trial")).map_err(Fault::from)?;
    }
    Ok(())
}

pub(crate) fn is_folder(state: &Path) -> bool {
    state.is_dir() || state.as_os_str().as_encoded_bytes().ends_with(b"/")
}

/// Returns whether a path is missing, or an empty directory.
pub(crate) fn is_blank(path: &Path) -> bool {
    path.read_dir().map_or_else(|_| !path.exists(), |mut entries| entries.next().is_none())
}

/// Returns the bytes that a file or a directory takes on its disk.
pub(crate) fn size_of(path: &Path, selection: &Selection) -> u64 {
    let mut blocks = path.metadata().map_or(0, |found| found.blocks());
    // The first save reports the entries that cannot be read.
    let _ = walk_selected(path, selection, &mut |found| {
        blocks += u64::try_from(found.stat.st_blocks).unwrap_or(0);
        ControlFlow::Continue(())
    });
    blocks * BLOCK_BYTES
}

/// Checks that each disk has room for these numbers of bytes, at paths that may not exist yet.
pub(crate) fn room(needs: &[(&Path, u64)]) -> Result<(), Report> {
    let disk = |path: &Path| path.ancestors().find_map(|it| it.metadata().ok().zip(rustix::fs::statvfs(it).ok()));
    for (path, _) in needs {
        let Some((found, space)) = disk(path) else { continue };
        let shared = needs.iter().filter(|(other, _)| disk(other).is_some_and(|(it, _)| it.dev() == found.dev()));
        let (needed, free) =
            (shared.map(|(_, bytes)| bytes).sum::<u64>(), space.f_bavail.saturating_mul(space.f_frsize));
        if needed > free {
            let (path, free, needed) = (path.display(), free >> 20, needed.div_ceil(1 << 20));
            let message = format!("the disk of {path} has {free} MiB free, and the state's copies need {needed} MiB");
            return Err(Error::new(Code::Durability, message).hint("free some space, or use --exclude").into());
        }
    }
    Ok(())
}

/// Checks that the cluster can take a first version of `size` bytes. Returns a warning if it cannot fail over.
pub(crate) fn cluster(nodes: &[NodeInfo], own: &NodeName, size: u64, syncs: bool) -> Result<Option<String>, Report> {
    let others = || nodes.iter().filter(|node| node.name != *own && node.state == NodeState::Up);
    let has_holder = others().any(|node| node.capacity.saturating_sub(node.bytes) > size);
    let hint = "see `cairn node ls`, and add a machine with `cairn node invite`";
    let why = if !has_holder {
        "no other node is up and has room for a copy"
    } else if !others().any(|node| node.role == Role::Executor) {
        "no other node can run applications"
    } else if nodes.iter().filter(|node| node.state != NodeState::Down).count() < VOTERS_MIN {
        "a quorum survives the loss of a machine only with three nodes"
    } else {
        return Ok(None);
    };
    if syncs && !has_holder {
        return Err(Error::new(Code::Durability, format!("each fsync would wait, because {why}")).hint(hint).into());
    }
    Ok(Some(format!("the application cannot fail over, because {why}; {hint}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_on_one_disk_add_up() {
        let dir = std::env::temp_dir();
        let space = rustix::fs::statvfs(&dir).unwrap();
        let missing = dir.join("not/created/yet");
        let quarter = (missing.as_path(), space.f_bavail * space.f_frsize / 4);
        assert_eq!(room(&[quarter]), Ok(()));
        assert_eq!(room(&[quarter; 16]).unwrap_err().exit, 7);
    }
}
