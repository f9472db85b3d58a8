//! Lists running, planned and stuck repairs.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client_protocol::api::{Error, REPAIRS_MAX, Repair, RepairKind, RepairState, Repairs};
use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::node::NodeName;
use cairn_store::plan::repair::{Case, Rule, Step, Why};
use cairn_store::segment::Version;

use super::Service;
use crate::cluster::planning::{deferred, shortfall, survey};
use crate::core::Core;
use crate::raft::rpc;

/// Time-out for the leader's list of running repairs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// Lists the repairs.
    ///
    /// # Errors
    /// There is no quorum, or too many scans are running.
    pub async fn list_repairs(&self, wait: Duration) -> Result<Repairs, Error> {
        let core = &self.core;
        let state = core.cluster.read(self.deadline(wait)).await?.state;
        // If the leader does not reply, no repair is shown as running.
        let running = self.running_repairs().await.unwrap_or_default();
        let core = core.clone();
        self.blocking(move || {
            let mut repairs = describe(&core, &state);
            mark_running(&mut repairs, &state, &running);
            repairs
        })
        .await
    }

    pub(super) async fn running_repairs(&self) -> Option<BTreeSet<(SegmentId, Version)>> {
        let core = &self.core;
        let leader = core.cluster.leader()?;
        if leader == core.me() {
            return Some(core.repair_jobs.at_work().into_iter().collect());
        }
        let ask = |peer: rpc::PeerClient| async move { peer.repairing(rpc::context()).await };
        Some(core.cluster.links.ask(leader, REPLY_TIMEOUT, ask).await.ok()?.into_iter().collect())
    }
}

/// Lists the repairs that `state` calls for. A repair that waits for `repair.after` is planned, without a node.
pub fn describe(core: &Core, state: &State) -> Repairs {
    let after = core.limits.repair_after;
    let histories = core.global.lookups.sources(state);
    let plan = survey(state, after, &Rule { most: REPAIRS_MAX, histories, ..Rule::default() });
    let node = |id| state.name_of(id).cloned();
    let steps = plan.steps.iter().filter_map(|step| {
        let of = step.case();
        let (kind, at) = match step {
            Step::Make { to, .. } => (RepairKind::Copy, *to),
            Step::Retire { node, .. } => (RepairKind::Retire, *node),
        };
        repair(state, of, kind, RepairState::Planned, node(at), None)
    });
    let stuck = plan.stuck.iter().filter_map(|stuck| {
        repair(state, &stuck.of, RepairKind::Copy, RepairState::Stuck, None, Some(why(stuck.why).into()))
    });
    let mut all = Repairs { repairs: steps.chain(stuck).collect(), lacking: plan.lacking, bytes: plan.bytes };
    for (segment, version, record) in deferred(state, after) {
        let (live, wanted, size) = (state.live_copies(record), record.copies_wanted(), record.size);
        all.lacking += 1;
        all.bytes = all.bytes.saturating_add(size.saturating_mul((wanted - live) as u64));
        if all.repairs.len() < REPAIRS_MAX {
            let (of, why) =
                (Case { segment: segment.id, version, size, live, wanted }, shortfall(state, after, record));
            all.repairs.extend(repair(state, &of, RepairKind::Copy, RepairState::Planned, None, Some(why)));
        }
    }
    all
}

/// Marks the planned steps of the `running` versions.
pub(super) fn mark_running(repairs: &mut Repairs, state: &State, running: &BTreeSet<(SegmentId, Version)>) {
    for repair in repairs.repairs.iter_mut().filter(|repair| repair.why.is_none()) {
        if state.names.get(&repair.name).is_some_and(|id| running.contains(&(*id, repair.version))) {
            repair.state = RepairState::Running;
        }
    }
}

/// Returns the reason why a repair is stuck, as text.
pub(super) fn why(why: Why) -> &'static str {
    match why {
        Why::NoSource => "no live node has a good copy",
        Why::NoTarget => "every node without a copy is down, draining or full",
    }
}

fn repair(
    state: &State,
    of: &Case,
    kind: RepairKind,
    how: RepairState,
    node: Option<NodeName>,
    why: Option<String>,
) -> Option<Repair> {
    let name = state.segments.get(&of.segment)?.name.clone();
    // The planner still counts the copies on a node that has only just gone down.
    let live = state.live_copies(state.version(of.segment, of.version)?);
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let (live, wanted) = (count(live), count(of.wanted));
    Some(Repair { name, version: of.version, kind, state: how, node, size: of.size, live, wanted, why })
}
