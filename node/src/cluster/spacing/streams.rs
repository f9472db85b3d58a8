//! Delays in a stream of appends.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::{Stream, StreamExt, stream};

use crate::env::Clock;

/// Longest delay of a commit notice.
const NOTICE_DELAY_MAX: Duration = Duration::from_millis(20);

/// Returns `appends` without each one that `may_wait` and is followed by another in time.
pub(crate) fn coalesce<T>(
    appends: impl Stream<Item = T> + Unpin,
    clock: Arc<dyn Clock>,
    may_wait: impl Fn(&T) -> bool,
) -> impl Stream<Item = T> {
    stream::unfold((appends.fuse(), clock, may_wait), |(mut appends, clock, may_wait)| async move {
        let mut append = appends.next().await?;
        if may_wait(&append) {
            tokio::select! {
                biased;
                next = appends.next() => append = next.unwrap_or(append),
                () = clock.sleep(NOTICE_DELAY_MAX) => {}
            }
        }
        Some((append, (appends, clock, may_wait)))
    })
}

/// Returns `appends`, and awaits the `gap_after` each one before it polls for the next.
///
/// openraft polls once the member has acknowledged the previous append, and fills the next one only when it is polled.
/// That append therefore has all entries of the gap.
pub(crate) fn with_gaps<T, F: Future<Output = ()>>(
    appends: impl Stream<Item = T> + Unpin,
    gap_after: impl Fn(&T) -> Option<F>,
) -> impl Stream<Item = T> {
    stream::unfold((appends, gap_after, None), |(mut appends, gap_after, gap)| async move {
        OptionFuture::from(gap).await;
        let append = appends.next().await?;
        let gap = gap_after(&append);
        Some((append, (appends, gap_after, gap)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::spacing::tests::PausedClock;

    #[tokio::test(start_paused = true)]
    async fn notice_is_dropped_only_for_a_later_append() {
        let appends = stream::iter(["entry 1", "commit 1", "entry 2", "commit 2"]).chain(stream::pending());
        let sent = coalesce(appends, Arc::new(PausedClock::new()), |append| append.starts_with("commit"));
        assert_eq!(sent.take(3).collect::<Vec<_>>().await, ["entry 1", "entry 2", "commit 2"]);
    }

    #[tokio::test(start_paused = true)]
    async fn append_is_filled_only_after_the_gap() {
        let clock = PausedClock::new();
        let filled_at = stream::repeat_with(|| clock.now().as_secs());
        let sent = with_gaps(filled_at, |at| (*at < 2).then(|| clock.sleep(Duration::from_secs(1))));
        assert_eq!(sent.take(4).collect::<Vec<_>>().await, [0, 1, 2, 2]);
    }
}
