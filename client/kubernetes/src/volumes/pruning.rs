//! Deletes the saved files and the directories of volumes that have left this host.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, io};

use tokio::time::sleep;

use super::supervisor::Shared;
use super::{Volumes, blocking};
use crate::agent::directory::VolumeDir;

/// Time for which saved files wait for a pod that restarts here.
const CACHED_MAX: Duration = Duration::from_secs(300);
/// Time for which a vacant directory is kept. Its mark lets the next agent here remove the pins of the last one.
const VACANT_MAX: Duration = Duration::from_hours(7 * 24);
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn keep_pruning(volumes: &Volumes) -> ! {
    loop {
        let objects = volumes.shared.kube.volumes().objects().await;
        let bound = objects.values().filter(|volume| volume.bound_claim().is_some());
        let bound: BTreeSet<_> = bound.filter_map(|it| Some(volumes.dir(&it.name()?).path().to_owned())).collect();
        for dir in volumes.directories().into_iter().flatten() {
            let path = dir.path().to_owned();
            let cached_max = if bound.contains(&path) { CACHED_MAX } else { Duration::ZERO };
            let shared = volumes.shared.clone();
            if let Err(error) = blocking(move || prune(&shared, &dir, cached_max)).await {
                tracing::debug!(%error, path = %path.display(), "cannot prune a directory");
            }
        }
        sleep(PRUNE_INTERVAL).await;
    }
}

fn prune(shared: &Shared, dir: &VolumeDir, cached_max: Duration) -> io::Result<()> {
    dir.empty_trash()?;
    let staged = shared.staged();
    let is_old = dir.path().metadata()?.modified()?.elapsed().is_ok_and(|age| age >= VACANT_MAX);
    if is_old && dir.is_vacant()? {
        return fs::remove_dir_all(dir.path());
    }
    if !dir.is_staged() && dir.cached_for() >= Some(cached_max) {
        dir.move_data_to_trash()?;
    }
    drop(staged);
    dir.empty_trash()
}
