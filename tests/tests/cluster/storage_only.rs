//! Storage-only nodes hold and serve copies. They cannot save, load or own a name.

use std::fs;
use std::time::Duration;

use cairn_client_protocol::api::Code;
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_tests::{Cluster, Run, Shared, files};
use serde_json::Value;

static CLUSTER: Shared = Shared::new(3, 1);

fn assert_refused(run: Run) {
    let run = run.expect(4);
    let error = run.error();
    assert_eq!((&error["code"], &error["retryable"]), (&"conflict".into(), &false.into()), "{error}");
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("s1") && message.contains("storage-only"), "{message}");
    assert!(error["hint"].as_str().unwrap().contains("executor"), "{error}");
}

/// Saves a segment with a copy on every node, including s1, and returns its digest.
fn save_everywhere(cluster: &Cluster, name: &str, seed: u64) -> String {
    let file = files::random(&cluster.scratch(), name, 2_000_000, seed);
    let args = ["save".as_ref(), name.as_ref(), file.as_os_str(), "--replicas".as_ref(), "3".as_ref()];
    let saved = cluster.cairn("n1", args).expect(0).json();
    saved["digest"].as_str().unwrap().to_owned()
}

#[test]
fn storage_only_node_refuses_saves() {
    let cluster = CLUSTER.get();
    let file = files::random(&cluster.scratch(), "unowned", 1000, 1);
    assert_refused(cluster.cairn("s1", ["save".as_ref(), "unowned".as_ref(), file.as_os_str()]));
    cluster.cairn("n1", ["show", "unowned"]).expect(3);
    assert_eq!(cluster.spooled("s1"), [""; 0]);
}

#[test]
fn storage_only_node_is_refused_as_the_target_of_a_load() {
    let cluster = CLUSTER.get();
    save_everywhere(&cluster, "unloadable", 2);
    let out = cluster.scratch().join("unloadable-out");
    assert_refused(cluster.cairn("s1", ["load", "unloadable"]));
    assert_refused(cluster.cairn("s1", ["load", "unloadable", "--stale"]));
    assert_refused(cluster.cairn("s1", ["load".as_ref(), "unloadable".as_ref(), "--out".as_ref(), out.as_os_str()]));
    assert_refused(cluster.cairn("n1", ["load", "unloadable", "--on", "s1"]));
    assert_refused(cluster.cairn("n2", ["load", "unloadable", "--on", "s1", "--claim"]));
    assert!(!out.exists());
    let shown = cluster.show("n1", "unloadable");
    assert_eq!((&shown["owner"], &shown["epoch"]), (&"n1".into(), &1.into()));
}

#[test]
fn storage_only_node_refuses_claims() {
    let cluster = CLUSTER.get();
    save_everywhere(&cluster, "unclaimable", 3);
    assert_refused(cluster.cairn("s1", ["claim", "unclaimable"]));
    assert_refused(cluster.cairn("s1", ["load", "unclaimable", "--claim"]));
    let shown = cluster.show("n1", "unclaimable");
    assert_eq!((&shown["owner"], &shown["epoch"]), (&"n1".into(), &1.into()));
    let listed = cluster.cairn("n1", ["ls", "--owner", "s1"]).expect(0).json();
    assert_eq!(listed["segments"], Value::Array(vec![]));
}

#[tokio::test]
async fn client_library_gets_the_same_refusals_as_typed_errors() {
    let cluster = CLUSTER.get();
    let digest = save_everywhere(&cluster, "typed", 4);
    let client = Client::new(vec![cluster.node("s1").endpoint], Duration::from_secs(30));
    let conflict = |fault: &Fault| matches!(fault, Fault::Request(error) if error.code == Code::Conflict);
    let source = Source::File { path: cluster.scratch().join("typed"), take: false };
    let saved = client.save_version(SaveOptions::new("typed".parse().unwrap(), source)).await;
    assert!(conflict(&saved.unwrap_err()));
    assert!(conflict(&client.load(LoadOptions::new("typed".parse().unwrap())).await.unwrap_err()));
    // Queries work as on any other node.
    let shown = client.show(&"typed".parse().unwrap()).await.unwrap();
    assert_eq!(shown.summary.digest.unwrap().to_string(), digest);
}

#[test]
fn storage_only_node_is_a_non_voting_member() {
    let cluster = CLUSTER.get();
    let listed = cluster.cairn("s1", ["node", "ls"]).expect(0).json();
    for node in listed["nodes"].as_array().unwrap() {
        let storage = node["name"] == "s1";
        assert_eq!(node["role"], if storage { "storage" } else { "executor" });
        assert_eq!(node["voter"], !storage, "{node}");
    }
}

#[test]
fn storage_only_node_serves_the_last_copy_after_the_owner_is_killed() {
    let cluster = Cluster::start(3, 1);
    let client = Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(30));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for node in ["n2", "n3"] {
        runtime.block_on(client.drain(&node.parse().unwrap(), true)).unwrap();
    }
    let file = files::sqlite(&cluster.scratch(), "state.db", 5_000);
    let args = ["save".as_ref(), "state".as_ref(), file.as_os_str(), "--replicas".as_ref(), "1".as_ref()];
    let saved = cluster.cairn("n1", args).expect(0).json();
    assert_eq!(saved["replicas"], serde_json::json!([{"node": "s1", "state": "durable"}]));
    let digest = files::digest(&file);
    files::same(&cluster.copy_on("s1", &digest).unwrap(), &file);
    // End the drains, because a draining node cannot claim a name.
    for node in ["n2", "n3"] {
        runtime.block_on(client.drain(&node.parse().unwrap(), false)).unwrap();
    }
    cluster.kill("n1");

    let loaded = cluster.cairn("n2", ["load", "state", "--claim"]).expect(0).json();
    let size = fs::metadata(&file).unwrap().len();
    assert_eq!(loaded["sources"], serde_json::json!([{"node": "s1", "bytes": size}]));
    assert_eq!((&loaded["owner"], &loaded["epoch"]), (&"n2".into(), &2.into()));
    let path = std::path::Path::new(loaded["path"].as_str().unwrap());
    assert!(path.starts_with(cluster.node("n2").dir));
    assert_eq!(files::sqlite_check(path), ("ok".into(), 5_000));
}
