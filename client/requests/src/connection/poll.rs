//! Polling a long-running request until it is done.

use std::time::Duration;

use cairn_client_protocol::api::call::Call;
use cairn_client_protocol::api::{Error, Progress};
use tokio::time::{Instant, sleep_until};

use super::send::ANSWER_MAX;
use crate::connection::retry::{AttemptEnd, Failure, Retry};
use crate::connection::{Client, Session};

/// Minimum interval between polls, in case a node replies immediately.
pub(crate) const POLL_MIN: Duration = Duration::from_millis(20);

/// Polls on one connection until the work is done or the connection fails.
pub(crate) async fn follow<T, C: Call<Reply = Progress<T>>>(
    client: &Client,
    session: &Session,
    retry: &mut Retry,
    observe: impl Fn(u64, u64),
    request: &C,
) -> Result<T, AttemptEnd> {
    // The first poll reports earlier work. Only later changes count as progress.
    let mut joined = false;
    loop {
        let asked = Instant::now();
        let answer = client.ask(session, ANSWER_MAX.min(retry.left()), request).await;
        if joined && answer.is_err() && retry.left().is_zero() {
            // The deadline cut the last poll short. The real cause is that the work has stalled.
            return Err(Failure::unanswered(no_progress()).into());
        }
        // An earlier poll has started the work, even if this one was not sent.
        match answer.map_err(|failure| Failure { sent: failure.sent || joined && !failure.answered, ..failure })? {
            Progress::Done(result) => return Ok(result),
            Progress::Running { done, total, steps } => {
                observe(done, total);
                if joined {
                    retry.stands_at(steps);
                } else {
                    retry.begins_at(steps);
                    joined = true;
                }
            }
        }
        if retry.left().is_zero() {
            return Err(Failure::unanswered(no_progress()).into());
        }
        sleep_until(asked + POLL_MIN).await;
    }
}

fn no_progress() -> Error {
    Error::unavailable("the node is working on the request, but makes no progress")
        .hint("check `cairn node ls` for a node that is down or stuck, or increase --timeout")
}
