//! Global storage on an S3 server that is down, slow, failing, killed, missing its bucket or denying access.

use std::fs::File;
use std::path::{Path, PathBuf};

use cairn_tests::store::{self, S3, Tiered};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files};
use serde_json::{Value, json};

/// Object size that is uploaded in a single request.
pub(crate) const SMALL: u64 = 300_000;
/// Object size that is uploaded in three parts.
pub(crate) const LARGE: u64 = 20 * files::BLOCK + 5;
/// Object size that is uploaded in five parts, which is more than are sent concurrently.
const HUGE: u64 = 36 * files::BLOCK;

/// Starts an executor and a storage-only node that use this server.
pub(crate) fn start_two_nodes(s3: &S3, settings: &[(&str, &str)]) -> Cluster {
    Tiered { nodes: 1, storage: 1, settings, env: &s3.env(), ..Tiered::at(&s3.url()) }.start()
}

pub(crate) fn file(cluster: &Cluster, name: &str, size: u64, seed: u64) -> PathBuf {
    files::random(&cluster.scratch(), &format!("{}-{seed}", name.replace('/', "-")), size, seed)
}

/// Runs `save NAME` on n1.
pub(crate) fn save(cluster: &Cluster, name: &str, file: &Path, more: &[&str]) -> Run {
    Run::of(cluster.command("n1", ["save", name, "--replicas", "1"]).args(more).arg(file))
}

/// Saves a new random file without waiting for global storage, and returns its path.
#[track_caller]
pub(crate) fn saved(cluster: &Cluster, name: &str, size: u64, seed: u64) -> PathBuf {
    let file = file(cluster, name, size, seed);
    save(cluster, name, &file, &[]).expect(0);
    file
}

/// Asserts that a save with `--ack global` fails with a message that contains `words`, and commits nothing.
#[track_caller]
pub(crate) fn refused(cluster: &Cluster, words: &str) {
    let file = file(cluster, "asked", SMALL, 99);
    let error = save(cluster, "app/asked", &file, &["--ack", "global"]).expect(7).error();
    assert_eq!((&error["code"], &error["outcome"]), (&json!("durability"), &json!("none")), "{error}");
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("nothing was committed") && message.contains(words), "no {words:?}: {message}");
    cluster.cairn("n1", ["show", "app/asked"]).expect(3);
}

/// Waits until version 1 is archived, asserts that the object equals `file`, and returns its key.
#[track_caller]
pub(crate) fn until_uploaded(cluster: &Cluster, s3: &S3, name: &str, file: &Path) -> String {
    let key = store::until_archived(cluster, "n1", name, 1);
    files::same(&s3.object(&key), file);
    key
}

/// Loads on node `at`, asserts that the bytes equal `expected`, and returns the sources.
#[track_caller]
pub(crate) fn assert_loads(cluster: &Cluster, at: &str, name: &str, more: &[&str], expected: &Path) -> Value {
    let out = cluster.scratch().join(format!("{}-at-{at}", name.replace('/', "-")));
    let loaded = Run::of(cluster.command(at, ["load", name, "--force", "--out"]).arg(&out).args(more)).expect(0);
    files::same(&out, expected);
    loaded.json()["sources"].clone()
}

#[track_caller]
fn assert_nothing_lost(cluster: &Cluster) {
    let status = store::status(cluster, "n1");
    assert_eq!((&status["lost"], &status["waiting"]), (&json!(0), &json!(0)), "{status}");
}

#[test]
fn versions_are_uploaded_loaded_and_deleted_with_their_segment() {
    let s3 = S3::start();
    let settings = [("global.sweep_every", "1s")];
    let cluster = Tiered { settings: &settings, env: &s3.env(), ..Tiered::at(&s3.url()) }.start();
    store::until_reached(&cluster, "n1", 4);
    for (name, size) in [("app/small", SMALL), ("app/large", LARGE), ("app/empty", 0)] {
        let file = file(&cluster, name, size, 1);
        let saved = save(&cluster, name, &file, &["--ack", "global"]).expect(0).json();
        assert_eq!(saved["archived"], true, "{saved}");
        until_uploaded(&cluster, &s3, name, &file);
        let sources = assert_loads(&cluster, "n2", name, &["--from", "global"], &file);
        assert_eq!(sources, json!([{ "node": "global", "bytes": size }]));
    }
    let later = saved(&cluster, "app/later", LARGE, 2);
    until_uploaded(&cluster, &s3, "app/later", &later);
    assert_eq!(s3.parts(), 0, "no unfinished upload may remain");

    // Corrupt the copies on all nodes.
    let digest = files::digest(&later);
    let held: Vec<String> = cluster.holders("n1", "app/later").into_iter().map(|(node, _)| node).collect();
    for node in &held {
        files::flip(&cluster.copy_on(node, &digest).unwrap(), 0);
    }
    let here = ["n2", "n3"].into_iter().find(|node| !held.iter().any(|holder| holder == node)).unwrap();
    let sources = assert_loads(&cluster, here, "app/later", &[], &later);
    // A holder may still deliver the second half, which is intact.
    let sources = sources.as_array().unwrap();
    assert_eq!(sources.last().unwrap()["node"], "global", "{sources:?}");
    assert_eq!(sources.iter().map(|source| source["bytes"].as_u64().unwrap()).sum::<u64>(), LARGE);

    assert_eq!(s3.objects().len(), 4);
    cluster.cairn("n1", ["rm", "app/large", "--yes"]).expect(0);
    until("the object of the removed segment is deleted", || (s3.objects().len() == 3).then_some(()));
}

#[test]
fn server_outage_fails_only_saves_that_wait_for_global_storage() {
    let mut s3 = S3::start();
    s3.kill();
    let cluster = start_two_nodes(&s3, &[]);
    let first = saved(&cluster, "app/first", SMALL, 1);
    // The trailing colon waits for a reason, which shows that the node has tried to connect.
    store::until_unhealthy(&cluster, "n1", "node n1 cannot reach global storage: ");
    refused(&cluster, "cannot reach its global storage");
    s3.restart();
    until_uploaded(&cluster, &s3, "app/first", &first);
    store::until_healthy(&cluster, "n1");

    s3.kill();
    let second = saved(&cluster, "app/second", LARGE, 2);
    refused(&cluster, "global storage");
    store::until_unhealthy(&cluster, "n1", "node n1 cannot reach global storage");
    assert_loads(&cluster, "n1", "app/first", &[], &first);
    s3.restart();
    until_uploaded(&cluster, &s3, "app/second", &second);
    store::until_healthy(&cluster, "n1");
    assert_nothing_lost(&cluster);
}

#[test]
fn slow_server_delays_only_saves_that_wait_for_it_until_they_time_out() {
    let s3 = S3::start();
    let cluster = start_two_nodes(&s3, &[("limits.idle", "4s")]);
    store::until_reached(&cluster, "n1", 2);
    // At this rate each object takes minutes.
    s3.faults(json!({ "rate": 1000, "only": "PUT" }));
    let names = ["app/1", "app/2", "app/3", "app/4"];
    let all: Vec<PathBuf> = (1..).zip(names).map(|(seed, name)| saved(&cluster, name, SMALL, seed)).collect();
    refused(&cluster, "the request timed out");
    for name in names {
        assert_eq!(store::object(&cluster, "n1", name, 1), Value::Null, "{name}");
    }
    s3.heal();
    for (name, file) in names.into_iter().zip(&all) {
        until_uploaded(&cluster, &s3, name, file);
    }
    assert_nothing_lost(&cluster);
}

#[test]
fn upload_interrupted_by_a_server_crash_is_retried() {
    let mut s3 = S3::start();
    let cluster = start_two_nodes(&s3, &[]);
    store::until_reached(&cluster, "n1", 2);
    s3.faults(json!({ "rate": 4 << 20, "only": "PUT" }));
    let file = saved(&cluster, "app/huge", HUGE, 1);
    until("a part has arrived", || (s3.parts() > 0).then_some(()));
    s3.kill();
    assert_eq!(s3.objects(), [""; 0], "the upload must still be incomplete");
    assert_eq!(store::object(&cluster, "n1", "app/huge", 1), Value::Null);
    s3.heal();
    s3.restart();
    until_uploaded(&cluster, &s3, "app/huge", &file);
    assert_eq!(assert_loads(&cluster, "n1", "app/huge", &["--from", "global"], &file)[0]["node"], "global");
    assert_nothing_lost(&cluster);
}

#[test]
fn upload_is_taken_over_when_its_node_dies() {
    let s3 = S3::start();
    let cluster = start_two_nodes(&s3, &[("limits.down_after", "2s")]);
    store::until_reached(&cluster, "n1", 2);
    s3.faults(json!({ "rate": 4 << 20, "only": "PUT" }));
    let file = saved(&cluster, "app/huge", HUGE, 1);
    until("a part has arrived", || (s3.parts() > 0).then_some(()));
    // A storage-only holder is preferred for the upload, so s1 is the uploader.
    cluster.kill("s1");
    assert_eq!(s3.objects(), [""; 0], "the upload must still be incomplete");
    s3.heal();
    until_uploaded(&cluster, &s3, "app/huge", &file);
}

#[test]
fn wrong_credentials_are_reported_without_leaking_them() {
    let s3 = S3::start();
    let wrong = s3.wrong_env();
    let mut cluster = Tiered { nodes: 1, storage: 1, env: &wrong, ..Tiered::at(&s3.url()) }.start();
    let file = saved(&cluster, "app/state", SMALL, 1);
    store::until_unhealthy(&cluster, "n1", "refuses access");
    refused(&cluster, "refuses access");
    let status = store::until_status(&cluster, "n1", "both nodes report the reason", |status| {
        let nodes = status["nodes"].as_array().unwrap();
        nodes.len() == 2
            && nodes.iter().all(|node| {
                node["failure"].to_string().contains("refuses access: 403 Forbidden: SignatureDoesNotMatch")
            })
    });
    assert!(wrong.iter().any(|(_, value)| value == "guessed") && !status.to_string().contains("guessed"), "{status}");
    assert_eq!(s3.objects(), [""; 0]);
    cluster.set_env(s3.env());
    cluster.crash_all_and_restart(1, 1);
    until_uploaded(&cluster, &s3, "app/state", &file);
    store::until_healthy(&cluster, "n1");
}

#[test]
fn all_uploads_complete_despite_intermittent_errors_and_throttling() {
    let s3 = S3::start();
    let cluster = start_two_nodes(&s3, &[]);
    store::until_reached(&cluster, "n1", 2);
    let faults = [
        json!({ "status": 503, "every": 3 }),
        json!({ "status": 429, "every": 2 }),
        json!({ "status": 500, "every": 4, "only": "PUT" }),
    ];
    for (round, fault) in (1..).zip(faults) {
        s3.faults(fault);
        let of = |(seed, size): (u64, u64)| {
            let name = format!("round-{round}/{seed}");
            let file = saved(&cluster, &name, size, 10 * round + seed);
            (name, file)
        };
        let all: Vec<(String, PathBuf)> = (1..).zip([SMALL, LARGE, 1, SMALL]).map(of).collect();
        for (name, file) in &all {
            until_uploaded(&cluster, &s3, name, file);
        }
        let (name, file) = &all[1];
        assert_loads(&cluster, "n1", name, &["--from", "global"], file);
    }
    s3.heal();
    store::until_healthy(&cluster, "n1");
    assert_nothing_lost(&cluster);
}

#[test]
fn lost_replies_to_completed_uploads_are_harmless() {
    let s3 = S3::start();
    let cluster = start_two_nodes(&s3, &[]);
    store::until_reached(&cluster, "n1", 2);
    s3.faults(json!({ "lost": true, "every": 2, "only": "PUT" }));
    let small = saved(&cluster, "app/small", SMALL, 1);
    until_uploaded(&cluster, &s3, "app/small", &small);

    // The multipart upload completes, but the reply is lost.
    let before = s3.objects().len();
    s3.faults(json!({ "lost": true, "only": "POST", "key_contains": "uploadId=" }));
    let large = saved(&cluster, "app/large", LARGE, 2);
    until("the server has assembled the object", || (s3.objects().len() > before).then_some(()));
    s3.heal();
    until_uploaded(&cluster, &s3, "app/large", &large);
    for (name, file) in [("app/small", &small), ("app/large", &large)] {
        assert_loads(&cluster, "n1", name, &["--from", "global"], file);
    }
    assert_nothing_lost(&cluster);
}

#[test]
fn missing_bucket_is_reported_and_no_object_is_marked_lost() {
    let s3 = S3::start();
    // Sweep often, so that a missing object would be noticed immediately.
    let cluster = start_two_nodes(&s3, &[("global.sweep_every", "1s")]);
    store::until_reached(&cluster, "n1", 2);
    let before = saved(&cluster, "app/before", SMALL, 1);
    let key = until_uploaded(&cluster, &s3, "app/before", &before);
    s3.take_bucket();
    refused(&cluster, "global storage");
    let after = saved(&cluster, "app/after", SMALL, 2);
    store::until_unhealthy(&cluster, "n1", "node n1 cannot reach global storage");
    cluster.cairn("n1", ["load", "app/before", "--from", "global", "--timeout", "5s"]).expect(5);
    assert_loads(&cluster, "n1", "app/before", &[], &before);
    refused(&cluster, "global storage");

    s3.give_bucket();
    until_uploaded(&cluster, &s3, "app/after", &after);
    store::until_healthy(&cluster, "n1");
    assert_nothing_lost(&cluster);
    assert_eq!(until_uploaded(&cluster, &s3, "app/before", &before), key, "the object must not be uploaded again");
    assert_loads(&cluster, "n1", "app/before", &["--from", "global"], &before);
}

#[test]
fn corrupt_or_truncated_object_is_never_served() {
    let s3 = S3::start();
    let cluster = start_two_nodes(&s3, &[]);
    store::until_reached(&cluster, "n1", 2);
    let mut damaged = Vec::new();
    for (seed, (name, size)) in (1..).zip([("app/altered", LARGE), ("app/cut", LARGE), ("app/short", SMALL)]) {
        let file = saved(&cluster, name, size, seed);
        let key = until_uploaded(&cluster, &s3, name, &file);
        damaged.push((name, file, key));
    }

    // A truncated response does not mark the object as corrupt.
    let (name, file, key) = &damaged[0];
    s3.faults(json!({ "cut": 65_536, "only": "GET", "key_contains": "/objects/" }));
    cluster.cairn("n1", ["load", *name, "--from", "global", "--timeout", "5s"]).expect(5);
    s3.heal();
    assert_loads(&cluster, "n1", name, &["--from", "global"], file);
    assert_eq!(until_uploaded(&cluster, &s3, name, file), *key, "the object must not be uploaded again");

    for (name, _, key) in &damaged {
        let object = s3.object(key);
        let cut = |left: u64| File::options().write(true).open(&object).unwrap().set_len(left).unwrap();
        match *name {
            "app/altered" => files::flip(&object, LARGE - 1),
            "app/cut" => cut(LARGE / 2),
            _ => cut(SMALL - 1),
        }
    }
    for (name, file, _) in &damaged {
        let error = cluster.cairn("n1", ["load", *name, "--from", "global"]).expect(6).error();
        assert_eq!(error["code"], "corrupt", "{name}: {error}");
        let sources = assert_loads(&cluster, "n1", name, &[], file);
        assert!(!sources.to_string().contains("global"), "{name}: {sources}");
    }
    for (name, file, key) in &damaged {
        let new_key = store::until_archived_as(&cluster, "n1", name, 1, |found| found != key);
        files::same(&s3.object(&new_key), file);
        assert_loads(&cluster, "n1", name, &["--from", "global"], file);
    }
    assert_nothing_lost(&cluster);
}

#[test]
fn small_versions_are_archived_although_saves_outrun_their_uploads() {
    let s3 = S3::start();
    let cluster = start_two_nodes(&s3, &[]);
    store::until_reached(&cluster, "n1", 2);
    s3.faults(json!({ "rate": SMALL, "only": "PUT" }));
    let file = file(&cluster, "app", SMALL, 1);
    until("a version is archived", || {
        save(&cluster, "app", &file, &["--archive", "every:2", "--keep", "1"]).expect(0);
        (store::status(&cluster, "n1")["archived"] != 0).then_some(())
    });
    assert_eq!(store::status(&cluster, "n1")["lost"], 0);
}
