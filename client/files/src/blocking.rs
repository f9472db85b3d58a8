//! Blocking work that must not outlive its caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Fault;
use tokio::task::{JoinError, spawn_blocking};

/// Sets a flag when dropped, so that blocking work stops once its caller is cancelled.
#[derive(Default)]
pub struct StopOnDrop(pub Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `work` on tokio's blocking thread pool.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Fault> {
    let panicked = |error: JoinError| Error::new(Code::Internal, format!("the client failed: {error}"));
    Ok(spawn_blocking(work).await.map_err(panicked)?)
}
