//! A place for one pending operation.

use futures::FutureExt;
use futures::future::LocalBoxFuture;

/// Holds at most one pending operation. Starting another cancels the current one.
pub(super) struct Slot<'a, T>(Option<LocalBoxFuture<'a, T>>);

impl<T> Default for Slot<'_, T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<'a, T> Slot<'a, T> {
    pub(super) fn begin(&mut self, work: impl Future<Output = T> + 'a) {
        self.0 = Some(work.boxed_local());
    }

    pub(super) fn cancel(&mut self) {
        self.0 = None;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Waits for the result, or forever if the slot is empty. Cancel-safe.
    pub(super) async fn next(&mut self) -> T {
        let result = or_pending(self.0.as_mut()).await;
        self.cancel();
        result
    }
}

/// Waits for `work`, or forever if there is none.
pub(super) async fn or_pending<F: Future>(work: Option<F>) -> F::Output {
    match work {
        Some(work) => work.await,
        None => std::future::pending().await,
    }
}
