//! Brings the confirmed records of a commit log into the head, for a request on any node (R25).

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::commit_log::CommitLog;
use cairn_store::id::{CommitLogId, NodeId, SegmentId};
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::plan::commit_log::{Seal, may_close};
use cairn_store::segment::Segment;
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;

use super::Logs;
use crate::raft::rpc::{PeerClient, context};

/// Time-out of a request to a keeper. It needs no disk for its reply.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a read waits for the writer's fold, before it closes the log.
const FOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a close also starts on the next keeper, in case the disk of the last one hangs.
const NEXT_KEEPER_AFTER: Duration = Duration::from_secs(2);
/// Maximum number of logs that one listing folds concurrently.
const CONCURRENT_FOLDS_MAX: usize = 64;

/// The reason why a head may lack confirmed records.
enum Unsettled {
    /// The deadline has passed.
    Late,
    /// Every keeper is unreachable or has failed, for these reasons.
    NoKeeper(Vec<String>),
}

impl Logs {
    /// Returns a state in which each selected name has the fsyncs that returned before this call. A log that no keeper
    /// can close is left as it is, so that an operator can still inspect its name.
    ///
    /// # Errors
    /// There is no quorum, or a fold has not ended in time.
    pub fn read<'a>(
        &'a self,
        is_selected: &'a (dyn Fn(&Name) -> bool + Sync),
        deadline: Duration,
    ) -> BoxFuture<'a, Result<State, Error>> {
        Box::pin(async move {
            let state = self.cluster.read(deadline).await?.state;
            let segments = state.logs.keys().filter_map(|id| state.segments.get(id));
            let ids: Vec<SegmentId> =
                segments.filter(|segment| is_selected(&segment.name)).map(|segment| segment.id).collect();
            for some in ids.chunks(CONCURRENT_FOLDS_MAX) {
                for (id, folded) in
                    some.iter().zip(join_all(some.iter().map(|id| self.try_fold(*id, deadline))).await)
                {
                    if let Err(late @ Unsettled::Late) = folded {
                        return Err(self.explain(*id, late));
                    }
                }
            }
            Ok(self.cluster.now().state)
        })
    }

    /// Waits until this node's state has the fsyncs that returned before its last linearizable read.
    ///
    /// # Errors
    /// No keeper has folded the log in time.
    pub fn fold(&self, segment: SegmentId, deadline: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.try_fold(segment, deadline).await.map_err(|why| self.explain(segment, why)) })
    }

    /// Closes the log that this node's state shows, if any, and waits until the state has the result.
    ///
    /// # Errors
    /// No keeper has closed the log in time.
    pub fn close(&self, segment: SegmentId, deadline: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some(log) = self.cluster.now().state.closable_log(segment).cloned() else { return Ok(()) };
            self.try_close(segment, &log, deadline).await.map_err(|why| self.explain(segment, why))
        })
    }

    /// Works like [`Logs::close`] for a caller that can abandon the log. Returns the reason if no keeper can close it.
    ///
    /// # Errors
    /// A keeper may still succeed.
    pub async fn close_if_possible(&self, segment: SegmentId, deadline: Duration) -> Result<Option<Error>, Error> {
        let Some(log) = self.cluster.now().state.open_log(segment).cloned() else { return Ok(None) };
        match Box::pin(self.try_close(segment, &log, deadline)).await {
            Err(late @ Unsettled::Late) => Err(self.explain(segment, late)),
            closed => Ok(closed.err().map(|why| self.explain(segment, why))),
        }
    }

    async fn try_fold(&self, segment: SegmentId, deadline: Duration) -> Result<(), Unsettled> {
        let Some(log) = self.cluster.now().state.open_log(segment).cloned() else { return Ok(()) };
        let (id, writer) = (log.id, log.writer());
        let confirmed = if writer == self.cluster.me() {
            self.fold_here(id)
        } else if self.cluster.now().state.is_up(writer) {
            let ask = |peer: PeerClient| async move { peer.fold_log(context(), id).await };
            self.cluster.links.ask(writer, ASK_TIMEOUT, ask).await.ok().flatten()
        } else {
            None
        };
        if let Some(confirmed) = confirmed {
            let folded = self
                .until(|state| state.open_log(segment).is_none_or(|now| now.id != id || now.position >= confirmed));
            let left = deadline.saturating_sub(self.env.clock.now());
            match self.env.timeout(left.min(FOLD_TIMEOUT), folded).await {
                Some(()) => return Ok(()),
                None if left <= FOLD_TIMEOUT => return Err(Unsettled::Late),
                None => {}
            }
        }
        self.try_close(segment, &log, deadline).await
    }

    async fn try_close(&self, segment: SegmentId, log: &CommitLog, deadline: Duration) -> Result<(), Unsettled> {
        let is_closed = |state: &State| {
            let pending = if log.is_open { state.open_log(segment) } else { state.closable_log(segment) };
            pending.is_none_or(|now| now.id != log.id)
        };
        let reasons = tokio::select! {
            biased;
            () = self.until(is_closed) => return Ok(()),
            reasons = self.ask_keepers(log) => reasons,
            () = self.env.clock.sleep(deadline.saturating_sub(self.env.clock.now())) => return Err(Unsettled::Late),
        };
        // The keepers may have deleted the log after a close that this node has not applied yet.
        let view = self.cluster.read(deadline).await.map_err(|_| Unsettled::Late)?;
        if is_closed(&view.state) { Ok(()) } else { Err(Unsettled::NoKeeper(reasons)) }
    }

    /// Seals all keepers, and lets one after the other close the log. Returns only if all have failed.
    async fn ask_keepers(&self, log: &CommitLog) -> Vec<String> {
        let mut sealing: FuturesUnordered<_> = log.keepers.iter().map(|node| self.seal_at(*node, log.id)).collect();
        let mut closing = FuturesUnordered::new();
        let mut unused: Vec<(NodeId, Seal)> = Vec::new();
        let mut seals = BTreeMap::new();
        let mut reasons = Vec::new();
        let mut is_due = true;
        loop {
            let known: Vec<Seal> = seals.values().copied().collect();
            let next = unused.iter().position(|(_, seal)| may_close(*seal, &known, sealing.is_empty()));
            if let Some(index) = next.filter(|_| is_due || closing.is_empty()) {
                closing.push(self.close_at(unused.remove(index).0, log.id));
                is_due = false;
            }
            if sealing.is_empty() && closing.is_empty() {
                return reasons;
            }
            tokio::select! {
                biased;
                Some(sealed) = sealing.next() => match sealed {
                    Ok((node, seal)) => {
                        unused.push((node, seal));
                        seals.insert(node, seal);
                    }
                    Err(reason) => reasons.push(reason),
                },
                Some((node, error)) = closing.next() => {
                    // A longer log that stays unusable must not block the others.
                    seals.retain(|other, _| *other != node || error.retryable);
                    reasons.push(self.blame(node, &error.message));
                }
                () = self.env.clock.sleep(NEXT_KEEPER_AFTER) => is_due = true,
            }
        }
    }

    async fn seal_at(&self, node: NodeId, log: CommitLogId) -> Result<(NodeId, Seal), String> {
        let seal = self.request_seal(node, log).await.ok_or_else(|| self.blame(node, "no reply"))?;
        Ok((node, seal.ok_or_else(|| self.blame(node, "its log is damaged or missing"))?))
    }

    /// Returns a keeper's reply to [`Logs::seal_here`], if it replies.
    pub(super) async fn request_seal(&self, node: NodeId, log: CommitLogId) -> Option<Option<Seal>> {
        if node == self.cluster.me() {
            return Some(self.seal_here(log));
        }
        let ask = |peer: PeerClient| async move { peer.seal_log(context(), log).await };
        self.cluster.links.ask(node, ASK_TIMEOUT, ask).await.ok()
    }

    /// Keeps a keeper closing the log. Returns the reason for its failure.
    async fn close_at(&self, node: NodeId, log: CommitLogId) -> (NodeId, Error) {
        loop {
            let polled = if node == self.cluster.me() {
                self.close_here(log).await
            } else {
                let ask = |peer: PeerClient| async move { peer.close_log(context(), log).await };
                self.cluster
                    .links
                    .ask(node, ASK_TIMEOUT, ask)
                    .await
                    .unwrap_or_else(|_| Err(Error::unavailable("no reply")))
            };
            if let Err(reason) = polled {
                return (node, reason);
            }
        }
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        if self.cluster.view.clone().wait_for(|view| condition(&view.state)).await.is_err() {
            // This node is stopping and will apply no more entries.
            std::future::pending().await
        }
    }

    fn blame(&self, node: NodeId, reason: &str) -> String {
        format!("{}: {reason}", self.cluster.name_of(node))
    }

    fn explain(&self, segment: SegmentId, why: Unsettled) -> Error {
        let state = self.cluster.now().state;
        let Some((segment, log)) = state.segments.get(&segment).zip(state.logs.get(&segment)) else {
            return Error::unavailable("the commit log has just ended");
        };
        let Segment { name, head, .. } = &**segment;
        let reasons = match why {
            Unsettled::Late => log.keepers.iter().map(|node| self.blame(*node, "not done in time")).collect(),
            Unsettled::NoKeeper(reasons) => reasons,
        };
        Error::unavailable(format!(
            "the newest writes of {name} are in a commit log that no keeper has delivered ({})",
            reasons.join("; ")
        ))
        .hint(format!(
            "start one of these nodes; to give up those writes, run `cairn rollback {name} --version {head}`"
        ))
    }
}
