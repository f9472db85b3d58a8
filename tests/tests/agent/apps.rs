//! Every node reports the applications: `cairn apps`, health, metrics, and a move that waits for health.

use std::fs;
use std::process::Command;

use cairn_tests::agent::COUNTER;
use cairn_tests::lines::{assert_refused, cairn, save, start};
use cairn_tests::probe::{get, sample};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, http, prepared};
use rustix::process::Signal;
use serde_json::{Value, json};

/// A lease that a slow machine does not lose.
const LEASE: [&str; 2] = ["--lease", "20s"];

/// Waits until n3, which has no agent, reports the application as `is_expected` accepts.
#[track_caller]
fn until_app(cluster: &Cluster, name: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    until(&format!("n3 reports {name} as expected"), || {
        Some(cairn(cluster, "n3", &format!("apps {name}")).expect(0).json()["apps"][0].take()).filter(&is_expected)
    })
}

#[test]
fn node_without_agents_reports_running_killed_and_stopped_applications() {
    let cluster = prepared::start(3, 0, &[("n2", "node.zone", "a\u{9b}2J")]);
    let mut killed = start(&cluster, "n1", "killed", &["--lease", "3s"], COUNTER);
    let stopped = start(&cluster, "n1", "stopped", &LEASE, COUNTER);
    let flags = [&LEASE[..], &["--health", "true", "--health-every", "200ms", "--capture", "pause"]].concat();
    let _owner = start(&cluster, "n1", "web", &flags, COUNTER);
    let mut standby = start(&cluster, "n2", "web", &LEASE, COUNTER);
    let app = until_app(&cluster, "web", |app| {
        app["health"] == "passing" && app["pause_ms"].is_u64() && app["standbys"][0]["lag_ms"].is_u64()
    });
    assert_eq!(
        json!([app["state"], app["node"], app["standbys"][0]["node"], app["alarms"]]),
        json!(["running", "n1", "n2", []])
    );
    assert!(app["since"].is_string() && app["unsaved_ms"].is_u64(), "{app}");
    let metrics = http::get(&cluster.node("n3").http, "/metrics").unwrap().1;
    assert!(metrics.contains(r#"cairn_app_running{name="web",node="n1"} 1"#), "{metrics}");
    assert!(!get(&cluster, "n3", "/metrics").1.contains("web"), "a foreign Host must see no names");

    killed.kill();
    standby.kill();
    stopped.signal(Signal::TERM);
    stopped.end().expect(0);
    until_app(&cluster, "web", |app| app["alarms"][0]["type"] == "no_standby");
    until_app(&cluster, "killed", |app| app["alarms"][0]["type"] == "runs_nowhere");
    assert_eq!(sample(&cluster, "n3", r#"cairn_apps_alarms{type="runs_nowhere"}"#), 1.0);
    let health = cairn(&cluster, "n3", "cluster health").expect(1).text();
    assert!(health.contains("killed runs nowhere") && health.contains("web has lost its last standby"), "{health}");
    assert!(!health.contains("stopped"), "{health}");

    let n3 = cluster.node("n3");
    let page: Value = serde_json::from_str(&http::get(&n3.http, "/v1/apps?after=killed&limit=1").unwrap().1).unwrap();
    assert_eq!(page["apps"], json!([until_app(&cluster, "stopped", |app| app["state"] == "stopped")]));
    for (line, part) in [("apps", "\nkilled runs nowhere"), ("node ls", r"a\u{9b}2J")] {
        let table =
            Run::of(Command::new(bins::cairn()).args(["--endpoint", &n3.endpoint]).args(line.split(' '))).text();
        assert!(table.contains(part), "{table}");
    }
}

#[test]
fn ages_and_warnings_reach_apps_health_and_metrics() {
    let cluster = prepared::start(3, 0, &[]);
    let _blank = start(&cluster, "n1", "blank", &LEASE, "exec sleep 600");
    let blank = until_app(&cluster, "blank", |app| app["warnings"][0]["type"] == "no_version");
    assert_eq!(json!([blank["unsaved_ms"], blank["checked_ms"], blank["unreplicated_ms"]]), json!([0, null, null]));

    let _owner = start(&cluster, "n1", "web", &LEASE, COUNTER);
    until_app(&cluster, "web", |app| app["checked_ms"].is_u64() && app["unreplicated_ms"] == app["checked_ms"]);
    let aside = cluster.scratch().join("web-on-n2.replaced");
    fs::write(cluster.scratch().join("web-on-n2"), "7").unwrap();
    let _standby = start(&cluster, "n2", "web", &LEASE, COUNTER);
    cairn(&cluster, "n3", "move web --to n2").expect(0);
    let web =
        until_app(&cluster, "web", |app| app["warnings"][0]["type"] == "moved_aside" && app["checked_ms"].is_u64());
    let health = cairn(&cluster, "n3", "cluster health").json();
    assert!(health["warnings"].as_array().unwrap().contains(&web["warnings"][0]["message"]), "{health}");
    assert_eq!(sample(&cluster, "n3", r#"cairn_apps_warnings{type="moved_aside"}"#), 1.0);
    let table =
        Run::of(Command::new(bins::cairn()).args(["--endpoint", &cluster.node("n3").endpoint, "apps"])).text();
    for part in [" unknown ", " <", "\nwarning: blank has no version", "web-on-n2.replaced on n2"] {
        assert!(table.contains(part), "{table}");
    }
    fs::remove_file(aside).unwrap();
    until_app(&cluster, "web", |app| app["warnings"] == json!([]));
}

#[test]
fn move_waits_for_health_and_fails_without_it() {
    let cluster = prepared::start(3, 0, &[]);
    save(&cluster, "plain", "state");
    assert_refused(cairn(&cluster, "n3", "move plain --to n2 --wait-healthy"), 3, "no agent runs plain");
    assert_eq!(cluster.show("n3", "plain")["owner"], "n1");

    let ready = cluster.scratch().join("ready");
    let check = format!("test -e {}", ready.display());
    let flags = [&LEASE[..], &["--health", &check, "--health-every", "200ms"]].concat();
    let mut first = start(&cluster, "n1", "app", &flags, COUNTER);
    first.until("saved");
    let _second = start(&cluster, "n2", "app", &flags, COUNTER);
    assert_refused(cairn(&cluster, "n3", "move app --to n2 --wait-healthy 2s"), 5, "is not healthy after 2s");
    fs::write(ready, "").unwrap();
    cairn(&cluster, "n3", "move app --to n1 --wait-healthy").expect(0);
    assert_eq!(cairn(&cluster, "n3", "apps app").json()["apps"][0]["health"], "passing");

    let _broken = start(&cluster, "n3", "app", &["--restarts", "0"], "exit 1");
    assert_refused(
        cairn(&cluster, "n3", "move app --to n3 --wait-healthy"),
        4,
        "left that node before it was healthy",
    );
}

#[test]
fn retention_flags_of_a_save_and_an_agent_change_only_their_rules() {
    let cluster = prepared::start(3, 0, &[]);
    let file = cluster.scratch().join("file");
    let versions = |name| cluster.show("n1", name)["versions"].as_array().unwrap().len();
    for (number, flags) in ["--retain-within 1h", "", "", "--retain-daily 3"].into_iter().enumerate() {
        fs::write(&file, number.to_string()).unwrap();
        cairn(&cluster, "n1", format!("save saved {} {flags}", file.display()).trim()).expect(0);
    }
    assert_eq!(versions("saved"), 4);
    let mut agent = start(&cluster, "n1", "run", &[&LEASE[..], &["--retain-within", "1h"]].concat(), COUNTER);
    agent.until("saved");
    until("the agent's name keeps many versions", || (versions("run") > 8).then_some(()));
}
