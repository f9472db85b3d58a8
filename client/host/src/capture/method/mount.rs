//! Capture with `--capture mount` and `--sync`. The mount covers the path only while the command runs.

use std::fs::File;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use cairn_client_agent::driver::REQUEST_MAX;
use cairn_client_agent::machine::{Cut, Look};
use cairn_client_mount::Fsyncs;
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};

use super::{CaptureMethod, Context};
use crate::capture::log_thread::LogThread;
use crate::capture::mounted::MountedState;
use crate::capture::staged::Staged;
use crate::sync_habit::Totals;

pub(super) struct ByMount {
    context: Arc<Context>,
    state: Arc<MountedState>,
    /// The count of operations at which the directory was still empty, if it was at the start of this run.
    blank_at: AtomicU64,
}

impl ByMount {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { state: Arc::new(MountedState::new(&context.reader)), context, blank_at: u64::MAX.into() }
    }

    fn covers_path(&self) -> bool {
        self.state.active().is_some()
    }
}

#[async_trait(?Send)]
impl CaptureMethod for ByMount {
    async fn attach(&self) -> Result<(), Fault> {
        let loaded = self.context.output.take_version().await;
        let is_blank = loaded.is_none() && self.context.reader.setup.state.is_blank();
        let loaded = loaded.filter(|loaded| loaded.index.is_some());
        if loaded.is_none() {
            self.context.inherit_layout().await;
        }
        self.state.mount(&self.context.client.with_timeout(REQUEST_MAX), loaded).await?;
        self.blank_at.store(if is_blank { self.state.operations() } else { u64::MAX }, Ordering::Relaxed);
        Ok(())
    }

    async fn detach(&self) -> bool {
        if self.covers_path() {
            self.context.reader.note_mount_writers().await;
        }
        self.state.unmount().await
    }

    async fn until_broken(&self) {
        let Some(mount) = self.state.active() else { return pending().await };
        tokio::select! {
            () = mount.until_broken() => {}
            never = self.state.keep_auditing() => never,
        }
    }

    fn is_attached(&self) -> bool {
        self.covers_path()
    }

    fn check(&self) -> Result<(), Fault> {
        if self.covers_path() { Ok(()) } else { self.context.check_path() }
    }

    async fn look(&self, is_for_save: bool) -> Option<Look> {
        if !self.covers_path() {
            return self.context.look_at_path(is_for_save).await;
        }
        // An empty version would hide that the command writes elsewhere.
        let look = self.state.look().await;
        (self.state.operations() != self.blank_at.load(Ordering::Relaxed)).then_some(look)
    }

    async fn cut(&self, pause: bool) -> (Cut, Duration) {
        if pause {
            // Such a cut first uses the spool while the command is paused.
            self.context.hangs.probe_spool().await;
        }
        self.state.cut(pause, self.context.open_newest_here()).await
    }

    async fn stage_cut(&self, client: &Client) -> Result<Staged, Fault> {
        self.state.stage(client, self.context.open_newest(client)).await
    }

    async fn save(&self, client: &Client, options: SaveOptions<Staged>) -> Result<SaveOutcome, Fault> {
        self.state.save(client, options).await
    }

    fn syncs_at_save(&self) -> bool {
        false
    }

    fn below(&self) -> Option<Arc<File>> {
        self.state.below()
    }

    fn fsyncs(&self) -> Option<&Fsyncs> {
        self.state.fsyncs.as_deref()
    }

    fn start_log_thread(&self) -> io::Result<LogThread> {
        LogThread::start(Arc::clone(&self.state))
    }

    fn totals(&self) -> Option<Totals> {
        self.state.totals()
    }

    fn bypass(&self) -> Option<String> {
        self.state.bypass()
    }
}
