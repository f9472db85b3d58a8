//! Runs the writer of the journal, and retires the parts that it closes.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::collect::delete_due;
use crate::core::Core;
use crate::env::{Disk, is_transient};
use crate::storage::journal::ClosedPart;

/// Maximum number of closed parts that wait for the one before them.
const WAITING_PARTS_MAX: usize = 1;
/// Time that the last copies of a busy part get to be replaced by newer versions, unless another part closes first.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(1);
/// Delay before another attempt if the node lacks file descriptors, memory or space.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts both tasks. The result completes when the node has stopped and, unless that was a fault, the journal is empty.
pub fn start(core: &Arc<Core>) -> oneshot::Receiver<()> {
    let ((closed, mut parts), (ended, has_ended)) = (mpsc::channel(WAITING_PARTS_MAX), oneshot::channel());
    let (storage, core) = (core.storage.clone(), core.clone());
    core.env.spawn(async move { storage.write_journal(closed).await });
    core.env.clone().spawn(async move {
        let mut next = parts.recv().await;
        while let Some(part) = next.take() {
            if part.copies.len() >= core.limits.busy_copies {
                next = core.env.timeout(REPLACEMENT_DELAY, parts.recv()).await.flatten();
            }
            // After a fault, the next start replays the journal.
            if core.stop.why().is_some() {
                break;
            }
            while let Err(error) = retire(&core, part.clone()).await {
                if !is_transient(&error) || core.stop.is_set() {
                    return core.stop.fault(format!("a write to local storage failed: {error}"));
                }
                tracing::warn!(%error, "cannot sync the copies in the journal; will retry");
                core.env.clock.sleep(RETRY_DELAY).await;
            }
            if next.is_none() {
                next = parts.recv().await;
            }
        }
        let _ = ended.send(());
    });
    has_ended
}

async fn retire(core: &Arc<Core>, ClosedPart { path, copies }: ClosedPart) -> io::Result<()> {
    // An application that saves often has replaced most of these versions. They then need no sync.
    delete_due(core, &copies).await?;
    let copies: Vec<_> = copies.iter().map(|held| held.copy).collect();
    let retire = move |disk: &Disk| {
        // Unlike a failed fsync, this can be repeated when there is space again.
        copies.iter().try_for_each(|copy| disk.write_deferred(*copy)).map_err(|error| match error.kind() {
            ErrorKind::StorageFull => io::Error::new(ErrorKind::ResourceBusy, error),
            _ => error,
        })?;
        disk.retire_part(&path, &copies)
    };
    core.env.on_disk(retire).await
}
