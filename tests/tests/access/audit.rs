//! With `log.audit`, a node logs each change and each refusal with its caller.

use cairn_client_protocol::api::file::Save;
use cairn_client_protocol::api::{Code, SaveRequest};
use cairn_client_protocol::request_id;
use cairn_client_protocol::tls::KeyPair;
use cairn_store::segment::{Ack, Kind};
use cairn_tests::Cluster;
use cairn_tests::wait::until;
use serde_json::Value;

use super::user::{User, block_on};
use super::{CLUSTER, DENIED, UNKNOWN_KEY, logged, operate};

fn audit_log(cluster: &Cluster, node: &str) -> Vec<Value> {
    logged(&cluster.node(node).dir.join("cairnd.log"), "audit")
}

/// Waits for the line with these fields, and returns it.
#[track_caller]
fn line_with(cluster: &Cluster, node: &str, fields: &[(&str, &str)]) -> Value {
    let matches = |line: &Value| fields.iter().all(|(field, value)| line[field] == *value);
    until(&format!("{node} has logged {fields:?}"), || audit_log(cluster, node).into_iter().find(matches))
}

#[test]
fn changes_and_refusals_are_logged_with_their_caller() {
    let cluster = CLUSTER.get();
    let [n1, n2] = ["n1", "n2"].map(|node| cluster.node(node).endpoint);
    let user = User::issued(operate(&cluster, "key new audited --on audited"));
    line_with(
        &cluster,
        "n1",
        &[("key", "operator@n1"), ("what", "add key"), ("name", "audited"), ("result", "done")],
    );

    user.run(&n1, "save audited/state state").expect(0);
    let saved = line_with(&cluster, "n1", &[("key", "audited"), ("what", "save"), ("name", "audited/state")]);
    assert!(saved["result"] == "done" && saved["request"].is_string(), "{saved}");
    assert!(saved["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{saved}");

    user.run(&n1, "rm audited/state --yes").expect(DENIED);
    let refused = line_with(&cluster, "n1", &[("key", "audited"), ("what", "rm"), ("name", "audited/state")]);
    assert!(refused["result"].as_str().unwrap().contains("lacks the right \"rm\""), "{refused}");

    // A forwarded request keeps its caller.
    user.run(&n2, "load audited/state --on n3 --claim").expect(0);
    line_with(&cluster, "n3", &[("key", "audited"), ("what", "load and claim"), ("result", "done")]);

    let fingerprint = KeyPair::of(&user.key().secret).public().fingerprint();
    operate(&cluster, "key rm audited").expect(0);
    [&n2, &n1].iter().for_each(|node| drop(user.run(node, "ls").expect(DENIED)));
    let stranger = line_with(&cluster, "n1", &[("key", &fingerprint), ("what", "connect")]);
    assert!(stranger["result"].as_str().unwrap().contains(UNKNOWN_KEY), "{stranger}");
    assert!(audit_log(&cluster, "n2").is_empty(), "n2 does not set log.audit");
}

#[test]
fn caller_on_the_socket_is_logged_with_its_user() {
    let cluster = CLUSTER.get();
    let socket = format!("unix:{}", cluster.node("n1").dir.join("cairnd.sock").display());
    User::keyless().run(&socket, "save on-the-socket state").expect(0);
    let saved = line_with(&cluster, "n1", &[("key", "application@n1"), ("what", "save"), ("name", "on-the-socket")]);
    let user = format!("uid {}", rustix::process::geteuid().as_raw());
    assert!(saved["address"].as_str().unwrap().contains(&user), "{saved}");
}

#[test]
fn name_of_a_spool_file_does_not_let_a_key_save_it() {
    let cluster = CLUSTER.get();
    let user = User::issued(operate(&cluster, "key new curious --on curious"));
    let client = user.client(&cluster.node("n1").endpoint);
    let spooled = block_on(client.spool()).unwrap().writer().unwrap().commit();
    let request = SaveRequest {
        request: request_id::new_id(),
        wait: client.wait(),
        name: "curious/stolen".parse().unwrap(),
        file: spooled.name().into(),
        kind: Kind::File,
        replicas: 0,
        ack: Ack::All,
        keep: 1,
        if_version: None,
        epoch: None,
        labels: Default::default(),
        archive: None,
    };
    let refused = block_on(client.send(&Save::from(request.clone())));
    assert_eq!(refused.unwrap_err().code, Code::Denied);
    let line = line_with(&cluster, "n1", &[("key", "curious"), ("what", "save")]);
    assert!(line["result"].as_str().unwrap().contains("may not save the spool file"), "{line}");
}
