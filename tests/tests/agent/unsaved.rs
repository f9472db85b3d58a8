//! An agent that cannot save its application's state reports this to its node, and every node shows it.

use std::time::{Duration, SystemTime};

use cairn_client_protocol::status_file::{AgentStatus, StatusFile};
use cairn_store::time::WallTime;
use cairn_tests::probe::{sample, until_status};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Shared, http};

static CLUSTER: Shared = Shared::new(2, 0);

fn minutes_ago(minutes: u64) -> WallTime {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    WallTime(u64::try_from(now.as_millis()).unwrap() - minutes * 60_000)
}

fn reasons(cluster: &Cluster) -> Vec<String> {
    let health = cluster.cairn("n1", ["cluster", "health"]).json();
    health["reasons"].as_array().unwrap().iter().map(|reason| reason.as_str().unwrap().to_owned()).collect()
}

#[test]
fn unsaved_state_is_unhealthy_until_it_is_saved_or_its_agent_exits() {
    let cluster = CLUSTER.get();
    let failures = "cairn_agent_failed_saves_total{code=\"unavailable\"}";
    let spool = cluster.node("n1").dir.join("spool");
    let mut file = StatusFile::create(&spool, &"app/state".parse().unwrap()).unwrap();
    until("the node sees the agent", || (sample(&cluster, "n1", "cairn_agents") == 1.0).then_some(()));
    assert_eq!(reasons(&cluster), [""; 0], "an idle application must be healthy");

    let idle = AgentStatus::new("app/state".parse().unwrap(), Some(Duration::from_secs(10)));
    let unsaved = AgentStatus {
        unsaved_since: Some(minutes_ago(5)),
        failed_saves: [("unavailable".to_owned(), 1)].into(),
        reason: Some("no quorum answers".into()),
        ..idle.clone()
    };
    file.write(&unsaved).unwrap();
    let under_foreign_host = until_status(&cluster, "n1", "/health/cluster", 503);
    assert!(!under_foreign_host.contains("app/state"), "{under_foreign_host}");
    let health = http::get(&cluster.node("n1").http, "/health/cluster").unwrap().1;
    assert!(health.contains("the state of app/state on n1 has changed and has not been saved since"), "{health}");
    let cli_health = cluster.cairn("n2", ["cluster", "health"]).expect(1).json();
    assert!(cli_health["reasons"][0].as_str().unwrap().ends_with(": no quorum answers"), "{cli_health}");
    assert!(sample(&cluster, "n1", "cairn_agent_unsaved_seconds") >= 300.0);
    assert_eq!((sample(&cluster, "n1", "cairn_agents_overdue"), sample(&cluster, "n1", failures)), (1.0, 1.0));

    let saved = AgentStatus { saved_at: Some(minutes_ago(0)), failed_saves: unsaved.failed_saves.clone(), ..idle };
    file.write(&saved).unwrap();
    until("the cluster is healthy again", || reasons(&cluster).is_empty().then_some(()));
    assert_eq!(sample(&cluster, "n1", "cairn_agent_unsaved_seconds"), 0.0);

    file.write(&unsaved).unwrap();
    until("the cluster is unhealthy again", || (!reasons(&cluster).is_empty()).then_some(()));
    drop(file);
    until("the node no longer sees the agent", || (sample(&cluster, "n1", "cairn_agents") == 0.0).then_some(()));
    assert_eq!(
        (reasons(&cluster).len(), sample(&cluster, "n1", failures)),
        (0, 1.0),
        "the counter must outlive the agent"
    );
}
