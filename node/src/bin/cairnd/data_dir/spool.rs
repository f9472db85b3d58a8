//! Maintenance of the running node's spool: removes the files of dead clients and reads the status of failover
//! agents.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client_protocol::status_file;
use cairn_node::core::Core;
use cairn_node::env::Clock;
use cairn_node::env::real::SystemClock;
use cairn_store::disk::Disk;

/// Interval between scans of the spool. A dead client's file occupies disk space until the next scan.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between scans, as a multiple of the last scan's duration.
const REST_FACTOR: u32 = 20;

/// Scans the spool periodically until the process exits.
pub(crate) async fn watch(core: Arc<Core>) {
    let mut logged = None;
    loop {
        let disk = core.env.disk.clone();
        let scan = move || {
            let begun = Instant::now();
            (tidy(&disk), status_file::read_all(&disk.spool()), begun.elapsed())
        };
        let mut rest = SCAN_INTERVAL.max(core.limits.upkeep);
        if let Ok((tidied, statuses, took)) = core.env.blocking(scan).await {
            let mut failed = tidied.err();
            match statuses {
                Ok(statuses) => core.agents.replace(statuses),
                Err(error) => failed = Some(error),
            }
            let failed = failed.map(|error| error.to_string());
            // Most errors persist until an operator fixes the cause, so a repeated error is logged only once.
            if let Some(error) = failed.as_ref().filter(|_| failed != logged) {
                tracing::warn!(%error, "cannot clean up or read the spool");
            }
            logged = failed;
            rest = rest.max(took * REST_FACTOR);
        }
        core.env.rest(rest).await;
    }
}

/// Removes the files of dead clients.
pub(crate) fn tidy(disk: &Disk) -> io::Result<()> {
    let files = disk.tidy_spool(SystemClock::default().wall())?;
    if files > 0 {
        tracing::info!(files, "removed files that dead clients had left in the spool");
    }
    Ok(())
}
