//! This node's knowledge of the cluster's applications. `service::apps` gathers and judges it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client_protocol::api::apps::App;
use cairn_client_protocol::status_file::{AGENTS_MAX, AgentStatus};
use cairn_store::id::{NodeId, SegmentId};
use cairn_store::name::Name;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;
use uuid::Uuid;

use crate::commit_log::{ClosureReport, Surplus};
use crate::raft::rpc::MemberStatus;
use crate::support::together::Together;

/// Maximum length of a member's release, in characters.
const RELEASE_CHARS_MAX: usize = 64;

/// The latest assessment, which concurrent requests share.
#[derive(Debug, Default)]
pub(crate) struct Assessments {
    pub(crate) running: Together<Arc<Assessment>>,
    pub(crate) last: Mutex<Arc<Assessment>>,
}

/// The applications at one moment.
#[derive(Debug, Default)]
pub(crate) struct Assessment {
    /// That moment, by this node's clock. `None` before the first assessment.
    pub(crate) at: Option<Duration>,
    /// Whether this node's state was up to date.
    pub(crate) had_quorum: bool,
    /// The members that were down, in order.
    pub(crate) down: Vec<NodeId>,
    /// The last report of each member, of any age.
    pub(crate) reports: BTreeMap<NodeId, Arc<MemberReport>>,
    /// The applications, except those that are stopped and have neither an agent nor an alarm.
    pub(crate) active: BTreeMap<Name, App>,
    /// Number of the other applications.
    pub(crate) inactive: usize,
    pub(crate) gaps: BTreeMap<SegmentId, Gaps>,
    pub(crate) proofs: BTreeMap<SegmentId, Proofs>,
}

/// The proofs that this node has seen for one application: at most one for each kept version, and the newest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proofs {
    /// The time of the assessment, by this node's clock.
    pub(crate) at: Duration,
    /// Each version, and all later ones, have every write that was older than this at that time.
    pub(crate) ages: BTreeMap<Version, Duration>,
}

/// The times, by this node's clock, since which each assessment has found an application without a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gaps {
    pub(crate) command: Option<Duration>,
    pub(crate) standby: Option<Duration>,
    pub(crate) version: Option<Duration>,
    /// The report of an owner that is up.
    pub(crate) report: Option<Duration>,
}

/// A validated [`MemberStatus`].
#[derive(Debug)]
pub(crate) struct MemberReport {
    /// Time of the request, by this node's clock. The report is no older than that.
    pub(crate) requested: Duration,
    /// The member's wall clock. Its agents' times are compared only with this one, so clocks need not agree.
    pub(crate) clock: WallTime,
    /// See [`Env::boot_id`](crate::env::Env::boot_id).
    pub(crate) boot_id: Option<Uuid>,
    pub(crate) release: String,
    pub(crate) free_bytes: Option<u64>,
    pub(crate) agents: Vec<AgentStatus>,
    /// The path of each name's files that were moved aside. They matter also without a working agent.
    pub(crate) moved_aside: BTreeMap<Name, String>,
    /// The records of commit logs that only this member has.
    pub(crate) surplus: BTreeMap<SegmentId, Surplus>,
}

impl MemberReport {
    /// Drops the agents whose status is invalid or stale, and those beyond [`AGENTS_MAX`].
    pub(crate) fn new(status: &MemberStatus, requested: Duration) -> Self {
        let agents: Vec<_> =
            status.agents.iter().take(AGENTS_MAX).filter_map(|json| AgentStatus::from_json(json)).collect();
        let moved_aside = |agent: &AgentStatus| Some((agent.name.clone(), agent.evidence.moved_aside.clone()?));
        Self {
            requested,
            clock: status.clock,
            boot_id: None,
            release: status.release.chars().filter(char::is_ascii_graphic).take(RELEASE_CHARS_MAX).collect(),
            free_bytes: status.free_bytes,
            moved_aside: agents.iter().filter_map(moved_aside).collect(),
            surplus: ClosureReport::all_in(status).filter_map(|it| Some((it.closure.segment, it.surplus?))).collect(),
            agents: agents.into_iter().filter(|agent| !agent.is_stale(status.clock)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_stale_and_surplus_statuses_are_dropped() {
        let written_at =
            |name, at: u64| format!(r#"{{"name":"{name}","activity":{{"written_at":{at},"stage":"standby"}}}}"#);
        let mut agents = vec![
            written_at("current", 99_000),
            written_at("frozen", 60_000),
            written_at("future", u64::MAX),
            written_at("<b>", 99_000),
            r#"{"name":"escape","reason":"\u001b[2J"}"#.into(),
            format!(r#"{{"name":"large","padding":"{}"}}"#, "x".repeat(5000)),
            r#"{"name":"of-0.2.0"}"#.into(),
        ];
        agents.resize(AGENTS_MAX, String::new());
        agents.push(written_at("surplus", 99_000));
        let status =
            MemberStatus { release: "\u{1b}9".repeat(500), free_bytes: None, clock: WallTime(100_000), agents };
        let report = MemberReport::new(&status, Duration::ZERO);
        assert_eq!(
            report.agents.iter().map(|agent| agent.name.as_str()).collect::<Vec<_>>(),
            ["current", "of-0.2.0"]
        );
        assert_eq!(report.release, "9".repeat(RELEASE_CHARS_MAX));
    }
}
