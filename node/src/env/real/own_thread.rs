//! Threads that each run one task, with their own timers and their own wait for sockets.

use std::cell::Cell;
use std::thread;

use futures::future::BoxFuture;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, oneshot};

/// Maximum number of such threads. Each takes four file descriptors.
const THREADS_MAX: usize = 32;

static THREADS: Semaphore = Semaphore::const_new(THREADS_MAX);

thread_local! {
    static IS_CURRENT: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the caller runs on such a thread.
pub(super) fn is_current() -> bool {
    IS_CURRENT.get()
}

/// Starts a task on a new thread, or else on the shared ones.
pub(super) fn start(task: BoxFuture<'static, ()>) {
    let (sender, receiver) = oneshot::channel();
    let shared = Handle::current();
    let work = THREADS.try_acquire().map(|permit| {
        move || {
            let _permit = permit;
            let Ok(task) = receiver.blocking_recv() else { return };
            let Ok(runtime) = Builder::new_current_thread().enable_all().build() else {
                return drop(shared.spawn(task));
            };
            IS_CURRENT.set(true);
            runtime.block_on(task);
        }
    });
    // Either failure drops the receiver.
    drop(work.map(|work| thread::Builder::new().name("alone".into()).spawn(work)));
    if let Err(task) = sender.send(task) {
        tokio::spawn(task);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::try_join_all;

    use super::*;

    #[tokio::test]
    async fn tasks_beyond_the_limit_run_on_the_shared_threads() {
        let (_running, watched) = tokio::sync::watch::channel(());
        let places = (0..=THREADS_MAX).map(|_| {
            let (report, place) = oneshot::channel();
            let mut watched = watched.clone();
            start(Box::pin(async move {
                report.send(is_current()).unwrap();
                let _ = watched.changed().await;
            }));
            place
        });
        assert_eq!(try_join_all(places).await.unwrap(), [vec![true; THREADS_MAX], vec![false]].concat());
    }
}
