//! The parts of the host that every method of capture uses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_client_agent::machine::Look;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::InPlace;
use cairn_client_requests::load::NewestVersion;
use cairn_store::name::Name;
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::CaptureMethod;
use crate::capture::StateReader;
use crate::hang::HangWatch;

/// Longest time for which the first save waits for the node to have the newest version.
const NEWEST_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Context {
    pub(crate) reader: Arc<StateReader>,
    pub(crate) name: Name,
    /// A client of any node.
    pub(crate) client: Client,
    /// The endpoint of the local node.
    pub(crate) local: Vec<String>,
    /// The path as the output of loads.
    pub(crate) output: InPlace,
    pub(crate) hangs: HangWatch,
    /// [`HangWatch::times_avoided`] when the spool was last used.
    pub(crate) times_avoided: AtomicU64,
}

impl Context {
    /// Returns a future that opens the newest version on `node`.
    pub(super) fn open_newest(&self, node: &Client) -> BoxFuture<'static, Option<NewestVersion>> {
        let (node, name, output) = (node.clone(), self.name.clone(), self.output.clone());
        Box::pin(async move {
            let node = node.with_timeout(NEWEST_WAIT_MAX);
            // The node would log a failed load.
            node.show(&name).await.ok()?.summary.head?;
            node.open_newest(&name, &output).await
        })
    }

    /// Works like [`Context::open_newest`] for the local node.
    pub(super) fn open_newest_here(&self) -> BoxFuture<'static, Option<NewestVersion>> {
        self.open_newest(&self.client.with_endpoints(self.local.clone(), NEWEST_WAIT_MAX))
    }

    /// Lets the first version of a directory continue the layout of the newest one, or begin a layout if it is large.
    pub(super) async fn inherit_layout(&self) {
        if self.reader.seeks_layout() && !self.hangs.is_hung() {
            let index = timeout(NEWEST_WAIT_MAX, async { self.open_newest_here().await?.index().await }).await;
            self.reader.inherit(index.ok().flatten()).await;
            if self.reader.setup.needs_images
                || self.reader.expects_large_cuts().await && self.takes_first_image().await
            {
                self.reader.begin_series().await;
            }
        }
    }

    /// Returns whether the name is known to have no version, in a cluster that stores images.
    async fn takes_first_image(&self) -> bool {
        let client = self.client.with_timeout(NEWEST_WAIT_MAX);
        client.show(&self.name).await.is_ok_and(|shown| shown.summary.head.is_none()) && client.takes_patches().await
    }

    /// Checks the type of the state's path, which no mount may cover.
    pub(super) fn check_path(&self) -> Result<(), Fault> {
        Ok(self.reader.setup.state.check()?)
    }

    /// Looks at the state through its path, which no mount may cover.
    pub(super) async fn look_at_path(&self, is_for_save: bool) -> Option<Look> {
        if is_for_save {
            self.inherit_layout().await;
        }
        self.reader.look(is_for_save).await
    }

    /// Runs work that may write to the spool, and abandons it if the spool begins to hang.
    pub(crate) async fn unless_spool_hangs<T>(
        &self,
        method: &dyn CaptureMethod,
        work: impl Future<Output = T>,
    ) -> Result<T, Fault> {
        let times = self.hangs.times_avoided();
        if self.times_avoided.swap(times, Ordering::Relaxed) != times {
            method.leave_spool();
        }
        tokio::select! {
            done = work => Ok(done),
            () = self.hangs.until_avoided(times) => Err(FileFault::other("the node's disk does not reply").into()),
        }
    }
}
