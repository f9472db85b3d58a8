//! Reports the status of global storage to operators.

use std::time::Duration;

use cairn_client_protocol::api::history::Missing;
use cairn_client_protocol::api::{Error, GlobalOverview, GlobalStatus, TierNode, WAIT_MAX};
use cairn_store::archive::history::CursorState;
use cairn_store::id::NodeId;
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::segment::CopyState;
use futures::StreamExt;

use super::Service;
use crate::cluster::planning::{backlog, unarchived_for};
use crate::core::Core;
use crate::core::finish::finish_on_request;
use crate::core::survey::Survey;
use crate::raft::rpc::{self, GlobalReport};

/// Time-out for a member's status reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of members that are queried concurrently.
const CONCURRENT_REQUESTS: usize = 32;
/// A version that has waited this long for its upload is reported as a health problem.
const OVERDUE_AFTER: Duration = Duration::from_secs(600);

impl Service {
    pub(super) async fn finish_uploads(&self, wait: Duration) -> Result<Missing, Error> {
        Ok(finish_on_request(&self.core, wait.min(WAIT_MAX)).await)
    }

    pub(super) async fn global_status(&self, wait: Duration) -> Result<GlobalOverview, Error> {
        let core = &self.core;
        let state = core.cluster.read(self.deadline(wait)).await?.state;
        let members: Vec<NodeId> = state.tiers.keys().copied().collect();
        let asked = members.into_iter().map(|node| async move {
            let ask = |peer: rpc::PeerClient| async move { peer.tier(rpc::context()).await };
            let status = if node == core.me() {
                Some(core.global.status())
            } else {
                core.cluster.links.ask(node, REPLY_TIMEOUT, ask).await.ok()
            };
            (node, status)
        });
        let status: Vec<(NodeId, Option<GlobalReport>)> =
            futures::stream::iter(asked).buffered(CONCURRENT_REQUESTS).collect().await;
        let nodes = status.into_iter().filter_map(|(node, status)| {
            Some(TierNode {
                node: state.name_of(node)?.clone(),
                tier: state.tiers.get(&node).and_then(|reach| reach.readable()),
                address: status.as_ref().and_then(|status| status.address.clone()),
                failure: status.and_then(|status| status.failure),
            })
        });
        let nodes = nodes.collect();
        let rule = core.global.archive_rule(&state, false);
        let now = core.env.clock.wall();
        let scanned = state.clone();
        let scan = move || (backlog(&scanned, &rule), Totals::of(&scanned), unarchived_for(&scanned, &rule, now));
        let (plan, totals, unarchived_for) = self.blocking(scan).await?;
        let oldest = plan.oldest.map(|oldest| Duration::from_millis(now.0.saturating_sub(oldest.0)));
        let any = !state.tiers.is_empty();
        let status = GlobalStatus {
            tier: state.tier(),
            archive: core.limits.archive,
            nodes,
            archived: totals.objects,
            archived_bytes: totals.bytes,
            lost: totals.lost,
            waiting: if any { plan.waiting } else { 0 },
            waiting_bytes: if any { plan.bytes } else { 0 },
            oldest: oldest.filter(|_| any),
        };
        let other_clusters = core.global.other_clusters().filter(|_| state.origin.is_none());
        Ok(GlobalOverview { status, unarchived_for, other_clusters })
    }

    /// Returns the health problems of global storage that this node knows of. Its errors may name the bucket.
    pub(super) fn tier_reasons(&self, state: &State, survey: &Survey, with_names: bool) -> Vec<String> {
        let core = &self.core;
        // A rolling upgrade waits for health, and older releases neither report nor replace these objects.
        let former = if state.level >= Level::PATCHES { survey.former_objects } else { 0 };
        if state.tiers.is_empty() {
            let hint = "set global.url, or give them up with global.archive = never";
            let reason = format!("{former} versions are archived, but no node has global storage: {hint}");
            return if former > 0 { vec![reason] } else { Vec::new() };
        }
        let mut reasons = Vec::from_iter(core.global.sweep_problem());
        reasons.extend(history_reasons(core, state, with_names));
        if former > 0 && state.tier().is_some() {
            reasons.push(format!("global storage has a new id, and {former} versions have not been uploaded again"));
        }
        for (node, reach) in &state.tiers {
            if reach.tier().is_none() {
                let own = core.global.last_failure().filter(|_| with_names && *node == core.me());
                let why = own.map_or_else(String::new, |why| format!(": {why}"));
                let what = if reach.readable().is_some() { "can only read" } else { "cannot reach" };
                reasons.push(format!("node {} {what} global storage{why}", core.cluster.name_of(*node)));
            } else if reach.tier() != state.tier() {
                reasons.push(format!(
                    "node {} uses different global storage from the majority",
                    core.cluster.name_of(*node)
                ));
            }
        }
        let plan = &survey.backlog;
        let oldest = plan.oldest.map(|at| Duration::from_millis(core.env.clock.wall().0.saturating_sub(at.0)));
        if let Some(oldest) = oldest.filter(|oldest| *oldest >= OVERDUE_AFTER) {
            let age = humantime::format_duration(Duration::from_secs(oldest.as_secs()));
            let (count, bytes) = (plan.waiting, plan.bytes);
            reasons.push(format!(
                "{count} versions ({bytes} bytes) are waiting for upload to global storage, the oldest for {age}"
            ));
        }
        if survey.lost_objects > 0 {
            reasons.push(format!("{} objects in global storage are corrupt or missing", survey.lost_objects));
        }
        reasons
    }
}

fn history_reasons(core: &Core, state: &State, with_names: bool) -> impl Iterator<Item = String> {
    let mut superseded = state.cursors.iter().filter(|(_, cursor)| cursor.state == CursorState::Superseded);
    let taken = superseded.find_map(|(id, _)| state.segments.get(id)).map(|segment| {
        let name = if with_names { segment.name.as_str() } else { "a name" };
        format!("{name} is not uploaded, because its history belongs to another state: see docs/bucket.md#clusters")
    });
    let failure = core.histories.as_ref().and_then(|histories| histories.failure());
    taken
        .into_iter()
        .chain(failure.map(|why| if with_names { why } else { "this node cannot write a history".into() }))
}

/// Totals of the objects in global storage.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    objects: u64,
    bytes: u64,
    lost: u64,
}

impl Totals {
    fn of(state: &State) -> Self {
        let mut totals = Self::default();
        let tier = state.tier();
        for (id, cursor) in
            state.cursors.iter().filter(|(id, cursor)| state.object_of(**id, cursor.version).is_none())
        {
            if let Some(record) = state.version(*id, cursor.uploaded_to(tier)) {
                totals.objects += 1;
                totals.bytes = totals.bytes.saturating_add(record.size);
            }
        }
        for (id, archive) in &state.archives {
            for (version, object) in &archive.objects {
                let record = state.version(*id, *version);
                if object.state != CopyState::Durable {
                    totals.lost += 1;
                } else if object.published {
                    totals.objects += 1;
                    totals.bytes = totals.bytes.saturating_add(record.map_or(0, |record| record.size));
                }
            }
        }
        totals
    }
}
