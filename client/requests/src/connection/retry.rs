//! The one loop that retries a request, with its deadline and back-off.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, Outcome, WAIT_MAX};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_store::id::{ClusterId, Incarnation};
use tokio::time::{Instant, sleep};

use crate::connection::resident::Residence;

/// Back-off before the first retry.
pub const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Maximum back-off between retries. The back-off doubles after each retry.
pub const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Delays between the attempts of a request.
const BACKOFF: Backoff = Backoff::doubling(PAUSE_MIN, PAUSE_MAX);

/// Number of times that work may restart and still have its repeated part count as progress.
const RESTARTS_MAX: u32 = 5;

/// A failed attempt.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// The error to report if this was the last attempt.
    pub(crate) error: Error,
    /// Whether the request may have taken effect.
    pub(crate) sent: bool,
    /// Whether `error` is a node's reply to the request itself.
    pub(crate) answered: bool,
}

impl Failure {
    /// Creates the failure of an attempt that reached no node.
    pub(crate) fn unreached(error: Error) -> Self {
        Self { error, sent: false, answered: false }
    }

    /// Creates the failure of an attempt that was sent but got no reply.
    pub(crate) fn unanswered(error: Error) -> Self {
        Self { error, sent: true, answered: false }
    }

    /// Creates the failure of an attempt that got an error reply.
    pub(crate) fn answered(error: Error) -> Self {
        Self { sent: error.outcome == Outcome::Unknown, error, answered: true }
    }
}

/// The reason why an attempt that also works on local files ended.
pub(crate) enum AttemptEnd {
    /// A request failed. A retry may succeed.
    Failure(Failure),
    /// The error is final.
    Fault(Fault),
}

impl AttemptEnd {
    /// Returns whether the same request may succeed later or on another node.
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(self, Self::Failure(failure) if failure.error.retryable)
    }
}

impl From<Failure> for AttemptEnd {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

impl<E: Into<Fault>> From<E> for AttemptEnd {
    fn from(fault: E) -> Self {
        Self::Fault(fault.into())
    }
}

/// A request, as [`Retry::run`] repeats it.
pub(crate) trait Attempt {
    /// The result of the request.
    type Done;
    /// The error of one attempt.
    type Error: AttemptError;

    /// Makes one attempt.
    async fn attempt(&mut self, retry: &mut Retry) -> Result<Self::Done, Self::Error>;
}

/// The error of one attempt.
pub(crate) trait AttemptError {
    /// The error of the whole request.
    type Final: From<Error>;

    /// Returns the failure that a retry may overcome, or else the final error.
    fn into_failure(self, retry: &Retry) -> Result<Failure, Self::Final>;
}

impl AttemptError for Failure {
    type Final = Error;

    fn into_failure(self, _: &Retry) -> Result<Failure, Error> {
        Ok(self)
    }
}

impl AttemptError for AttemptEnd {
    type Final = Fault;

    fn into_failure(self, retry: &Retry) -> Result<Failure, Fault> {
        match self {
            Self::Failure(failure) => Ok(failure),
            Self::Fault(fault) => Err(retry.fault(fault)),
        }
    }
}

/// The retry state of one request.
#[derive(Debug)]
pub(crate) struct Retry {
    span: Duration,
    deadline: Instant,
    backoff: Backoff,
    mutating: bool,
    /// The cluster of the first attempt.
    residence: Option<Residence>,
    /// The node of the current attempt, if the request's effect depends on the node.
    node: Option<Incarnation>,
    /// The nodes on which an attempt may have taken effect.
    maybe: BTreeSet<Option<Incarnation>>,
    /// Start of the current attempt.
    begun: Instant,
    /// Start of the first attempt that may have taken effect.
    uncertain_since: Option<Instant>,
    /// The furthest progress of the work.
    mark: u64,
    restarts: u32,
    /// The last error that a node replied with. It is more informative than the time-out of a later attempt.
    last_reply: Option<Error>,
}

impl Retry {
    /// Creates the state with a deadline `span` from now. [`Retry::progress`] resets the deadline.
    pub(crate) fn new(span: Duration, mutating: bool) -> Self {
        let deadline = Instant::now() + span;
        Self {
            span,
            deadline,
            backoff: BACKOFF,
            mutating,
            residence: None,
            node: None,
            maybe: BTreeSet::new(),
            begun: Instant::now(),
            uncertain_since: None,
            mark: 0,
            restarts: 0,
            last_reply: None,
        }
    }

    /// Makes attempts until one has a final result or the deadline passes.
    pub(crate) async fn run<A: Attempt>(
        mut self,
        request: &mut A,
    ) -> Result<A::Done, <A::Error as AttemptError>::Final> {
        loop {
            let failure = match request.attempt(&mut self).await {
                Ok(done) => return Ok(done),
                Err(error) => error.into_failure(&self)?,
            };
            self.again(failure).await?;
        }
    }

    /// Records the node of the following attempts, for a request whose effect depends on the node.
    pub(crate) fn at(&mut self, node: Incarnation) {
        self.node = Some(node);
    }

    /// Records the cluster of the next attempt, and returns whether the request may be sent there.
    pub(super) fn accept(&mut self, endpoint: &str, cluster: ClusterId) -> bool {
        self.residence.get_or_insert_with(|| Residence::new(cluster, None)).accept(endpoint, cluster)
    }

    /// Returns the time until the deadline.
    pub(crate) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Records that work started, or that earlier work was joined, at `mark`. After [`RESTARTS_MAX`] restarts, only
    /// passing the furthest mark counts as progress. Otherwise work that always fails at the same point, such as an
    /// unreadable sector, would be retried forever.
    pub(crate) fn begins_at(&mut self, mark: u64) {
        if mark < self.mark {
            if self.restarts >= RESTARTS_MAX {
                return;
            }
            self.restarts += 1;
        }
        self.mark = mark;
    }

    /// Records that the work has reached `mark`, and resets the deadline if that is further than before.
    pub(crate) fn stands_at(&mut self, mark: u64) {
        if mark > self.mark {
            self.mark = mark;
            self.progress();
        }
    }

    /// Resets the deadline and the back-off after progress.
    pub(crate) fn progress(&mut self) {
        self.deadline = Instant::now() + self.span;
        self.backoff.reset();
        // Earlier errors no longer apply.
        self.last_reply = None;
        self.uncertain_since = None;
    }

    /// Returns whether a node has replied with a retryable error since the last progress.
    pub(crate) fn has_reply(&self) -> bool {
        self.last_reply.is_some()
    }

    /// Extends the deadline by time that was spent on local work.
    pub(crate) fn extend(&mut self, span: Duration) {
        self.deadline += span;
    }

    /// Waits for the back-off before the next attempt, or returns the final error.
    pub(crate) async fn again(&mut self, failure: Failure) -> Result<(), Error> {
        if self.mutating && failure.sent {
            self.maybe.insert(self.node);
            self.uncertain_since.get_or_insert(self.begun);
        }
        if !failure.error.retryable {
            // A reply to the same request id settles all earlier attempts on that node. Other errors do not.
            let is_settled = failure.answered && self.maybe.iter().all(|node| *node == self.node);
            return Err(if is_settled { failure.error } else { self.with_outcome(failure.error) });
        }
        if failure.answered {
            self.last_reply = Some(failure.error.clone());
        }
        sleep(self.backoff.next_delay().min(self.left())).await;
        self.begun = Instant::now();
        // Once the cluster has forgotten the reply, a retry could apply the request twice.
        let forgotten = self.uncertain_since.is_some_and(|begun| begun.elapsed() >= WAIT_MAX);
        if forgotten || self.left().is_zero() { Err(self.give_up(failure.error)) } else { Ok(()) }
    }

    /// Returns the error after the deadline. Prefers a node's own error, if there is one.
    fn give_up(&self, last: Error) -> Error {
        let last = self.last_reply.clone().unwrap_or(last);
        let span = humantime::format_duration(if self.left().is_zero() { self.span } else { WAIT_MAX });
        let message = format!("{} (gave up after {span})", last.message);
        let code = if last.code == Code::Denied { Code::Denied } else { Code::Unavailable };
        self.with_outcome(Error { code, message, retryable: true, ..last })
    }

    /// Marks the outcome of a local fault as unknown if an earlier attempt may have taken effect.
    pub(crate) fn fault(&self, fault: Fault) -> Fault {
        if self.maybe.is_empty() { fault } else { fault.unknown() }
    }

    fn with_outcome(&self, error: Error) -> Error {
        Error { outcome: if self.maybe.is_empty() { Outcome::None } else { Outcome::Unknown }, ..error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn gives_up_after_the_span_and_not_before() {
        let start = Instant::now();
        let mut retry = Retry::new(Duration::from_secs(10), true);
        let error = loop {
            if let Err(error) = retry.again(Failure::unreached(Error::unavailable("no leader"))).await {
                break error;
            }
        };
        assert_eq!(start.elapsed().as_secs(), 10);
        assert_eq!((error.code, error.outcome), (Code::Unavailable, Outcome::None));
        assert_eq!(error.message, "no leader (gave up after 10s)");
    }

    #[tokio::test(start_paused = true)]
    async fn uncertain_request_is_not_retried_after_the_cluster_forgets_its_reply() {
        for (failure, after) in [
            (Failure::unanswered(Error::unavailable("broken")), WAIT_MAX),
            (Failure::unreached(Error::unavailable("gone")), 2 * WAIT_MAX),
        ] {
            let (start, mut retry) = (Instant::now(), Retry::new(2 * WAIT_MAX, true));
            let outcome = if failure.sent { Outcome::Unknown } else { Outcome::None };
            let error = loop {
                if let Err(error) = retry.again(failure.clone()).await {
                    break error;
                }
            };
            assert_eq!((start.elapsed().as_secs(), error.outcome), (after.as_secs(), outcome));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_attempt_makes_the_outcome_of_a_mutation_unknown() {
        for (mutating, outcome) in [(true, Outcome::Unknown), (false, Outcome::None)] {
            let mut retry = Retry::new(Duration::from_millis(60), mutating);
            assert_eq!(retry.again(Failure::unanswered(Error::unavailable("broken"))).await, Ok(()));
            let error = retry.again(Failure::unreached(Error::unavailable("gone"))).await.unwrap_err();
            assert_eq!(error.outcome, outcome);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn final_reply_settles_earlier_attempts() {
        let mut retry = Retry::new(Duration::from_secs(1), true);
        assert_eq!(retry.again(Failure::unanswered(Error::unavailable("broken"))).await, Ok(()));
        let answer = Error::new(Code::Conflict, "taken");
        assert_eq!(retry.again(Failure::answered(answer.clone())).await, Err(answer));
    }

    #[tokio::test(start_paused = true)]
    async fn node_error_is_reported_even_if_the_last_attempt_timed_out() {
        for (progress, message) in [(false, "no leader (gave up after 60ms)"), (true, "silent (gave up after 60ms)")]
        {
            let mut retry = Retry::new(Duration::from_millis(60), true);
            let reason = Error::unavailable("no leader").hint("see the health");
            assert_eq!(retry.again(Failure::answered(reason)).await, Ok(()));
            if progress {
                retry.progress();
                sleep(Duration::from_millis(50)).await;
            }
            let error = retry.again(Failure::unanswered(Error::unavailable("silent"))).await.unwrap_err();
            assert_eq!((error.message.as_str(), error.hint.is_some()), (message, !progress));
            assert_eq!(error.outcome, Outcome::Unknown, "the last attempt may have taken effect");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn final_reply_of_another_node_leaves_the_outcome_unknown() {
        let [first, second] = [1, 2].map(|number| Incarnation(uuid::Uuid::from_u128(number)));
        let answer = Error::new(Code::Conflict, "the first owns it");
        let cases = [
            (second, Failure::unanswered(Error::unavailable("lost")), Outcome::Unknown),
            (first, Failure::unanswered(Error::unavailable("lost")), Outcome::None),
            (second, Failure::unreached(Error::unavailable("refused")), Outcome::None),
            (second, Failure::answered(Error::unavailable("no leader")), Outcome::None),
            (second, Failure::answered(Error::unavailable("no quorum").unknown()), Outcome::Unknown),
        ];
        for (next, failure, outcome) in cases {
            let mut retry = Retry::new(Duration::from_secs(1), true);
            retry.at(first);
            assert_eq!(retry.again(failure.clone()).await, Ok(()));
            retry.at(next);
            let fault = retry.fault(Fault::from(answer.clone()));
            assert_eq!(
                fault.outcome() == Outcome::Unknown,
                failure.sent,
                "a local fault does not settle earlier attempts"
            );
            let error = retry.again(Failure::answered(answer.clone())).await.unwrap_err();
            assert_eq!((error.code, error.outcome), (Code::Conflict, outcome), "{failure:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_keeps_failing_at_the_same_point_times_out() {
        let mut retry = Retry::new(Duration::from_secs(10), false);
        for _ in 0..=RESTARTS_MAX {
            retry.begins_at(0);
            tokio::time::advance(Duration::from_secs(9)).await;
            retry.stands_at(100);
            assert_eq!(retry.left(), Duration::from_secs(10));
        }
        retry.begins_at(0);
        tokio::time::advance(Duration::from_secs(9)).await;
        retry.stands_at(100);
        assert_eq!(retry.left(), Duration::from_secs(1));
        retry.stands_at(101);
        assert_eq!(retry.left(), Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn progress_resets_the_deadline() {
        let mut retry = Retry::new(Duration::from_secs(1), true);
        tokio::time::advance(Duration::from_millis(900)).await;
        retry.progress();
        assert_eq!(retry.left(), Duration::from_secs(1));
    }
}
