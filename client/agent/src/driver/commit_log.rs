//! The agent's use of a commit log (R25).
//!
//! ```text
//! save ──another fsync within a second──► open ──► append… ──any trouble──► close ──► save
//! ```
//!
//! A log always starts from a version that the agent has just saved. That save has chosen the holders and the labels.

use std::cell::Cell;
use std::time::Duration;

use cairn_client_protocol::api::agent::{CloseLog, ClosedLog};
use cairn_client_protocol::api::{Error, SegmentDetail};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::wire::commit_log::OpenLog;
use cairn_client_requests::commit_log::Appender;
use cairn_store::digest::Digest;
use cairn_store::segment::{Epoch, Version};
use tokio::time::Instant;

use super::agent::{Agent, AgentConfig};
use crate::host::{Host, StagedState};

/// Longest time between two fsyncs for which a log pays.
const BUSY_WITHIN: Duration = Duration::from_secs(1);
/// Intervals between two attempts to open a log. They grow while the attempts fail.
const OPEN_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(8));

/// The logs of one agent. The saver's lock serialises the asynchronous methods, and all of them can be cancelled.
pub(super) struct Logs<'a, H> {
    agent: &'a Agent<'a, H>,
    /// The parent that the host's patches name, from the opening of a log until its close.
    parent: Cell<Option<Digest>>,
    /// `None` during an append, and once the log is sealed.
    appender: Cell<Option<Appender>>,
    /// Whether the log must take no further record.
    is_sealed: Cell<bool>,
    /// The version that was last saved for an fsync, and the time of that save.
    saved: Cell<Option<(Version, Digest, Instant)>>,
    next_attempt: Cell<(Instant, Backoff)>,
}

/// A cut that is in the log.
pub(super) struct Appended {
    /// A recent version of the log, and the size of the state. `None` if the cut has no changes.
    pub(super) new: Option<(Version, u64)>,
}

impl<'a, H: Host> Logs<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>) -> Self {
        Self {
            agent,
            parent: Cell::default(),
            appender: Cell::default(),
            is_sealed: Cell::default(),
            saved: Cell::default(),
            next_attempt: Cell::new((Instant::now(), OPEN_BACKOFF)),
        }
    }

    /// Returns whether the nodes may make versions of this agent's records.
    pub(super) fn is_open(&self) -> bool {
        self.parent.get().is_some()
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
        self.is_sealed.set(false);
        match Appender::open(
            &self.agent.client,
            &OpenLog { name: name.clone(), epoch, head, others: fewest..=needed },
        )
        .await
        {
            Ok(appender) => {
                self.parent.set(Some(digest));
                self.appender.set(Some(appender));
                backoff = OPEN_BACKOFF;
            }
            Err(error) => tracing::debug!(%error, "cannot open a commit log"),
        }
        self.next_attempt.set((Instant::now() + backoff.next_delay(), backoff));
    }

    /// Takes a cut and appends it. Returns `None` if it needs a save instead.
    pub(super) async fn append(&self) -> Result<Option<Appended>, Fault> {
        let Agent { host, client, .. } = self.agent;
        let appender = self.appender.take().filter(|_| !self.is_sealed.get());
        let Some((appender, parent)) = appender.zip(self.parent.get()) else { return Ok(None) };
        let staged = host.stage_cut(client).await?;
        // After the end of a run, the host may have compared the cut with another version.
        let Some(record) = staged.record(parent).await.filter(|_| !self.is_sealed.get()) else { return Ok(None) };
        if staged.digest().await == Some(parent) {
            self.appender.set(Some(appender));
            return Ok(Some(Appended { new: None }));
        }
        match appender.append(record).await {
            Ok((appender, version)) => {
                let new = Some((version, staged.size()));
                host.set_appended(staged).await;
                self.appender.set(Some(appender));
                Ok(Some(Appended { new }))
            }
            Err(error) => {
                tracing::debug!(%error, "the commit log has ended");
                Ok(None)
            }
        }
    }

    /// Lets the nodes close the log.
    pub(super) fn seal(&self) {
        self.is_sealed.set(true);
        self.saved.take();
        self.appender.take();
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
            self.parent.take();
        }
    }
}
