//! Dedicated threads for a directory store. Calls to an unreachable network file system can hang for ever, and must
//! not occupy the node's own threads.

use std::future::Future;
use std::io;

use futures::stream::BoxStream;
use futures::{SinkExt, StreamExt};
use tokio::runtime::{Builder, Runtime};

/// Some `object_store` calls block the worker thread that makes them. The others run on blocking threads.
const WORKERS: usize = 2;
const BLOCKING_MAX: usize = 16;
/// Maximum number of buffered entries of a listing.
const LISTED_MAX: usize = 64;

/// A dedicated runtime. Dropping it stops all threads that are not hung.
pub(super) struct Threads(Option<Runtime>);

impl Threads {
    pub(super) fn new() -> io::Result<Self> {
        let builder = Builder::new_multi_thread()
            .worker_threads(WORKERS)
            .max_blocking_threads(BLOCKING_MAX)
            .enable_time()
            .build();
        builder.map(|runtime| Self(Some(runtime)))
    }

    /// Runs `work` on these threads. It runs to completion even if the caller is dropped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> object_store::Result<T> {
        let Some(runtime) = &self.0 else { return work.await };
        runtime.spawn(work).await.unwrap_or_else(|source| Err(object_store::Error::JoinError { source }))
    }

    /// Drops a value on these threads, without waiting.
    pub(super) fn drop_there(&self, what: impl Send + 'static) {
        if let Some(runtime) = &self.0 {
            runtime.spawn(async move { drop(what) });
        }
    }

    /// Polls a stream on these threads and forwards its items.
    pub(super) fn stream<T: Send + 'static>(&self, mut items: BoxStream<'static, T>) -> BoxStream<'static, T> {
        let Some(runtime) = &self.0 else { return items };
        let (mut sender, receiver) = futures::channel::mpsc::channel(LISTED_MAX);
        runtime.spawn(async move {
            while let Some(item) = items.next().await {
                if sender.send(item).await.is_err() {
                    return;
                }
            }
        });
        receiver.boxed()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
