//! The evidence that a takeover has every synced write.
//!
//! A claim succeeds only once the former owner's log is closed. The new owner's node then compares the end of that log
//! with the keepers' seals, in the background. Until they prove it complete, the node reports the loss as unknown.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::apps::Unproven;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::status_file::AgentStatus;
use cairn_store::commit_log::CommitLog;
use cairn_store::id::{CommitLogId, NodeId, SegmentId};
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::plan::commit_log::Completeness;
use cairn_store::segment::Epoch;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{Logs, locked};

/// Delays between two comparisons while a keeper does not reply.
const COMPARE_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(5));

/// A claim by this node.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    epoch: Epoch,
    /// `None` if the claimed version has every synced write.
    unproven: Option<Unproven>,
}

/// The result of comparing the end of a log with its keepers.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// The evidence so far.
    pub completeness: Completeness,
    /// Whether a keeper that is still a member has not replied, and could change the result.
    pub is_pending: bool,
}

impl Logs {
    /// Compares a log that has ended at `position` with the seals of its keepers.
    pub async fn compare(&self, log: CommitLogId, position: u64, keepers: &[NodeId]) -> Comparison {
        let state = self.cluster.now().state;
        let members = keepers.iter().filter(|node| state.members.contains_key(*node));
        let mut replies: FuturesUnordered<_> = members.map(|node| self.request_seal(*node, log)).collect();
        let mut seals = Vec::new();
        let mut comparison = Comparison { completeness: Completeness::Unknown, is_pending: false };
        while let Some(reply) = replies.next().await {
            seals.extend(reply.flatten());
            comparison.is_pending |= reply.is_none();
            comparison.completeness = Completeness::of(position, &seals, keepers.len());
            if comparison.completeness == Completeness::Proven {
                return Comparison { is_pending: false, ..comparison };
            }
        }
        comparison
    }

    /// Begins to collect the evidence for a claim that this node has just applied.
    pub fn record_claim(self: &Arc<Self>, name: &Name, epoch: Epoch) {
        let state = self.cluster.now().state;
        let Some(segment) = state.by_name(name).map(|segment| segment.id) else { return };
        // The first save of the new owner removes the log from the state.
        let is_fresh = || state.head_of(segment).is_some_and(|head| head.epoch < epoch);
        if !state.applications.contains_key(&segment) || !is_current(&state, segment, epoch) || !is_fresh() {
            return;
        }
        let log = state.logs.get(&segment).filter(|log| log.epoch.next() == epoch).cloned();
        let mut claims = locked(&self.claims);
        claims.retain(|segment, claim| is_current(&state, *segment, claim.epoch));
        if claims.contains_key(&segment) {
            return;
        }
        claims.insert(segment, Claim { epoch, unproven: log.as_ref().map(|_| Unproven::RestartedKeepers) });
        drop(claims);
        if let Some(log) = log {
            self.env.spawn(self.clone().prove(segment, epoch, log));
        }
    }

    /// Compares the closed log with its keepers, until the result is final or the ownership has ended.
    async fn prove(self: Arc<Self>, segment: SegmentId, epoch: Epoch, log: Arc<CommitLog>) {
        let mut backoff = COMPARE_BACKOFF;
        while !self.cluster.stop.is_set() && is_current(&self.cluster.now().state, segment, epoch) {
            let Comparison { completeness, is_pending } = self.compare(log.id, log.position, &log.keepers).await;
            if let Some(claim) = locked(&self.claims).get_mut(&segment).filter(|claim| claim.epoch == epoch) {
                match completeness {
                    Completeness::Proven => claim.unproven = None,
                    Completeness::Exceeded => claim.unproven = Some(Unproven::SurplusRecords),
                    Completeness::Unknown => {}
                }
            }
            if !is_pending {
                return;
            }
            self.env.clock.sleep(backoff.next_delay()).await;
        }
    }

    /// Removes a local agent's statement that its takeover has lost no synced write, unless this node has the proof.
    pub fn qualify(&self, state: &State, status: &mut AgentStatus) {
        let Some(activity) = &mut status.activity else { return };
        let Some(takeover) = activity.takeover.as_mut().filter(|takeover| takeover.lost_ms == Some(0)) else {
            return;
        };
        let claim = state.by_name(&status.name).and_then(|segment| locked(&self.claims).get(&segment.id).copied());
        let claim = claim.filter(|claim| Some(claim.epoch) == activity.epoch);
        takeover.unproven = claim.map_or(Some(Unproven::Unrecorded), |claim| claim.unproven);
        takeover.lost_ms = takeover.unproven.is_none().then_some(0);
    }
}

fn is_current(state: &State, segment: SegmentId, epoch: Epoch) -> bool {
    state.segments.get(&segment).is_some_and(|segment| segment.epoch == epoch)
}
