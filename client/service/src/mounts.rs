//! Checks that started containers write to the state.

use std::path::{Path, PathBuf};

use cairn_client_terminal::report::Report;
use cairn_store::proc::{self, Process};

use crate::engine::{Container, Mount};
use crate::volumes::{Site, resolved};

/// Returns whether a mount of this resolved path shows files of the state.
pub(crate) fn overlaps_state(site: &Site, source: &Path) -> bool {
    let state = resolved(&site.state);
    source.starts_with(&state) || state.starts_with(source)
}

/// Checks one container.
pub(crate) fn check(site: &Site, container: &Container, image_volumes: &[PathBuf]) -> Result<(), Report> {
    let refuse = |why: String, hint| Err(Report::invalid(format!("the container {} {why}", container.name()), hint));
    let writable = container.mounts.iter().filter(|mount| mount.is_writable).cloned();
    let (inside, outside): (Vec<_>, Vec<_>) =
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
    Ok(())
}

/// Both engines name an anonymous volume with 64 hexadecimal digits.
pub(crate) fn is_anonymous(mount: &Mount) -> bool {
    mount.name.len() == 64 && mount.name.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Returns whether a process has mounted the directory that is at `source` now. `None` if it has exited.
fn has_mounted(process: &Process, source: &Path) -> Option<bool> {
    let covering = proc::mounts().ok()?.into_iter().filter(|mount| source.starts_with(&mount.point));
    let own = covering.max_by_key(|mount| mount.point.components().count())?;
    let root: PathBuf = own.root.join(source.strip_prefix(&own.point).ok()?);
    Some(process.mounts().ok()?.iter().any(|theirs| theirs.device == own.device && theirs.root.starts_with(&root)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_of_an_image_is_refused_only_inside_the_state() {
        let mount = |name: &str, at: &str| Mount {
            kind: "volume".into(),
            name: name.into(),
            source: "/engine/volume".into(),
            destination: at.into(),
            is_writable: true,
        };
        let is_accepted = |at| {
            let mut container = Container::default();
            container.mounts.extend([mount("cairn_db_data", "/db"), mount(&"a".repeat(64), at)]);
            check(&Site::example(), &container, &["/db/data".into(), "/db2".into()]).is_ok()
        };
        assert_eq!(["/db/data", "/db2", "/db/cache"].map(is_accepted), [false, true, true]);
    }
}
