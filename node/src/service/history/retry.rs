//! Repeats the work of a request through an outage of the store.

use std::time::Duration;

use cairn_client_protocol::api::{Error, WAIT_MAX};
use cairn_client_protocol::backoff::Backoff;
use futures::future::BoxFuture;

use crate::env::{Clock, Env};
use crate::history::Uploader;

const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(50), Duration::from_secs(2));

type Work<'a, 'b, T> = &'b (dyn Fn() -> BoxFuture<'a, Result<T, Error>> + Sync);

/// Repeats work until `wait` has passed since its first failure. The error is final, so that the client does not retry too.
pub(super) async fn retry<T>(env: &Env, wait: Duration, work: Work<'_, '_, T>) -> Result<T, Error> {
    retry_while_advancing(&*env.clock, wait, || None::<()>, work).await
}

/// Works like [`retry`], but begins the wait again whenever the store has received further parts from the uploader.
pub(in crate::service) async fn retry_upload(
    env: &Env,
    wait: Duration,
    uploader: &Uploader,
    work: Work<'_, '_, ()>,
) -> Result<(), Error> {
    retry_while_advancing(&*env.clock, wait, || uploader.position(), work).await
}

/// Works like [`retry`], but begins the wait again whenever `position` exceeds all its earlier results.
pub(super) async fn retry_while_advancing<T, P: Ord>(
    clock: &dyn Clock,
    wait: Duration,
    position: impl Fn() -> Option<P>,
    work: Work<'_, '_, T>,
) -> Result<T, Error> {
    let mut backoff = RETRY_BACKOFF;
    let mut deadline = None;
    let mut furthest = None;
    loop {
        let result = work().await;
        let reached = position();
        if reached > furthest {
            furthest = reached;
            deadline = None;
            backoff.reset();
        }
        let now = clock.now();
        match result {
            Err(error) if error.retryable && now < *deadline.get_or_insert(now + wait.min(WAIT_MAX)) => {}
            result => return result.map_err(|error| Error { retryable: false, ..error }),
        }
        clock.sleep(backoff.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::FutureExt;

    use super::*;
    use crate::env::real::SystemClock;

    #[tokio::test]
    async fn upload_outlasts_any_number_of_drops_only_while_it_advances() {
        for (is_resumed, expected) in [(true, 10), (false, 2)] {
            let attempts = AtomicU64::new(0);
            let upload = async || {
                if attempts.fetch_add(1, Ordering::Relaxed) < 9 { Err(Error::unavailable("dropped")) } else { Ok(()) }
            };
            let position = || Some(if is_resumed { attempts.load(Ordering::Relaxed) } else { 1 });
            // Each back-off outlasts the wait.
            let wait = Duration::from_millis(1);
            let result = retry_while_advancing(&SystemClock::default(), wait, position, &|| upload().boxed()).await;
            assert_eq!((result.is_ok(), attempts.into_inner()), (is_resumed, expected));
        }
    }
}
