//! The host's saves. Cuts come from the mirror of the `reader`, or from the `mounted` state if there is one.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_agent::driver::REQUEST_MAX;
use cairn_client_agent::host::{Fingerprint, Host, StateCapture, StateMount};
use cairn_client_agent::machine::{Cut, Look, OtherWriter};
use cairn_client_mount::Fsyncs;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::connection::Client;
use cairn_client_requests::load::NewestVersion;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};
use tokio::time::timeout;

use super::LinuxHost;
use crate::capture::mounted::MountedState;
use crate::capture::staged::Staged;
use crate::workload::Workload;

/// Longest time for which the first save waits for the node to have the newest version.
const NEWEST_WAIT_MAX: Duration = Duration::from_secs(5);

impl<W: Workload> LinuxHost<'_, W> {
    /// Returns a future that opens the newest version on this node.
    fn open_newest(&self, node: &Client) -> impl Future<Output = Option<NewestVersion>> + Send + 'static {
        let (node, name, output) = (node.clone(), self.name.clone(), self.output.clone());
        async move {
            let node = node.with_timeout(NEWEST_WAIT_MAX);
            // The node would log a failed load.
            node.show(&name).await.ok()?.summary.head?;
            node.open_newest(&name, &output).await
        }
    }

    /// Lets the first version of a directory continue the layout of the newest one.
    async fn inherit_layout(&self) {
        if self.reader.seeks_layout() && !self.hangs.is_hung() {
            let newest = self.open_newest(&self.local_client(NEWEST_WAIT_MAX));
            let index = timeout(NEWEST_WAIT_MAX, async { newest.await?.index().await }).await;
            self.reader.inherit(index.ok().flatten()).await;
        }
    }

    /// Runs work that may write to the spool, and abandons it if the spool begins to hang.
    async fn unless_spool_hangs<T>(&self, work: impl Future<Output = T>) -> Result<T, Fault> {
        let times = self.hangs.times_avoided();
        if self.times_avoided.replace(times) != times && self.mounted.is_none() {
            // The mirror is in the spool, and an abandoned thread may hold its lock.
            self.reader.forget_cuts();
        }
        tokio::select! {
            done = work => Ok(done),
            () = self.hangs.until_avoided(times) => Err(FileFault::other("the node's disk does not reply").into()),
        }
    }

    /// Returns the mounted state while its mount hides the path.
    fn on_mount(&self) -> Option<&Arc<MountedState>> {
        self.mounted.as_ref().filter(|mounted| mounted.active().is_some())
    }

    fn waiting(&self) -> Option<&Fsyncs> {
        self.mounted.as_ref()?.fsyncs.as_deref()
    }
}

impl<W: Workload> StateCapture for LinuxHost<'_, W> {
    type Staged = Staged;

    async fn begin_run(&self, has_closed_version: bool) {
        self.output.forget().await;
        self.reader.begin_run(has_closed_version).await;
    }

    fn end_ownership(&self) {
        self.reader.forget_cuts();
        self.damage.end_ownership();
    }

    async fn prepare_hand_over(&self) {
        self.hangs.probe_device().await;
    }

    fn check(&self) -> Result<(), Fault> {
        if self.on_mount().is_some() { Ok(()) } else { Ok(self.state.check()?) }
    }

    async fn look(&self, is_for_save: bool) -> Option<Look> {
        if let Some(mounted) = self.on_mount() {
            return Some(mounted.look().await);
        }
        if is_for_save {
            self.inherit_layout().await;
        }
        self.reader.look(is_for_save).await
    }

    async fn cut(&self, pause: bool) -> (Cut, Duration) {
        if pause && self.mounted.is_some() {
            // Such a cut first uses the spool while the command is paused.
            self.hangs.probe_spool().await;
        }
        match &self.mounted {
            Some(mounted) => mounted.cut(pause, self.open_newest(&self.local_client(NEWEST_WAIT_MAX))).await,
            None => {
                let cut = self.unless_spool_hangs(self.reader.cut(pause)).await;
                cut.unwrap_or_else(|fault| (Cut::Dropped(fault.to_string()), Duration::ZERO))
            }
        }
    }

    fn last_cut(&self) -> Option<Fingerprint> {
        self.reader.last_cut()
    }

    async fn stage_cut(&self, client: &Client) -> Result<Staged, Fault> {
        let staged = match &self.mounted {
            Some(mounted) => self.unless_spool_hangs(mounted.stage(client, self.open_newest(client))).await?,
            None => self.unless_spool_hangs(self.reader.stage_cut(client, self.open_newest(client))).await?,
        };
        // An unchanged cut confirms fsyncs without a save.
        self.damage.check()?;
        staged
    }

    async fn stage_copy(&self, may_be_open: bool) -> Result<Staged, Fault> {
        self.unless_spool_hangs(self.reader.stage_copy(may_be_open)).await?
    }

    async fn stage_snapshot(&self) -> Result<(Staged, bool), Fault> {
        let snapshot = self.hooks.snapshot().await?;
        self.unless_spool_hangs(self.reader.stage_snapshot(snapshot.path())).await?
    }

    async fn sync(&self) -> Result<(), Fault> {
        let damage = self.damage.clone();
        self.state.sync(move |error| damage.report(&error)).await?;
        Ok(self.damage.check()?)
    }

    async fn until_damaged(&self) -> Fault {
        self.damage.until_found().await.into()
    }

    async fn find_writer(&self, quiet: Duration, since_save: bool) -> Option<OtherWriter> {
        self.reader.find_writer(quiet, since_save).await
    }

    async fn save(&self, client: &Client, options: SaveOptions<Staged>) -> Result<SaveOutcome, Fault> {
        self.damage.check()?;
        match &self.mounted {
            Some(mounted) => mounted.save(client, options).await,
            None => self.reader.save(client, options).await,
        }
    }

    fn set_saved(&self, are_in_use: bool) {
        self.reader.set_saved(are_in_use);
        if self.mounted.is_none() {
            self.set_durable();
        }
    }
}

impl<W: Workload> StateMount for LinuxHost<'_, W> {
    async fn mount(&self) -> Result<(), Fault> {
        if let Some(mounted) = &self.mounted {
            let loaded = self.output.take_image().await;
            if loaded.is_none() {
                self.inherit_layout().await;
            }
            mounted.mount(&self.any_client(REQUEST_MAX), loaded).await?;
        }
        self.damage.check()?;
        Ok(self.volatile.set(self.waiting().is_some())?)
    }

    async fn unmount(&self) {
        if self.on_mount().is_some() {
            self.reader.note_mount_writers().await;
        }
        if let Some(mounted) = &self.mounted
            && mounted.unmount().await
            && self.is_volatile()
            && let Err(fault) = self.sync().await.and_then(|()| Ok(self.volatile.set(false)?))
        {
            tracing::warn!("{fault}: the next agent here starts from the newest version");
        }
    }

    async fn until_mount_breaks(&self) {
        let Some((mounted, mount)) = self.mounted.as_ref().and_then(|mounted| Some((mounted, mounted.active()?)))
        else {
            return pending().await;
        };
        tokio::select! {
            () = mount.until_broken() => {}
            never = mounted.keep_auditing() => match never {},
        }
    }

    fn is_volatile(&self) -> bool {
        self.volatile.exists()
    }

    async fn until_fsync(&self) {
        match self.waiting() {
            Some(fsyncs) => fsyncs.until_waiting().await,
            None => pending().await,
        }
    }

    fn fsyncs(&self) -> u64 {
        self.waiting().map_or(0, Fsyncs::ticket)
    }

    fn complete_fsyncs(&self, count: u64) {
        if let Some(fsyncs) = self.waiting() {
            fsyncs.complete(count);
        }
    }
}
