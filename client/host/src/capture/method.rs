//! The one interface to both ways of taking cuts. [`choose`] picks one when the agent starts.
//!
//! - `mirror`: compares the state with a private copy; `mount`: receives each change from a file system;
//! - `context`: the parts of the host that both use.

mod context;
mod mirror;
mod mount;

use std::fs::File;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_client_agent::machine::{Cut, Look};
use cairn_client_mount::Fsyncs;
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};

use super::log_thread::LogThread;
use super::staged::Staged;
use crate::sync_habit::Totals;
use mirror::ByMirror;
use mount::ByMount;

pub(crate) use context::Context;

/// A way of taking cuts. The driver's traits `StateCapture` and `StateMount` describe the methods without a comment.
#[async_trait(?Send)]
pub(crate) trait CaptureMethod: Send + Sync {
    /// Prepares the state for a run of the command.
    async fn attach(&self) -> Result<(), Fault> {
        Ok(())
    }

    /// Undoes [`CaptureMethod::attach`]. Returns whether there was anything to undo.
    async fn detach(&self) -> bool {
        false
    }

    /// Returns whether the state is attached now. It is then read through a descriptor, wherever its path leads.
    fn is_attached(&self) -> bool {
        false
    }

    /// Waits until the running command can no longer use the state. Cancel-safe.
    async fn until_broken(&self) {
        pending().await
    }

    fn check(&self) -> Result<(), Fault>;

    async fn look(&self, is_for_save: bool) -> Option<Look>;

    async fn cut(&self, pause: bool) -> (Cut, Duration);

    async fn stage_cut(&self, client: &Client) -> Result<Staged, Fault>;

    async fn save(&self, client: &Client, options: SaveOptions<Staged>) -> Result<SaveOutcome, Fault>;

    /// Returns whether the state is durable at its path after each save.
    fn syncs_at_save(&self) -> bool;

    /// Gives up its files in the spool, which has hung.
    fn leave_spool(&self) {}

    /// Returns the directory below the mount, if there is one.
    fn below(&self) -> Option<Arc<File>> {
        None
    }

    /// Returns the fsyncs that wait for a save. `None` without `--sync`.
    fn fsyncs(&self) -> Option<&Fsyncs> {
        None
    }

    /// Starts a thread for commit logs. Fails without `--sync`.
    fn start_log_thread(&self) -> io::Result<LogThread> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the numbers of the command's operations. `None` without `--sync`.
    fn totals(&self) -> Option<Totals> {
        None
    }

    /// Returns a file that another process has changed or holds open for writing below a mount.
    fn bypass(&self) -> Option<String> {
        None
    }
}

/// Returns the method that the agent's settings ask for.
pub(crate) fn choose(context: Arc<Context>) -> Arc<dyn CaptureMethod> {
    if context.reader.setup.capture.is_mounted() {
        Arc::new(ByMount::new(context))
    } else {
        Arc::new(ByMirror::new(context))
    }
}
