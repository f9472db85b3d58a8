//! Notices that writes to the node's spool hang, as on a frozen file system.
//!
//! If the state is on another disk that works, the agent avoids the spool, keeps its lease and hands the name over.
//! Otherwise the agent is stuck: it can neither save nor stop its command, so it lets the lease expire, like a lost
//! machine.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_client_files::abandonable::SHORT_WRITE_MAX;
use cairn_client_files::annex::folder_beside;
use tempfile::tempfile_in;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// Interval of the probes of the state's disk during a hang.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Time without a completed probe after which the agent is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The watch on one spool. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct HangWatch {
    spool: PathBuf,
    /// The directory that contains the state, unless it is on the spool's file system.
    other_disk: Option<PathBuf>,
    hangs: watch::Sender<Hangs>,
}

#[derive(Debug)]
struct Hangs {
    /// The number of writes that hang now.
    writes: usize,
    /// The number of times that the agent has begun to avoid the spool.
    avoided: u64,
    /// The start of the hang, or the end of the last probe since then.
    worked_at: Instant,
}

impl HangWatch {
    pub(super) fn new(spool: &Path, state: &Path) -> Self {
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        Self {
            spool: spool.into(),
            other_disk: Some(folder_beside(state)).filter(|folder| device(folder) != device(spool)),
            hangs: watch::Sender::new(Hangs { writes: 0, avoided: 0, worked_at: Instant::now() }),
        }
    }

    pub(super) fn is_hung(&self) -> bool {
        self.hangs.borrow().writes > 0
    }

    pub(super) fn must_avoid_spool(&self) -> bool {
        self.is_hung() && self.other_disk.is_some()
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.is_hung() && self.hangs.borrow().worked_at.elapsed() > STUCK_AFTER
    }

    /// Returns how often [`HangWatch::must_avoid_spool`] has become true.
    pub(super) fn times_avoided(&self) -> u64 {
        self.hangs.borrow().avoided
    }

    /// Waits until that has happened more than this many times.
    pub(super) async fn until_avoided(&self, times: u64) {
        let _ = self.hangs.subscribe().wait_for(|hangs| hangs.avoided > times).await;
    }

    /// Runs a short write to the spool, unless another one hangs. Returns once it has ended or counts as hung.
    pub(super) async fn write(&self, write: impl FnOnce() + Send + 'static) {
        if self.is_hung() {
            return;
        }
        let mut write = spawn_blocking(write);
        if timeout(SHORT_WRITE_MAX, &mut write).await.is_ok() {
            return;
        }
        self.hangs.send_modify(|hangs| {
            hangs.avoided += u64::from(hangs.writes == 0 && self.other_disk.is_some());
            hangs.writes += 1;
            hangs.worked_at = Instant::now();
        });
        let hangs = self.hangs.clone();
        tokio::spawn(async move {
            let _ = write.await;
            hangs.send_modify(|hangs| hangs.writes -= 1);
        });
        tracing::warn!(spool = %self.spool.display(), "the disk of the local copies has not replied for {SHORT_WRITE_MAX:?}");
    }

    /// Finds out whether the creation of a file in the spool hangs. A refusal is no hang.
    pub(super) async fn probe_spool(&self) {
        let spool = self.spool.clone();
        self.write(|| drop(tempfile_in(spool))).await;
    }

    /// Works like [`HangWatch::probe_spool`], and also finds a hung device that the page cache hides.
    pub(super) async fn probe_device(&self) {
        let spool = self.spool.clone();
        let probe = || tempfile_in(spool).and_then(|mut file| file.write_all(&[0]).and_then(|()| file.sync_data()));
        self.write(|| drop(probe())).await;
    }

    /// Proves during a hang that the state's disk works. On the driver's thread, this also proves that the driver runs.
    pub(super) async fn keep_probing(&self) -> ! {
        let Some(folder) = &self.other_disk else { std::future::pending().await };
        loop {
            let _ = self.hangs.subscribe().wait_for(|hangs| hangs.writes > 0).await;
            let folder = folder.clone();
            // A sync would wait for the version that is being staged there.
            let _ = spawn_blocking(|| drop(tempfile_in(folder))).await;
            self.hangs.send_modify(|hangs| hangs.worked_at = Instant::now());
            sleep(PROBE_INTERVAL).await;
        }
    }
}
