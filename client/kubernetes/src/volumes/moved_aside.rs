//! Reports the unsaved files that volumes have left on this host, so that `cairn apps` and the health check warn of them.
//! An agent does that itself, but it leaves with its volume.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_protocol::status_file::{AgentStatus, StatusFile};
use tokio::time::sleep;

use super::{Volumes, blocking};
use crate::agent::directory::VolumeDir;

/// Interval between two searches, and the time-out of the request for the node's spool.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of volumes that are reported. The node reads a limited number of status files.
const REPORTED_MAX: usize = 64;

/// The status file for each path.
type Reported = BTreeMap<PathBuf, StatusFile>;

pub(crate) async fn keep_reporting(volumes: &Volumes) -> ! {
    let client = volumes.shared.local_node(SEARCH_INTERVAL);
    let mut reported = Reported::new();
    loop {
        sleep(SEARCH_INTERVAL).await;
        // The node logs its own failures, and the files stay reported meanwhile.
        let (Ok(spool), Ok(directories)) = (client.spool().await, volumes.directories()) else { continue };
        let directories: Vec<VolumeDir> = directories.collect();
        let updated = blocking(move || update(&directories, spool.dir(), reported)).await;
        reported =
            updated.inspect_err(|error| tracing::warn!(%error, "cannot report unsaved files")).unwrap_or_default();
    }
}

fn update(directories: &[VolumeDir], spool: &Path, mut before: Reported) -> io::Result<Reported> {
    let mut reported = Reported::new();
    for (name, path) in directories.iter().filter_map(VolumeDir::moved_aside).take(REPORTED_MAX) {
        let file = match before.remove(&path).filter(StatusFile::exists) {
            Some(file) => file,
            None => StatusFile::with_status(spool, &AgentStatus::of_files(name, &path))?,
        };
        reported.insert(path, file);
    }
    Ok(reported)
}
