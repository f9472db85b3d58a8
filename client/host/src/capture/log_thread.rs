//! The thread that serves fsyncs while a commit log is open.
//!
//! It reads the files and waits for the node's reply itself, so an fsync wakes no other thread. The driver's thread must not
//! do that, because a disk may hang.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use cairn_client_agent::host::{LogCut, LogCuts, WaitingFsyncs};
use cairn_client_mount::Fsyncs;
use cairn_client_protocol::fault::Fault;
use cairn_store::digest::Digest;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::mounted::MountedState;

type Job = Box<dyn FnOnce(&Runtime, &SyncedState) + Send>;

/// A running thread. Dropping this cancels its work, and lets it end.
pub(crate) struct LogThread {
    jobs: SyncSender<Job>,
    _cancel: DropGuard,
}

/// The state as that thread sees it.
pub(crate) struct SyncedState {
    state: Arc<MountedState>,
    fsyncs: Arc<Fsyncs>,
    cancelled: CancellationToken,
}

impl LogThread {
    pub(super) fn start(state: Arc<MountedState>) -> io::Result<Self> {
        let fsyncs = state.fsyncs.clone().ok_or(io::ErrorKind::Unsupported)?;
        let state = SyncedState { state, fsyncs, cancelled: CancellationToken::new() };
        let (jobs, waiting) = sync_channel::<Job>(1);
        let thread = Self { jobs, _cancel: state.cancelled.clone().drop_guard() };
        std::thread::Builder::new().name("commit-log".into()).spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build();
            runtime.map(|runtime| waiting.iter().for_each(|job| job(&runtime, &state)))
        })?;
        Ok(thread)
    }

    /// Runs `work`. The thread is lost if this is cancelled, because it may hang.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl AsyncFnOnce(&SyncedState) -> T + Send + 'static,
    ) -> io::Result<(Self, T)> {
        let (reply, replied) = oneshot::channel();
        // A job that is not sent drops its reply.
        drop(self.jobs.try_send(Box::new(|runtime, state| {
            drop(reply.send(runtime.block_on(state.cancelled.run_until_cancelled(work(state)))));
        })));
        let result = replied.await.ok().flatten().ok_or_else(|| io::Error::other("its thread has failed"))?;
        Ok((self, result))
    }
}

impl WaitingFsyncs for SyncedState {
    async fn until_fsync(&self) {
        self.fsyncs.until_waiting().await;
    }

    fn fsyncs(&self) -> u64 {
        self.fsyncs.ticket()
    }

    fn complete_fsyncs(&self, count: u64) {
        self.fsyncs.complete(count);
    }
}

impl LogCuts for SyncedState {
    type Id = u64;

    fn take_cut(&self, parent: Digest) -> Result<Option<LogCut<u64>>, Fault> {
        let is_cancelled = || self.cancelled.is_cancelled();
        Ok(self.state.cut_for_log(parent, &is_cancelled)?.filter(|_| !is_cancelled()))
    }

    fn set_appended(&self, cut: u64, parent: Digest) {
        self.state.set_appended(cut, parent);
    }
}
