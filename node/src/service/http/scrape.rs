//! `/metrics`: the node's counters, and gauges that are computed on request. Only applications have series with names.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use cairn_client_protocol::status_file::CODES;
use cairn_store::disk::direct_bytes;
use openraft::async_runtime::WatchReceiver;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use super::app_metrics;
use crate::core::Core;
use crate::core::agent_status::Totals;
use crate::core::census::Census;
use crate::core::survey::Survey;
use crate::env::real::sendfile_bytes;
use crate::service::members::status::state_of;
use crate::service::{apps, repairs, survey};

/// Time to wait for the leader's reply before reporting that there is no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

type Whole = Gauge<u64, AtomicU64>;
type Seconds = Gauge<f64, AtomicU64>;

/// Returns all metrics of this node in OpenMetrics format. Without `with_names`, applications are only counted.
///
/// # Errors
/// The node is stopping.
pub async fn scrape(core: &Arc<Core>, with_names: bool) -> io::Result<String> {
    // A leader that has lost its quorum still considers itself the leader, so only a fresh read index counts.
    let committed = core.cluster.read_index(core.env.clock.now() + LEADER_TIMEOUT).await.ok();
    let (view, now) = (core.now(), core.env.clock.wall());
    let applied = view.applied.map_or(0, |log| log.index());
    let nodes =
        by_state(["up", "down", "draining"], view.state.members.values().map(|member| state_of(member).to_string()));
    // A follower applies the newest entries a moment after the leader has confirmed them.
    let is_current = match committed {
        Some(index) => core.cluster.applied(index, core.env.clock.now() + LEADER_TIMEOUT).await.is_some(),
        None => false,
    };
    let scraped = core.env.clock.now();
    let (survey, assessment) = tokio::join!(survey::survey(core), apps::recent(core, is_current));
    let survey = survey.map_err(|error| io::Error::other(error.message))?;
    let Survey { census, backlog: waiting, .. } = survey.as_ref();
    let mut repairs = survey.repairs.clone();
    repairs::mark_running(&mut repairs, &view.state, &core.repair_jobs.at_work().into_iter().collect());
    let known = core.cluster.raft_metrics.borrow_watched().last_log_index.unwrap_or(0);
    let newest = committed.flatten().map_or(0, |log| log.index()).max(known);

    let mut registry = Registry::default();
    let build = Info::new(vec![("version", env!("CARGO_PKG_VERSION")), ("commit", env!("CAIRN_BUILD_COMMIT"))]);
    registry.register("cairn_build", "Version and commit of cairnd", build);
    let mut whole = |name, help, value| {
        let gauge = Whole::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    };
    whole("cairn_raft_has_leader", "1 if this node can reach a leader that has a quorum", committed.is_some().into());
    let help = "Log entries that this node knows of but has not applied";
    whole("cairn_raft_applied_lag_entries", help, newest.saturating_sub(applied));
    let help = "Segments of the cluster whose newest version has too few copies";
    whole("cairn_segments_under_replicated", help, census.under_replicated());
    let help = "Versions that neither a node that is up nor global storage can deliver";
    whole("cairn_versions_without_live_copy", help, survey.unreadable);
    let help = "Bytes to copy until every newest version has all its copies";
    whole("cairn_replication_queue_bytes", help, census.queue_bytes);
    let help = "1 if this node can write to global storage; 0 if it cannot, or if none is configured";
    whole("cairn_global_reached", help, core.global.reached().is_ok().into());
    let help = "Versions in the cluster that are waiting for upload to global storage";
    whole("cairn_global_backlog_versions", help, waiting.waiting);
    whole("cairn_global_backlog_bytes", "Bytes that are waiting for upload to global storage", waiting.bytes);
    if let Some(free) = core.storage.space.seen().free {
        whole("cairn_store_free_bytes", "Free bytes on the file system of this node's data directory", free);
    }
    let lag = Seconds::default();
    lag.set(Duration::from_millis(census.lag_ms).as_secs_f64());
    let age = Seconds::default();
    age.set(Duration::from_millis(waiting.oldest.map_or(0, |oldest| now.0.saturating_sub(oldest.0))).as_secs_f64());
    let help = "Age of the oldest version that is waiting for upload to global storage; 0 if there is none";
    registry.register("cairn_global_backlog_seconds", help, age);
    let unarchived = Seconds::default();
    unarchived.set(survey.unarchived_for.as_secs_f64());
    let help = "Age of the oldest save that global storage lacks, among the names that await an upload";
    registry.register("cairn_global_unarchived_seconds", help, unarchived);
    let help = "Highest age among the newest versions that lack copies; 0 if there is none";
    registry.register("cairn_replication_lag_seconds", help, lag);
    registry.register("cairn_segments", "Segments in the cluster, by replication state", segments(census));
    registry.register("cairn_nodes", "Members of the cluster, by state", nodes);
    let repairs =
        by_state(["running", "planned", "stuck"], repairs.repairs.iter().map(|repair| repair.state.to_string()));
    registry.register("cairn_repairs", "Listed repairs, by state. Only the leader knows which are running", repairs);
    core.metrics.register(&mut registry);
    register_agents(&mut registry, &core.agents.totals(now));
    app_metrics::register_totals(&mut registry, &assessment);
    if with_names {
        app_metrics::register_each(&mut registry, &assessment, scraped);
    }
    let help = "Bytes of copies that this process sent with sendfile";
    registry.register("cairn_sendfile_bytes", help, ConstCounter::new(sendfile_bytes()));
    let help = "Bytes of copies that this process wrote with direct IO";
    registry.register("cairn_direct_write_bytes", help, ConstCounter::new(direct_bytes()));

    let mut text = String::new();
    encode(&mut text, &registry).map_err(io::Error::other)?;
    Ok(text)
}

fn register_agents(registry: &mut Registry, totals: &Totals) {
    let mut whole = |name, help, value| {
        let gauge = Whole::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    };
    whole("cairn_agents", "Failover agents running on this machine", totals.running);
    let help =
        "Agents whose application has changed its state and could not save it for more than 3 intervals and 30 s";
    whole("cairn_agents_overdue", help, totals.overdue);
    let unsaved = Seconds::default();
    unsaved.set(totals.unsaved.as_secs_f64());
    let help = "Longest time for which an agent has not saved a changed state; 0 if every change is saved";
    registry.register("cairn_agent_unsaved_seconds", help, unsaved);
    let failed = Family::<[(&str, &str); 1], Counter>::default();
    for code in CODES {
        let count = totals.failed_saves.get(code).copied().unwrap_or(0);
        failed.get_or_create(&[("code", code)]).inc_by(count);
    }
    registry.register("cairn_agent_failed_saves", "Failed saves of agents on this machine, by error code", failed);
    let starts = [
        ("cairn_agent_takeovers", "Applications that this machine has taken over", totals.starts.takeovers),
        ("cairn_agent_restarts", "Restarts of applications on this machine", totals.starts.restarts),
    ];
    for (name, help, count) in starts {
        let counter: Counter = Counter::default();
        counter.inc_by(count);
        registry.register(name, help, counter);
    }
}

/// Counts how often each of the `states` occurs.
fn by_state(
    states: [&'static str; 3],
    found: impl Iterator<Item = String>,
) -> Family<[(&'static str, &'static str); 1], Whole> {
    let (found, family): (Vec<_>, Family<_, Whole>) = (found.collect(), Family::default());
    for state in states {
        family.get_or_create(&[("state", state)]).set(found.iter().filter(|one| *one == state).count() as u64);
    }
    family
}

fn segments(census: &Census) -> Family<[(&'static str, &'static str); 1], Whole> {
    let segments = Family::<[(&str, &str); 1], Whole>::default();
    let states = [
        ("empty", census.empty),
        ("replicated", census.replicated),
        ("under_replicated", census.thin),
        ("lost", census.lost),
    ];
    for (state, count) in states {
        segments.get_or_create(&[("state", state)]).set(count);
    }
    segments
}
