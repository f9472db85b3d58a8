//! The alert rules and the dashboard in `deploy/prometheus`, against a real Prometheus that scrapes a real cluster.

use std::fs;
use std::path::Path;

use cairn_tests::lines::{cairn, save};
use cairn_tests::peer::Peer;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, http, ports};
use serde_json::{Value, json};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus");

fn ask(address: &str, path: &str) -> Option<Value> {
    let (_, body) = http::get(address, &format!("/api/v1/{path}")).ok()?;
    Some(serde_json::from_str::<Value>(&body).ok()?["data"].take())
}

/// Waits until the expression has a value.
#[track_caller]
fn until_value(address: &str, expression: &str) {
    let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
    until(&format!("{expression} has a value"), || {
        ask(address, &format!("query?query={encoded}"))?["result"].get(0).map(drop)
    });
}

#[test]
fn rules_fire_as_their_examples_say() {
    let Some(mut promtool) = Peer::command("promtool") else { return };
    let tested = Run::of(promtool.args(["test", "rules", "alerts.test.yml"]).current_dir(FOLDER)).expect(0);
    assert!(tested.text().contains("SUCCESS"), "{tested:?}");
}

#[test]
fn dashboard_has_data_and_a_killed_node_raises_alerts() {
    let Some(mut prometheus) = Peer::command("prometheus") else { return };
    let cluster = Cluster::start(3, 0);
    let (rules, file) = (Path::new(FOLDER).join("alerts.yml"), cluster.scratch().join("prometheus.yml"));
    let targets: Vec<String> = cluster.nodes().into_iter().map(|node| node.http).collect();
    let configuration = json!({
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": [rules],
        "scrape_configs": [{"job_name": "cairn", "static_configs": [{"targets": targets}]}],
    });
    fs::write(&file, configuration.to_string()).unwrap();
    let address = format!("127.0.0.1:{}", ports::reserve(1).start);
    prometheus.arg("--config.file").arg(file).args(["--web.listen-address", &address]);
    let _prometheus = Peer::start(prometheus.arg("--storage.tsdb.path").arg(cluster.scratch().join("series")));
    save(&cluster, "app", "state");

    let dashboard: Value = serde_json::from_str(include_str!("../../../deploy/prometheus/dashboard.json")).unwrap();
    let queries =
        dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries: Vec<&str> = queries.map(|target| target["expr"].as_str().unwrap()).collect();
    assert!(queries.len() >= 12);
    for query in queries {
        until_value(&address, &query.replace("$job", "cairn").replace("$__rate_interval", "1m"));
    }
    let rules = fs::read_to_string(rules).unwrap();
    let words = rules.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
    words.filter(|word| word.starts_with("cairn_")).for_each(|metric| until_value(&address, metric));

    cairn(&cluster, "n2", "save app Cargo.toml").expect(4);
    until_value(&address, "cairn_save_failures_total{code=\"conflict\"} > 0");
    cluster.kill("n1");
    for alert in ["CairnNodeDown", "CairnUnderReplicated"] {
        until_value(&address, &format!("ALERTS{{alertname=\"{alert}\"}}"));
    }
}
