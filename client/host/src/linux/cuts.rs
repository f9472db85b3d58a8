//! The host's saves, through its method of capture.

use std::future::pending;
use std::time::Duration;

use cairn_client_agent::host::{Fingerprint, StateCapture, StateLog, StateMount, WaitingFsyncs};
use cairn_client_agent::machine::{Cut, Look, OtherWriter};
use cairn_client_mount::Fsyncs;
use cairn_client_protocol::fault::{Cause, Fault, FileFault};
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};
use cairn_store::digest::Digest;

use super::LinuxHost;
use crate::capture::log_thread::SyncedState;
use crate::capture::staged::Staged;
use crate::workload::Workload;

impl<W: Workload> LinuxHost<'_, W> {
    /// Runs work that stages a version, and abandons it if the spool begins to hang.
    async fn stage<T>(&self, work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
        self.context.unless_spool_hangs(&*self.method, work).await?
    }
}

impl<W: Workload> StateCapture for LinuxHost<'_, W> {
    type Staged = Staged;

    async fn begin_run(&self, has_closed_version: bool) {
        if let Some(loaded) = self.context.output.take_version().await {
            self.context.reader.set_loaded(loaded).await;
        }
        self.context.reader.begin_run(has_closed_version).await;
    }

    fn end_ownership(&self) {
        self.context.reader.end_ownership();
        self.damage.end_ownership();
    }

    async fn prepare_hand_over(&self) {
        self.context.hangs.probe_device().await;
    }

    fn check(&self) -> Result<(), Fault> {
        self.method.check()
    }

    async fn look(&self, is_for_save: bool) -> Option<Look> {
        self.method.look(is_for_save).await
    }

    async fn cut(&self, pause: bool) -> (Cut, Duration) {
        self.method.cut(pause).await
    }

    fn last_cut(&self) -> Option<Fingerprint> {
        self.context.reader.last_cut()
    }

    async fn stage_cut(&self, client: &Client) -> Result<Staged, Fault> {
        let staged = self.stage(self.method.stage_cut(client)).await;
        // An unchanged cut confirms fsyncs without a save.
        self.damage.check()?;
        staged
    }

    async fn stage_copy(&self, may_be_open: bool) -> Result<Staged, Fault> {
        self.stage(self.context.reader.stage_copy(may_be_open)).await
    }

    async fn stage_snapshot(&self) -> Result<(Staged, bool), Fault> {
        let snapshot = self.hooks.snapshot().await?;
        self.stage(self.context.reader.stage_snapshot(snapshot.path())).await
    }

    async fn sync(&self) -> Result<(), Fault> {
        self.state.check_uncovered()?;
        let damage = self.damage.clone();
        self.state.sync(move |error| damage.report(&error)).await?;
        Ok(self.damage.check()?)
    }

    async fn until_damaged(&self) -> Fault {
        self.damage.until_found().await.into()
    }

    async fn find_writer(&self, quiet: Duration, since_save: bool) -> Option<OtherWriter> {
        self.context.reader.find_writer(quiet, since_save).await
    }

    async fn find_lasting_writer(&self) -> Option<String> {
        self.context.reader.find_lasting_writer().await
    }

    async fn save(&self, client: &Client, options: SaveOptions<Staged>) -> Result<SaveOutcome, Fault> {
        self.damage.check()?;
        // The path may have been covered since the inspection, while the bytes were staged.
        if !self.method.is_attached() {
            self.state.check_uncovered()?;
        }
        self.method.save(client, options).await
    }

    fn set_saved(&self, are_in_use: bool) {
        self.context.reader.set_saved(are_in_use);
        if self.method.syncs_at_save() {
            self.set_durable();
        }
    }
}

impl<W: Workload> StateMount for LinuxHost<'_, W> {
    async fn mount(&self) -> Result<(), Fault> {
        self.state.check_uncovered()?;
        if !self.method.is_attached() {
            self.status.add_moved_aside(self.carrier.begin_run()?);
        }
        self.method.attach().await?;
        self.damage.check()?;
        Ok(self.volatile.set(self.method.fsyncs().is_some())?)
    }

    async fn unmount(&self) {
        if self.method.detach().await
            && self.is_volatile()
            && let Err(fault) = self.sync().await.and_then(|()| Ok(self.volatile.set(false)?))
        {
            tracing::warn!("{fault}: the next agent here starts from the newest version");
        }
    }

    async fn until_mount_breaks(&self) {
        self.method.until_broken().await;
    }

    fn is_volatile(&self) -> bool {
        self.volatile.exists()
    }
}

impl<W: Workload> StateLog for LinuxHost<'_, W> {
    type Cuts = SyncedState;

    async fn on_log_thread<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(&SyncedState) -> T + Send + 'static,
    ) -> Result<T, Fault> {
        let run =
            async { self.log_thread.take().map_or_else(|| self.method.start_log_thread(), Ok)?.run(work).await };
        let ran = self.context.unless_spool_hangs(&*self.method, run).await?;
        let (thread, result) =
            ran.map_err(|error| FileFault::other(format!("cannot write the commit log: {}", Cause(&error))))?;
        self.log_thread.set(Some(thread));
        Ok(result)
    }

    async fn set_folded(&self, head: Option<Digest>) {
        self.context.reader.set_folded(head).await;
    }
}

impl<W: Workload> WaitingFsyncs for LinuxHost<'_, W> {
    async fn until_fsync(&self) {
        match self.method.fsyncs() {
            Some(fsyncs) => fsyncs.until_waiting().await,
            None => pending().await,
        }
    }

    fn fsyncs(&self) -> u64 {
        self.method.fsyncs().map_or(0, Fsyncs::ticket)
    }

    fn complete_fsyncs(&self, count: u64) {
        if let Some(fsyncs) = self.method.fsyncs() {
            fsyncs.complete(count);
        }
    }
}
