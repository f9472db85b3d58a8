//! Stopping a node, on request or because of a fault.

use std::sync::Arc;

use thiserror::Error;
use tokio::sync::watch;

/// Reason why a node cannot continue.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Fault {
    /// The node was removed and is no longer needed. Its data directory is marked accordingly.
    #[error("it was removed from the cluster")]
    Removed,
    /// The node was removed but may still be a voter, so the others may need it again for a quorum.
    #[error("it is no longer a member, but no other node has confirmed that it is no longer a voter")]
    StillVotes,
    /// The node's applied entries differ from the leader's, which openraft assumes can never happen.
    #[error(
        "the leader's entries differ from those applied on this node: a voter has lost what it had acknowledged (was \
         its data directory restored from an older copy?). Keep this node's data directory: it may hold the only copy"
    )]
    Forgotten,
    /// A failed durable write, a damaged record, or settings that the cluster rejects.
    #[error("{0}")]
    Local(String),
}

impl<T: Into<String>> From<T> for Fault {
    fn from(what: T) -> Self {
        Self::Local(what.into())
    }
}

/// A handle that stops a node. All clones stop the same node.
#[derive(Clone, Debug)]
pub struct Stop(Arc<watch::Sender<Option<Result<(), Fault>>>>);

impl Default for Stop {
    fn default() -> Self {
        Self(Arc::new(watch::channel(None).0))
    }
}

impl Stop {
    /// Requests a clean shutdown.
    pub fn end(&self) {
        // An earlier fault remains the reason.
        let _ = self.set(Ok(()));
    }

    /// Stops the node because of a fault that retrying cannot fix. Failures during a shutdown are only logged,
    /// because the shutdown itself causes them.
    pub fn fault(&self, fault: impl Into<Fault>) {
        let fault = fault.into();
        if !self.set(Err(fault.clone())) {
            tracing::warn!(%fault, "an operation failed during shutdown");
        } else if matches!(fault, Fault::Removed | Fault::StillVotes) {
            tracing::warn!(why = %fault, "the node is stopping");
        } else {
            tracing::error!(%fault, "local fault: the node stops");
        }
    }

    /// Whether the node is stopping.
    pub fn is_set(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Returns the fault that stopped the node. `None` while it runs, and after a clean shutdown request.
    pub fn why(&self) -> Option<Fault> {
        self.0.borrow().clone()?.err()
    }

    /// Waits until the node is stopping, and returns the reason.
    pub async fn wait(&self) -> Result<(), Fault> {
        let mut stopped = self.0.subscribe();
        match stopped.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(Ok(())),
            Err(_) => Ok(()),
        }
    }

    /// Sets the reason unless there already is one. Returns whether this was the first.
    fn set(&self, reason: Result<(), Fault>) -> bool {
        self.0.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(reason);
            }
            first
        })
    }
}
