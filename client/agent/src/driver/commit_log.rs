//! The agent's use of a commit log (R25).
//!
//! ```text
//! save ──another fsync within a second──► open ──► append… ──any trouble──► close ──► save
//! ```
//!
//! A log always starts from a version that the agent has just saved. That save has chosen the holders and the labels.

mod feed;

use std::cell::Cell;
use std::time::Duration;

use cairn_client_protocol::api::agent::{CloseLog, ClosedLog};
use cairn_client_protocol::api::upgrade::ShowLevel;
use cairn_client_protocol::api::{Error, SegmentDetail};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::wire::commit_log::OpenLog;
use cairn_client_requests::commit_log::Appender;
use cairn_store::digest::Digest;
use cairn_store::level::Level;
use cairn_store::segment::{Epoch, Version};
use tokio::sync::watch;
use tokio::time::Instant;

use super::agent::{Agent, AgentConfig};
use crate::host::Host;
use feed::Feed;

pub(super) use feed::Appended;

/// Longest time between two fsyncs for which a log pays.
const BUSY_WITHIN: Duration = Duration::from_secs(1);
/// Intervals between two attempts to open a log. They grow while the attempts fail.
const OPEN_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(8));

/// The logs of one agent. The saver's lock serialises the asynchronous methods, and all of them can be cancelled.
pub(super) struct Logs<'a, H> {
    agent: &'a Agent<'a, H>,
    /// Whether a log has been opened, and not yet closed.
    is_open: Cell<bool>,
    /// `None` during an append, and once the log is sealed.
    feed: Cell<Option<Feed>>,
    /// Dropping this stops the feed, wherever it is.
    seal: Cell<Option<watch::Sender<()>>>,
    /// The version that was last saved for an fsync, and the time of that save.
    saved: Cell<Option<(Version, Digest, Instant)>>,
    next_attempt: Cell<(Instant, Backoff)>,
}

impl<'a, H: Host> Logs<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>) -> Self {
        Self {
            agent,
            is_open: Cell::default(),
            feed: Cell::default(),
            seal: Cell::default(),
            saved: Cell::default(),
            next_attempt: Cell::new((Instant::now(), OPEN_BACKOFF)),
        }
    }

    /// Returns whether the nodes may make versions of this agent's records.
    pub(super) fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// Records a version from which a log can start.
    pub(super) fn set_saved(&self, version: Version, digest: Digest) {
        self.saved.set(Some((version, digest, Instant::now())));
    }

    /// Opens a log if the command syncs often. Without a log, each fsync is a save.
    pub(super) async fn open_if_busy(&self, epoch: Epoch) {
        let (not_before, mut backoff) = self.next_attempt.get();
        let is_due = |(.., at): &(_, _, Instant)| at.elapsed() < BUSY_WITHIN && not_before <= Instant::now();
        let Some((head, digest, _)) = self.saved.take().filter(is_due) else { return };
        let AgentConfig { name, settings, terms, .. } = &self.agent.config;
        let needed = settings.ack.needed(terms.replicas);
        if needed == 0 {
            return;
        }
        let fewest = if terms.may_degrade { 1 } else { needed };
        let (seal, unsealed) = watch::channel(());
        self.seal.set(Some(seal));
        match self.open(OpenLog { name: name.clone(), epoch, head, others: fewest..=needed }).await {
            Ok(appender) => {
                self.is_open.set(true);
                self.feed.set(Some(Feed::new(appender, digest, unsealed)));
                backoff = OPEN_BACKOFF;
            }
            Err(error) => tracing::debug!(%error, "cannot open a commit log"),
        }
        self.next_attempt.set((Instant::now() + backoff.next_delay(), backoff));
    }

    async fn open(&self, request: OpenLog) -> Result<Appender, Fault> {
        let client = self.agent.client.clone();
        if client.send(&ShowLevel {}).await? < Level::COMMIT_LOGS {
            return Err(Error::unavailable("the cluster's upgrade is not finished").into());
        }
        Ok(self.agent.host.on_log_thread(async move |_| Appender::open(&client, &request).await).await??)
    }

    /// Appends a cut, and another one for each fsync that arrives within `span`. The fsyncs succeed. Returns `None` if a
    /// cut needs a save instead.
    pub(super) async fn append(&self, span: Duration) -> Result<Option<Appended>, Fault> {
        let Some(feed) = self.feed.take() else { return Ok(None) };
        let (feed, appended) =
            self.agent.host.on_log_thread(async move |cuts| feed.run(cuts, span).await).await??.unzip();
        self.feed.set(feed.filter(|feed| !feed.is_sealed()));
        Ok(appended)
    }

    /// Lets the nodes close the log.
    pub(super) fn seal(&self) {
        self.seal.take();
        self.saved.take();
        self.feed.take();
    }

    /// Waits until the log is closed, and returns the segment. Returns `None` if there was no log.
    pub(super) async fn close(&self, epoch: Epoch) -> Result<Option<SegmentDetail>, Error> {
        self.seal();
        if !self.is_open() {
            return Ok(None);
        }
        let client = self.agent.committer();
        let ClosedLog { segment, is_head } =
            client.send(&CloseLog { name: self.agent.name().clone(), epoch, wait: client.wait() }).await?;
        self.end(segment.summary.digest.filter(|_| is_head)).await;
        Ok(Some(segment))
    }

    /// Forgets the log. `head` is the digest of its last version, if that is known.
    pub(super) async fn end(&self, head: Option<Digest>) {
        self.seal();
        if self.is_open() {
            self.agent.host.set_folded(head).await;
            self.is_open.set(false);
        }
    }
}
