//! The cluster's applications, as any node reports them.
//!
//! ```text
//! agent ──status file──► its node ──MemberStatus──► the asking node ──► judge ──► `cairn apps`, health, metrics
//!   └────rare events───► the Raft log ──► State::applications ──────────┘
//! ```
//!
//! A node asks the other members when it gets a request, and periodically, so that it knows how long a problem has
//! lasted. `judge` derives states, ages, alarms and warnings without IO.

mod judge;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::apps::{AlarmKind, Apps, ListApps, Warning, WarningKind};
use cairn_client_protocol::api::{Error, PAGE_MAX};
use cairn_store::id::NodeId;
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::node::Role;
use futures::future::{BoxFuture, join_all};
use uuid::Uuid;

use self::judge::Judge;
use super::members::status::voters;
use super::{Service, survey};
use crate::core::Core;
use crate::core::applications::{Assessment, MemberReport};
use crate::raft::rpc::{self, MemberStatus};

/// Time-out for a member's status, and for the leader's confirmation in the background.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Shortest interval between two assessments in the background.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The interval for each member. A node of a large cluster thus sends 10 requests per second on average.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(100);
/// Size of the largest cluster in which each scrape asks all members.
const FRESH_MEMBERS_MAX: usize = 16;
/// Maximum number of applications that a health report names for each kind of problem. The rest are only counted.
const NAMED_MAX: usize = 3;

impl Service {
    /// Returns one page of the applications whose names `is_visible` accepts.
    pub(super) async fn list_apps(
        &self,
        request: ListApps,
        is_visible: fn(&Self, &Name) -> bool,
    ) -> Result<Apps, Error> {
        let assessment = if request.may_be_stale {
            last(&self.core)
        } else {
            self.core.cluster.read(self.deadline(request.wait)).await?;
            assess(&self.core, true).await
        };
        let service = self.clone();
        self.blocking(move || {
            let is_listed = |name: &Name| {
                name.as_str().starts_with(&request.prefix)
                    && Some(name) > request.after.as_ref()
                    && is_visible(&service, name)
            };
            select(&service.core, &assessment, is_listed, request.limit.min(PAGE_MAX) as usize)
        })
        .await
    }
}

/// Returns the first `limit` applications that `is_listed` accepts, ordered by name.
pub(super) fn select(core: &Core, assessment: &Assessment, is_listed: impl Fn(&Name) -> bool, limit: usize) -> Apps {
    let state = core.now().state;
    let judge = judge_of(core, &state, &assessment.reports, true);
    let recorded = state.applications.keys().filter_map(|id| Some(&state.segments.get(id)?.name));
    let mut names: Vec<&Name> = assessment.active.keys().chain(recorded).filter(|name| is_listed(name)).collect();
    names.sort_unstable();
    names.dedup();
    let app = |name| assessment.active.get(name).cloned().unwrap_or_else(|| judge.without_agents(name));
    let executors = state.members.values().filter(|member| member.profile.role == Role::Executor);
    let silent = executors.filter(|member| judge.report_of(member.id).is_none());
    Apps {
        apps: names.into_iter().take(limit).map(app).collect(),
        silent_nodes: silent.map(|member| member.profile.name.clone()).collect(),
        needs_upgrade: state.level < Level::APPLICATIONS,
        has_global_storage: !state.tiers.is_empty(),
    }
}

/// Asks the members for their status, and judges the applications. `has_quorum`: this node's state is up to date.
pub(super) async fn assess(core: &Arc<Core>, has_quorum: bool) -> Arc<Assessment> {
    let compute = async {
        let asked = core.env.clock.now();
        let statuses = gather(core).await;
        let before = last(core);
        let node = core.clone();
        let judged = core.env.blocking(move || {
            let state = node.now().state;
            let mut reports = before.reports.clone();
            for (id, (status, boot_id)) in statuses {
                reports.insert(id, Arc::new(MemberReport { boot_id, ..MemberReport::new(&status, asked) }));
            }
            reports.retain(|id, _| state.members.contains_key(id));
            Arc::new(judge_of(&node, &state, &reports, has_quorum).assess(&before))
        });
        // The work fails only while the node stops.
        if let Ok(assessment) = judged.await {
            *core.assessments.last.lock().unwrap_or_else(PoisonError::into_inner) = assessment;
        }
        last(core)
    };
    core.assessments.running.get(compute).await
}

fn last(core: &Core) -> Arc<Assessment> {
    core.assessments.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Returns an assessment for a scrape. All nodes are scraped, so fresh ones would cost the square of the cluster's size.
pub(super) async fn recent(core: &Arc<Core>, has_quorum: bool) -> Arc<Assessment> {
    let last = last(core);
    let state = core.now().state;
    if state.down.keys().eq(&last.down) && is_recent(&last, has_quorum, state.members.len(), core.env.clock.now()) {
        last
    } else {
        assess(core, has_quorum).await
    }
}

fn is_recent(last: &Assessment, has_quorum: bool, members: usize, now: Duration) -> bool {
    // The next assessment in the background may be waiting for the leader, and then for a member.
    let age_max = interval(members) + 2 * REPLY_TIMEOUT;
    members > FRESH_MEMBERS_MAX && last.had_quorum == has_quorum && last.at.is_some_and(|at| now < at + age_max)
}

/// Returns the time between two assessments in the background.
fn interval(members: usize) -> Duration {
    INTERVAL_MIN.max(INTERVAL_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX))
}

fn judge_of<'a>(
    core: &Core,
    state: &'a State,
    reports: &'a BTreeMap<NodeId, Arc<MemberReport>>,
    has_quorum: bool,
) -> Judge<'a> {
    Judge {
        state,
        voters: voters(&core.now()),
        reports,
        has_quorum,
        has_unfenced_store: core.histories.as_ref().is_some_and(|histories| histories.is_unfenced()),
        now: core.env.clock.now(),
        wall: core.env.clock.wall(),
    }
}

/// Returns the status and the boot id of this node, and of each member that is up and replies.
async fn gather(core: &Core) -> Vec<(NodeId, (MemberStatus, Option<Uuid>))> {
    let state = core.now().state;
    let is_asked = |id: &NodeId| *id != core.me() && state.is_up(*id) && state.level >= Level::APPLICATIONS;
    let others: Vec<NodeId> = state.members.keys().copied().filter(is_asked).collect();
    let has_boot_ids = state.level >= Level::BOOT_IDS;
    let asked = others.into_iter().map(|id| async move {
        let ask = |peer: rpc::PeerClient| async move {
            if has_boot_ids {
                peer.machine_status(rpc::context()).await
            } else {
                Ok((peer.member_status(rpc::context()).await?, None))
            }
        };
        Some((id, core.cluster.links.ask(id, REPLY_TIMEOUT, ask).await.ok()?))
    });
    join_all(asked).await.into_iter().flatten().chain([(core.me(), (own_status(core), core.env.boot_id))]).collect()
}

pub(super) fn own_status(core: &Core) -> MemberStatus {
    let state = core.now().state;
    let mut agents = core.agents.to_json(|status| core.logs.qualify(&state, status));
    agents.extend(core.logs.closure_reports());
    MemberStatus {
        release: env!("CARGO_PKG_VERSION").into(),
        free_bytes: core.storage.space.seen().free,
        clock: core.env.clock.wall(),
        agents,
    }
}

/// Returns the reasons of `cairn cluster health`. Without `with_names`, the applications are only counted.
pub(super) fn reasons(assessment: &Assessment, with_names: bool) -> Vec<String> {
    let mut reasons = Vec::new();
    for kind in AlarmKind::ALL {
        let alarms = assessment.active.values().flat_map(|app| &app.alarms).filter(|alarm| alarm.kind == kind);
        let what = match kind {
            AlarmKind::RunsNowhere => "that run nowhere",
            AlarmKind::NotSaved => "whose state has not been saved",
            AlarmKind::FellBack => "that went back to an older version",
            AlarmKind::NoStandby => "that have lost their last standby",
            AlarmKind::Unplaceable => "whose placement excludes every node",
            AlarmKind::LongMaintenance => "in a long maintenance",
        };
        reasons.extend(summarise(what, alarms.map(|alarm| &alarm.message), with_names));
    }
    reasons.extend(warning_lines(assessment, with_names, |warning| warning.fails_health));
    reasons
}

/// Returns the warnings of `cairn cluster health` that are not among its reasons.
pub(super) fn warnings(assessment: &Assessment, with_names: bool) -> Vec<String> {
    warning_lines(assessment, with_names, |warning| !warning.fails_health)
}

fn warning_lines(assessment: &Assessment, with_names: bool, is_listed: fn(&Warning) -> bool) -> Vec<String> {
    let lines = |kind: WarningKind| {
        let all = assessment.active.values().flat_map(|app| &app.warnings);
        let listed = all.filter(|warning| warning.kind == kind && is_listed(warning));
        summarise(&format!("with the warning {}", kind.as_str()), listed.map(|warning| &warning.message), with_names)
    };
    WarningKind::ALL.into_iter().flat_map(lines).collect()
}

/// Returns the first messages about one kind of problem, and a line that counts the rest.
fn summarise<'a>(what: &str, mut messages: impl Iterator<Item = &'a String>, with_names: bool) -> Vec<String> {
    let (named, rest) = if with_names { (NAMED_MAX, "more") } else { (0, "in all") };
    let mut lines: Vec<String> = messages.by_ref().take(named).cloned().collect();
    if let count @ 1.. = messages.count() {
        lines.push(format!("applications {what}: {count} {rest}"));
    }
    lines
}

/// Assesses the applications and prepares the survey of the segments periodically, until the node stops.
pub fn monitor(core: Arc<Core>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        while !core.stop.is_set() {
            let members = core.now().state.members.len();
            core.env.rest(interval(members)).await;
            if !core.now().state.applications.is_empty() {
                let has_quorum = core.cluster.read(core.env.clock.now() + REPLY_TIMEOUT).await.is_ok();
                assess(&core, has_quorum).await;
            }
            if survey::prepare(&core).await.is_err() {
                return;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_cluster_reuses_an_assessment_until_the_next_one_is_overdue() {
        let last = Assessment { at: Some(Duration::ZERO), had_quorum: true, ..Assessment::default() };
        for (members, age, expected) in
            [(16, 0, false), (17, 6, true), (17, 7, false), (100, 11, true), (100, 12, false)]
        {
            assert_eq!(
                is_recent(&last, true, members, Duration::from_secs(age)),
                expected,
                "{members} nodes, {age} s"
            );
        }
        assert!(!is_recent(&last, false, 100, Duration::ZERO), "the quorum is lost");
        assert!(!is_recent(&Assessment::default(), false, 100, Duration::ZERO), "the node has just started");
    }
}
