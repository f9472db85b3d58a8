//! The workload of a soak: concurrent clients that save, load, claim and remove names, and record the replies.
//!
//! - `names`: the active names and what the clients know about them;
//! - `sink`: an output for loads that only computes a digest;
//! - `client`: the calls of one client;
//! - this module: starts, pauses and resumes all clients.
//!
//! Each name is retired after a bounded number of calls, which keeps the linearizability check feasible. Small
//! segments keep all their versions, so that every acknowledged version can be loaded.

mod client;
mod names;
mod sink;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use cairn_store::name::Name;
use cairn_store::node::NodeName;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

pub(crate) use sink::Sink;

use crate::recorder::Book;
use cairn_tests::chance::Chance;
use cairn_tests::site::Site;
use client::Worker;
use names::Names;

/// Parameters of a workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// Random seed.
    pub(crate) seed: u64,
    /// Number of concurrent clients.
    pub(crate) clients: usize,
    /// Number of active names.
    pub(crate) names: usize,
    /// Number of active names that have large segments.
    pub(crate) large: usize,
    /// Percentage of saves that request only one replica. With fewer copies, more loads pull from another node.
    pub(crate) sparse_percent: u64,
    /// Minimum and maximum time-out of a call, in milliseconds.
    pub(crate) timeout_ms: (u64, u64),
}

impl Default for Workload {
    fn default() -> Self {
        Self { seed: 0, clients: 6, names: 9, large: 3, sparse_percent: 20, timeout_ms: (1_500, 6_000) }
    }
}

/// State shared by all clients.
struct Shared {
    book: Arc<Book>,
    /// Executors, with their endpoints.
    nodes: Vec<(NodeName, String)>,
    names: Names,
    base: Vec<u8>,
    stamp: AtomicU64,
    workload: Workload,
    scratch: std::path::PathBuf,
    halted: AtomicBool,
    ended: AtomicBool,
    busy: AtomicUsize,
}

/// A running workload.
pub(crate) struct Load {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
    handle: Handle,
}

/// Size of the largest segment, in bytes.
const LARGE_MAX: usize = 9 << 20;
/// Interval at which a paused client checks whether to resume.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Load {
    /// Starts the clients, which keep their files in `scratch`.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub(crate) fn start(site: &Site, book: &Arc<Book>, scratch: &Path, workload: Workload) -> anyhow::Result<Self> {
        std::fs::create_dir_all(scratch)?;
        let host = |index: usize| (site.hosts[index].name.clone(), site.hosts[index].addresses.rpc.clone());
        let mut base = vec![0; LARGE_MAX];
        blake3::Hasher::new().update(&workload.seed.to_le_bytes()).finalize_xof().fill(&mut base);
        let shared = Arc::new(Shared {
            book: book.clone(),
            nodes: site.executors().into_iter().map(host).collect(),
            names: Names::new(workload),
            base,
            stamp: AtomicU64::new(0),
            workload,
            scratch: scratch.to_owned(),
            halted: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            busy: AtomicUsize::new(0),
        });
        let handle = site.handle();
        let mut chance = Chance::new(workload.seed);
        let worker = |number| {
            let worker = Worker::new(shared.clone(), chance.fork(), number);
            handle.spawn(work(shared.clone(), worker))
        };
        let tasks = (0..workload.clients).map(worker).collect();
        Ok(Self { shared, tasks, handle })
    }

    /// Pauses the clients and waits until all pending calls have completed or timed out.
    ///
    /// # Errors
    /// The wait was interrupted, or a client hangs.
    pub(crate) fn halt(&self) -> anyhow::Result<()> {
        self.shared.halted.store(true, Ordering::SeqCst);
        // Longer than any call with its retries. A save extends its time-out while it makes progress.
        cairn_tests::wait::within(Duration::from_secs(180), "the clients are idle", || {
            Ok((self.shared.busy.load(Ordering::SeqCst) == 0).then_some(()))
        })
    }

    /// Resumes the clients.
    pub(crate) fn resume(&self) {
        self.shared.halted.store(false, Ordering::SeqCst);
    }

    /// Returns the names that were retired since the previous call.
    pub(crate) fn take_done(&self) -> Vec<Name> {
        self.shared.names.take_done()
    }

    /// Returns the active names.
    pub(crate) fn active(&self) -> Vec<Name> {
        self.shared.names.active()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::SeqCst);
        self.tasks.iter().for_each(JoinHandle::abort);
        let tasks = std::mem::take(&mut self.tasks);
        self.handle.block_on(async move {
            for task in tasks {
                let _ = task.await;
            }
        });
    }
}

async fn work(shared: Arc<Shared>, mut worker: Worker) {
    while !shared.ended.load(Ordering::SeqCst) {
        // Increment before reading the flag, so that `halt` cannot miss a call that is about to start.
        shared.busy.fetch_add(1, Ordering::SeqCst);
        if shared.halted.load(Ordering::SeqCst) {
            shared.busy.fetch_sub(1, Ordering::SeqCst);
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        worker.call().await;
        shared.busy.fetch_sub(1, Ordering::SeqCst);
    }
}
