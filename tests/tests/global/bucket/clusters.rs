//! A cluster continues the history of one machine, and keeps out of those that are not its own.

use std::fs;
use std::time::Duration;

use cairn_client_protocol::api::Code;
use cairn_client_protocol::api::history::{
    FinishUploads, Missing, RegisterNew, RemoveIfUploaded, ResolveAlias, Resolved, SetAlias, ShowAlias, TakeOptions,
};
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_store::name::Name;
use cairn_store::segment::{Kind, Version};
use cairn_tests::agent::{Agent, words};
use cairn_tests::bucket::Bucket;
use cairn_tests::cluster::gone;
use cairn_tests::store::{S3, Tiered, until_healthy, until_reached, until_unhealthy, url_of};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, files};
use rustix::process::Signal;
use serde_json::json;

use super::{PROGRAM, load, resume, save, start, stop, upload, write};

fn cluster_on(bucket: &Bucket, layout: &str) -> Cluster {
    cluster_with_interval(bucket, layout, "100ms")
}

fn cluster_with_interval(bucket: &Bucket, layout: &str, every: &str) -> Cluster {
    let key = bucket.key_file();
    let settings = [("global.layout", layout), ("global.key", key.to_str().unwrap()), ("global.every", every)];
    Tiered { storage: 0, settings: &settings, ..Tiered::at(&url_of(&bucket.folder("store"))) }.start()
}

#[test]
fn machine_grows_into_a_cluster_without_a_new_upload() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    let objects = || files::names(&bucket.folder("store/names/app"));
    let before = objects();
    let cluster = cluster_on(&bucket, "history");
    let state = bucket.folder("a").join("state");
    let mut agent = Agent::start(cluster.command("n2", words("app", &state, &["--every", "never"], PROGRAM)));
    assert_eq!(agent.until_output("found "), "one");
    until_healthy(&cluster, "n1");
    assert!(objects().iter().all(|name| before.contains(name) || !name.starts_with('0')));
    upload(&bucket, "a", &mut agent, "two");
    stop(agent).expect(0);

    start(&bucket, "b", "").end().expect(4);
    drop(cluster);
    resume(&bucket, "b", "--take-over", "two");
}

#[test]
fn unrelated_state_of_the_same_name_raises_an_alarm_until_the_history_is_adopted() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    let cluster = cluster_on(&bucket, "both");
    write(&bucket, "a", "unrelated");
    let state = bucket.folder("a").join("state");
    let save_in_cluster = || cluster.cairn("n1", ["save", "app", state.to_str().unwrap(), "--ack", "global"]);
    save_in_cluster().expect(4);
    until_unhealthy(&cluster, "n2", "belongs to another state");
    assert_eq!(load(&bucket, ""), "one");

    cluster.cairn("n2", ["rm", "app", "--purge", "--yes"]).expect(4);
    cluster.cairn("n2", ["show", "app"]).expect(0);
    cluster.cairn("n2", ["global", "adopt", "app"]).expect(4);
    cluster.cairn("n2", ["global", "adopt", "app", "--force"]).expect(0);
    assert_eq!(cluster.cairn("n3", ["load", "app", "--out", "-"]).expect(0).text(), "one");
    until_healthy(&cluster, "n2");

    // A removed name stays readable until it is used again.
    cluster.cairn("n3", ["rm", "app", "--yes"]).expect(0);
    assert_eq!(load(&bucket, ""), "one");
    save_in_cluster().expect(0);
    assert_eq!(load(&bucket, ""), "unrelated");
}

#[test]
fn agent_loads_a_name_that_is_saved_while_its_claim_waits_for_the_store() {
    let bucket = Bucket::in_directory();
    let cluster = cluster_on(&bucket, "history");
    write(&bucket, "a", "old");
    let state = bucket.folder("a").join("state");
    let mut agent = Agent::start(cluster.command("n2", words("app", &state, &["--standby", "--force"], PROGRAM)));
    agent.until("started");
    bucket.until_uploaded("app", 1);
    until_reached(&cluster, "n2", 3);
    agent.signal(Signal::STOP);
    fs::rename(bucket.folder("store"), bucket.dir().join("away")).unwrap();
    until("the lease has expired", || (cluster.cairn("n1", ["rm", "app", "--yes"]).code == 0).then_some(()));
    agent.signal(Signal::CONT);
    let mark = || fs::read_to_string(bucket.folder("a").join(".state.cairn")).ok();
    until("the agent claims the missing name", || mark().filter(|mark| mark.contains(r#""epoch":0"#)));

    // A retry of the claim must not come between the registration and the commit.
    agent.signal(Signal::STOP);
    write(&bucket, "b", "new");
    cluster.cairn("n1", ["save", "app", bucket.folder("b").join("state").to_str().unwrap()]).expect(0);
    let epoch = || cluster.cairn("n1", ["show", "app"]).expect(0).json()["epoch"].as_u64().unwrap();
    let saved_in = epoch();
    agent.signal(Signal::CONT);
    agent.until("started");
    assert_eq!(fs::read_to_string(&state).unwrap(), "new");
    assert_eq!(epoch(), saved_in + 1, "the agent has claimed an epoch that it had not seen");
}

#[tokio::test]
async fn new_name_is_registered_without_the_store_but_not_over_a_history() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    let cluster = cluster_on(&bucket, "history");
    until_healthy(&cluster, "n1");
    let client = Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(120));
    let register = async |name: &str| {
        let (request, wait) = (client.new_request(), client.wait_in_all());
        client.send(&RegisterNew { request, name: name.parse().unwrap(), kind: Kind::File, wait }).await
    };
    assert_eq!(register("app").await.unwrap_err().code, Code::Conflict);

    fs::rename(bucket.folder("store"), bucket.dir().join("away")).unwrap();
    let claim = || ClaimOptions { create: Some(Kind::File), ..ClaimOptions::new("new".parse().unwrap()) };
    let refused = client.with_timeout(Duration::from_secs(1)).claim(claim()).await;
    assert_eq!(refused.unwrap_err().code, Code::Unavailable);
    register("new").await.unwrap();
    client.claim(claim()).await.unwrap();
}

#[test]
fn purge_deletes_only_a_history_that_the_cluster_has_taken() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    let cluster = cluster_on(&bucket, "history");
    let purge = |name| cluster.cairn("n1", ["rm", name, "--purge", "--yes"]);
    purge("typo").expect(3);
    purge("app").expect(4);
    assert_eq!(load(&bucket, ""), "one");

    cluster.cairn("n2", ["global", "adopt", "app"]).expect(0);
    cluster.cairn("n1", ["rm", "app", "--purge"]).expect(2);
    cluster.cairn("n1", ["rm", "app", "--purge", "--dry-run"]).expect(0);
    cluster.cairn("n1", ["show", "app"]).expect(0);
    cluster.cairn("n1", ["rm", "app", "--yes"]).expect(0);
    let refusal = cluster.cairn("n1", ["global", "adopt", "app", "--force"]).expect(3).stderr;
    assert!(refusal.contains("it was removed") && refusal.contains("cairn load app --from"), "{refusal}");
    assert_eq!(load(&bucket, ""), "one");
    purge("app").expect(0);
    assert!(!files::names(&bucket.folder("store/names/app")).iter().any(|name| name.starts_with('0')));
    cluster.cairn("n1", ["show", "app"]).expect(3);
    purge("app").expect(0);
}

/// Returns a cluster whose n1 has saved a second version, and would upload it in an hour.
fn cluster_with_a_pending_upload(bucket: &Bucket) -> Cluster {
    let cluster = cluster_with_interval(bucket, "history", "1h");
    until_reached(&cluster, "n1", 3);
    let state = bucket.folder("a").join("state");
    for text in ["one", "two"] {
        write(bucket, "a", text);
        cluster.cairn("n1", ["save", "app", state.to_str().unwrap()]).expect(0);
        bucket.until_uploaded("app", 1);
    }
    assert_eq!(load(bucket, ""), "one");
    cluster
}

#[test]
fn stopping_member_uploads_its_histories_although_others_could() {
    let bucket = Bucket::in_directory();
    let cluster = cluster_with_a_pending_upload(&bucket);
    let pid = cluster.node("n1").pid;
    cluster.signal("n1", Signal::TERM);
    until("the node has stopped", || gone(pid).then_some(()));
    assert_eq!(load(&bucket, ""), "two");
}

#[tokio::test]
async fn node_finishes_its_uploads_on_request_or_names_the_missing_version() {
    let bucket = Bucket::in_directory();
    let cluster = cluster_with_a_pending_upload(&bucket);
    let client = Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(120));
    let missing = client.send(&FinishUploads { wait: Duration::ZERO }).await.unwrap();
    assert_eq!(missing, Missing { count: 1, first: vec![("app".parse().unwrap(), Version(2))] });
    assert_eq!(client.send(&FinishUploads { wait: client.wait() }).await.unwrap(), Missing::default());
    assert_eq!(load(&bucket, ""), "two");
}

#[tokio::test]
async fn name_is_removed_without_its_history_only_once_that_has_its_newest_version() {
    let bucket = Bucket::in_directory();
    let cluster = cluster_with_a_pending_upload(&bucket);
    let client = Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(120));
    let remove = async || {
        let (request, wait) = (client.new_request(), client.wait_in_all());
        client.send(&RemoveIfUploaded { request, name: "app".parse().unwrap(), wait }).await.unwrap()
    };
    assert!(!remove().await);
    client.send(&FinishUploads { wait: client.wait() }).await.unwrap();
    assert!(remove().await);
    cluster.cairn("n1", ["show", "app"]).expect(3);
    cluster.cairn("n2", ["global", "adopt", "app"]).expect(0);
    assert_eq!(cluster.cairn("n3", ["load", "app", "--out", "-"]).expect(0).text(), "two");
}

#[tokio::test]
async fn take_gets_the_version_that_the_former_cluster_uploads_after_the_import() {
    let server = S3::start();
    let (url, env) = (server.url(), server.env());
    let bucket = Bucket::at(url.clone(), env.clone());
    let key = bucket.key_file();
    let settings = [("global.layout", "history"), ("global.key", key.to_str().unwrap())];
    let [former, next] =
        [(); 2].map(|()| Tiered { nodes: 1, storage: 0, settings: &settings, env: &env, ..Tiered::at(&url) }.start());
    let state = bucket.folder("a").join("state");
    let save = |text| {
        write(&bucket, "a", text);
        former.cairn("n1", ["save", "app", state.to_str().unwrap(), "--replicas", "0", "--ack", "global"]).expect(0);
    };
    save("one");

    // The probe of the store comes between the import and the head.
    server.faults(json!({ "status": 403, "key_contains": "app/probe" }));
    let client = Client::new(vec![next.node("n1").endpoint], Duration::from_secs(120));
    let take = async |client: &Client| {
        let options = TakeOptions { force: true, ..TakeOptions::default() };
        client.take_history(&"app".parse().unwrap(), options, None, drop).await
    };
    take(&client.with_timeout(Duration::from_secs(5))).await.unwrap_err();
    until("the first version is imported", || (next.cairn("n1", ["show", "app"]).code == 0).then_some(()));
    save("two");
    server.heal();
    assert!(take(&client).await.unwrap().unwrap().was_foreign);
    assert_eq!(next.cairn("n1", ["load", "app", "--out", "-"]).expect(0).text(), "two");
}

#[tokio::test]
async fn only_the_cluster_that_holds_a_history_changes_its_alias() {
    let bucket = Bucket::in_directory();
    let [name, alias]: [Name; 2] = ["app", "other"].map(|name| name.parse().unwrap());
    let request = SetAlias { name: name.clone(), alias: alias.clone(), labels: [("size".into(), "1".into())].into() };
    let client_of = |cluster: &Cluster| Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(120));
    let first = cluster_with_a_pending_upload(&bucket);
    client_of(&first).send(&request).await.unwrap();
    drop(first);

    let second = cluster_on(&bucket, "history");
    until_reached(&second, "n1", 3);
    let client = client_of(&second);
    let refused = client.send(&SetAlias { alias: name.clone(), ..request.clone() }).await;
    assert_eq!(refused.unwrap_err().code, Code::Conflict);
    assert_eq!(client.send(&ResolveAlias { alias: name.clone() }).await.unwrap(), None);
    assert_eq!(client.send(&ShowAlias { name: name.clone() }).await.unwrap().alias, alias);
    assert_eq!(client.send(&ResolveAlias { alias }).await.unwrap(), Some(Resolved { name, labels: request.labels }));
}
