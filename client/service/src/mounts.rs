//! Checks that started containers write to the state, and watches their other volumes.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use cairn_client_files::tree::{Selection, walk_selected};
use cairn_client_terminal::report::Report;
use cairn_store::proc::{self, Process};
use rustix::fs::FileType;

use crate::engine::{Container, Mount};
use crate::volumes::{Site, resolved};

/// Maximum number of a volume's entries that are checked for a change.
const ENTRIES_MAX: usize = 20_000;
/// The directories of the host that hold no lasting data.
const VOLATILE: [&str; 4] = ["dev", "proc", "run", "sys"];

/// Returns whether a mount of this resolved path shows files of the state.
pub(crate) fn overlaps_state(site: &Site, source: &Path) -> bool {
    let state = resolved(&site.state);
    source.starts_with(&state) || state.starts_with(source)
}

/// Checks one container, and returns its writable mounts outside the state.
pub(crate) fn check(site: &Site, container: &Container, image_volumes: &[PathBuf]) -> Result<Vec<Mount>, Report> {
    let refuse = |why: String, hint| Err(Report::invalid(format!("the container {} {why}", container.name()), hint));
    let writable = container.mounts.iter().filter(|mount| mount.is_writable).cloned();
    let (inside, mut outside): (Vec<_>, Vec<_>) =
        writable.partition(|mount| overlaps_state(site, &site.source_of(mount)));
    let process = Process::of(container.state.pid);
    if process.read("cgroup").is_ok_and(|groups| !groups.contains(&site.slice.unit())) {
        return refuse(
            format!("runs outside {}", site.slice.unit()),
            "use the engine that root runs on this machine",
        );
    }
    for mount in &inside {
        let hides = |other: &&Mount| is_anonymous(other) && other.destination.starts_with(&mount.destination);
        if let Some(other) = outside.iter().filter(|other| image_volumes.contains(&other.destination)).find(hides) {
            let why = format!("has a volume of its image at {}, which hides the state", other.destination.display());
            return refuse(why, "mount the state, or a named volume, at exactly that path");
        }
        if has_mounted(&process, &site.source_of(mount)) == Some(false) {
            return refuse(format!("has an outdated mount at {}", mount.destination.display()), "restart the engine");
        }
    }
    outside.retain(|mount| !VOLATILE.iter().any(|dir| site.source_of(mount).starts_with(Path::new("/").join(dir))));
    Ok(outside)
}

/// Both engines name an anonymous volume with 64 hexadecimal digits.
fn is_anonymous(mount: &Mount) -> bool {
    mount.name.len() == 64 && mount.name.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Returns whether a process has mounted the directory that is at `source` now. `None` if it has exited.
fn has_mounted(process: &Process, source: &Path) -> Option<bool> {
    let covering = proc::mounts().ok()?.into_iter().filter(|mount| source.starts_with(&mount.point));
    let own = covering.max_by_key(|mount| mount.point.components().count())?;
    let root: PathBuf = own.root.join(source.strip_prefix(&own.point).ok()?);
    Some(process.mounts().ok()?.iter().any(|theirs| theirs.device == own.device && theirs.root.starts_with(&root)))
}

/// Returns whether a file of this mount has been modified since that second of the Unix time.
pub(crate) fn is_written(mount: &Mount, since: u64) -> bool {
    let is_recent = |stat: &rustix::fs::Stat| {
        FileType::from_raw_mode(stat.st_mode).is_file() && u64::try_from(stat.st_mtime).is_ok_and(|at| at >= since)
    };
    let mut is_found = rustix::fs::stat(&mount.source).is_ok_and(|stat| is_recent(&stat));
    let mut count = 0;
    // An entry may vanish during the walk. The next check tries again.
    let _ = walk_selected(&mount.source, &Selection::default(), &mut |found| {
        is_found |= is_recent(&found.stat);
        count += 1;
        if is_found || count >= ENTRIES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    is_found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_of_an_image_is_refused_inside_the_state_and_watched_elsewhere() {
        let mount = |name: &str, at: &str| Mount {
            name: name.into(),
            source: "/engine/volume".into(),
            destination: at.into(),
            is_writable: true,
        };
        let watched = |at| {
            let mut container = Container::default();
            container.mounts.extend([mount("cairn_db_data", "/db"), mount(&"a".repeat(64), at)]);
            check(&Site::example(), &container, &["/db/data".into(), "/db2".into()]).ok().map(|outside| outside.len())
        };
        assert_eq!(["/db/data", "/db2", "/db/cache"].map(watched), [None, Some(1), Some(1)]);
    }
}
