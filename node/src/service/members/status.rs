//! Members and health.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_protocol::api::{ClusterStatus, Error, HealthReport, NodeInfo, NodeState};
use cairn_store::id::NodeId;
use cairn_store::node::Member;
use openraft::async_runtime::WatchReceiver;

use crate::core::survey::Finding;
use crate::raft::{View, rpc};
use crate::service::access::expiring;
use crate::service::{Service, apps, survey};

/// Time that a health check waits for the leader.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(1500);

impl Service {
    /// Describes the members.
    ///
    /// # Errors
    /// There is no quorum.
    pub async fn list_nodes(&self, wait: Duration) -> Result<Vec<NodeInfo>, Error> {
        let view = self.core.cluster.read(self.deadline(wait)).await?;
        Ok(self.nodes_in(&view, &self.last_contacts().await.unwrap_or_default()))
    }

    /// Describes the members of `view`. `contacts` is the result of [`Service::last_contacts`].
    pub(crate) fn nodes_in(&self, view: &View, contacts: &BTreeMap<NodeId, u64>) -> Vec<NodeInfo> {
        let leader = self.core.cluster.leader();
        let voters = voters(view);
        let info = |m: &std::sync::Arc<Member>| NodeInfo {
            id: m.id,
            name: m.profile.name.clone(),
            role: m.profile.role,
            zone: m.profile.zone.clone(),
            state: state_of(m),
            voter: voters.contains(&m.id),
            leader: leader == Some(m.id),
            endpoint: m.profile.rpc.clone(),
            data_endpoint: m.profile.data.clone(),
            copies: view.state.usage_of(m.id).copies,
            bytes: view.state.used_bytes(m.id),
            capacity: m.profile.capacity,
            last_seen_ms: if leader == Some(m.id) { Some(0) } else { contacts.get(&m.id).copied() },
        };
        view.state.members.values().map(info).collect()
    }

    /// Returns the cluster in numbers.
    ///
    /// # Errors
    /// There is no quorum, or too many scans are running.
    pub async fn cluster_status(&self, wait: Duration) -> Result<ClusterStatus, Error> {
        let view = self.core.cluster.read(self.deadline(wait)).await?;
        let state = &view.state;
        let Some(cluster) = state.cluster else {
            return Err(Error::unavailable("the cluster has not been created yet"));
        };
        let leader = self.core.cluster.leader().and_then(|id| state.members.get(&id));
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        let scanned = state.clone();
        let thin = move || scanned.segments.values().filter(|segment| scanned.lacks_copies(segment)).count();
        let thin = self.blocking(thin).await?;
        Ok(ClusterStatus {
            cluster,
            leader: leader.map(|m| m.profile.name.clone()),
            term: self.core.cluster.raft_metrics.borrow_watched().current_term,
            nodes: count(state.members.len()),
            voters: count(voters(&view).len()),
            segments: count(state.segments.len()),
            bytes: state.usage.keys().map(|node| state.used_bytes(*node)).fold(0, u64::saturating_add),
            under_replicated: count(thin),
            quorum_margin: quorum_margin(&view),
        })
    }

    /// Returns the cluster's problems, as seen from this node. Without `with_names`, segments are only counted.
    pub async fn cluster_health(&self, with_names: bool) -> HealthReport {
        let core = &self.core;
        let mut reasons = Vec::new();
        let deadline = core.env.clock.now() + HEALTH_TIMEOUT;
        let read = core.cluster.read(deadline).await;
        if let Err(error) = &read {
            reasons.push(match error.message.split_once(NO_QUORUM) {
                Some((_, rest)) => format!("{NO_QUORUM}{rest}"),
                None => format!("{NO_QUORUM}: {}", error.message),
            });
        }
        // Without a leader, no member gets marked down.
        let is_stale = read.is_err();
        let view = read.unwrap_or_else(|_| core.now());
        let state = &view.state;
        // Query the members now, because their state may just have changed. Members marked down are reported anyway.
        let asked = || state.members.values().filter(|member| member.up || member.id == core.me()).map(|m| m.id);
        let (answers, too_old, assessment) =
            tokio::join!(core.cluster.with_room(asked()), core.cluster.too_old(state), apps::assess(core, !is_stale));
        for member in state.members.values() {
            let name = &member.profile.name;
            if !member.up {
                let why = too_old.get(&member.id).map_or_else(String::new, |why| format!(": {why}"));
                reasons.push(format!("node {name} is down{why}"));
            }
            let used = state.used_bytes(member.id);
            let is_full = used.saturating_mul(100) >= member.profile.capacity.saturating_mul(FULL_PERCENT);
            if is_full && (used > 0 || !member.profile.is_witness()) {
                reasons.push(format!("node {name} is full: {used} of {} bytes", member.profile.capacity));
            }
        }
        if state.is_recovering() {
            reasons.push(RECOVERING.into());
        }
        if let Err(error) = core.storage.check_restored().await {
            reasons.push(error.message);
        }
        for node in asked() {
            match answers.get(&node) {
                Some(true) => {}
                Some(false) => {
                    reasons.push(format!("the disk of node {} is below its reserve", core.cluster.name_of(node)))
                }
                None if is_stale => {
                    reasons.push(format!("node {} is down: it does not answer", core.cluster.name_of(node)))
                }
                None => {}
            }
        }
        reasons.extend(Finding::of("keys expire soon, see `cairn key renew`", expiring(state)).reason(with_names));
        reasons.extend(apps::reasons(&assessment, with_names));
        match survey::survey(core).await {
            Ok(survey) => {
                reasons.extend(self.tier_reasons(state, &survey, with_names));
                reasons.extend(survey.findings.iter().filter_map(|finding| finding.reason(with_names)));
            }
            Err(error) => reasons.push(error.message),
        }
        HealthReport { reasons, warnings: apps::warnings(&assessment, with_names) }
    }

    /// Returns the milliseconds since the leader's last contact with each member.
    pub(crate) async fn last_contacts(&self) -> Option<BTreeMap<NodeId, u64>> {
        let core = &self.core;
        let leader = core.cluster.leader()?;
        if leader == core.me() {
            return core.cluster.heartbeat_ages().ok().map(|heard| heard.into_iter().collect());
        }
        let ask = |peer: rpc::PeerClient| async move { peer.heard(rpc::context()).await };
        let heard = core.cluster.links.ask(leader, HEALTH_TIMEOUT, ask).await.ok()?.ok()?;
        Some(heard.into_iter().collect())
    }
}

/// Beginning of the health reason for a lost quorum. The error of a read may have the same words.
const NO_QUORUM: &str = "no leader with a quorum";

/// Health reason for a cluster that is recovering from a backup.
const RECOVERING: &str = "the cluster is recovering: nothing is repaired or deleted until `cairn cluster recovery --end` (see `cairn cluster recovery`)";

/// Percentage of its capacity at which a node counts as full.
const FULL_PERCENT: u64 = 95;

/// Returns the state in which operators see a member.
pub fn state_of(member: &Member) -> NodeState {
    match (member.up, member.draining) {
        (false, _) => NodeState::Down,
        (true, true) => NodeState::Draining,
        (true, false) => NodeState::Up,
    }
}

/// Returns the ids of the voters.
pub(crate) fn voters(view: &View) -> std::collections::BTreeSet<NodeId> {
    view.membership.voter_ids().map(NodeId).collect()
}

/// Returns how many more voters can fail without losing the quorum.
pub(crate) fn quorum_margin(view: &View) -> i64 {
    let voters = voters(view);
    let up = voters.iter().filter(|id| view.state.is_up(**id)).count();
    let signed = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
    signed(up) - signed(voters.len() / 2 + 1)
}

/// Formats `what` followed by the first items of `found`. `None` if `found` is empty.
pub(crate) fn reason(what: &str, found: impl Iterator<Item = String>) -> Option<String> {
    Finding::of(what, found).reason(true)
}
