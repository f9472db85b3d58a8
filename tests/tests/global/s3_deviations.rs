//! Global storage on S3 servers that ignore checksums, encrypt, keep versions, expire uploads or fail late, and
//! with options that conflict with the environment.

use cairn_tests::store::{self, S3, Tiered};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, files};
use serde_json::json;

use crate::global::s3::{LARGE, SMALL, file, refused, save, saved, start_two_nodes, until_uploaded};

/// Returns the number of lines in the nodes' logs that contain `words`.
pub(crate) fn logged(cluster: &Cluster, words: &str) -> usize {
    let logs = cluster.nodes().into_iter().map(|node| cluster.dir().join(node.name).join("cairnd.log"));
    logs.map(|log| std::fs::read_to_string(log).unwrap().lines().filter(|line| line.contains(words)).count()).sum()
}

fn start(settings: &[(&str, &str)]) -> (S3, Cluster) {
    let s3 = S3::start();
    let cluster = start_two_nodes(&s3, settings);
    store::until_reached(&cluster, "n1", 2);
    (s3, cluster)
}

/// Saves a new file with `--ack global`, and asserts that the object equals it.
#[track_caller]
fn assert_acknowledged(cluster: &Cluster, s3: &S3, name: &str, size: u64) {
    let file = file(cluster, name, size, 1);
    save(cluster, name, &file, &["--ack", "global"]).expect(0);
    until_uploaded(cluster, s3, name, &file);
}

#[test]
fn damage_that_the_server_accepts_is_repaired_or_fails_the_save() {
    let (s3, cluster) = start(&[]);
    let requests = [(SMALL, "/objects/"), (LARGE, "partNumber=2"), (1, "/tables/")];
    for (round, (size, request)) in (1..).zip(requests) {
        s3.faults(json!({ "flip": true, "first": 1, "only": "PUT", "key_contains": request }));
        assert_acknowledged(&cluster, &s3, &format!("app/{round}"), size);
        until("the damage is logged", || (logged(&cluster, "accepted damaged bytes") == round).then_some(()));
    }
    // Two nodes may write a manifest concurrently, so the damaged request need not be the one that is accepted.
    s3.faults(json!({ "flip": true, "first": 1, "only": "PUT", "key_contains": "/manifests/" }));
    assert_acknowledged(&cluster, &s3, "app/manifest", 1);
    let key = store::until_archived(&cluster, "n1", "app/manifest", 1).replace("/objects/", "/manifests/");
    assert!(std::fs::read(s3.object(&key)).unwrap().starts_with(b"{"));
    assert_eq!(logged(&cluster, "read back"), 0);
    s3.faults(json!({ "flip": true, "only": "PUT", "key_contains": "/objects/" }));
    refused(&cluster, "differs from the uploaded data");
}

#[test]
fn uploads_are_read_back_if_etags_are_not_digests() {
    let (s3, cluster) = start(&[]);
    s3.faults(json!({ "opaque_etag": true, "only": "PUT" }));
    assert_acknowledged(&cluster, &s3, "app/small", SMALL);
    until("the change is logged", || (logged(&cluster, "uploads are now read back") > 0).then_some(()));
    s3.faults(json!({ "opaque_etag": true, "flip": true, "only": "PUT", "key_contains": "/objects/" }));
    refused(&cluster, "differs from the uploaded data");
}

#[test]
fn requests_that_fail_late_are_retried() {
    let (s3, cluster) = start(&[("limits.idle", "8s")]);
    // Both full parts fail twice. Meanwhile the short last part waits for longer than `limits.idle`.
    s3.faults(json!({ "status": 503, "delay_ms": 10_500, "first": 4, "key_contains": "partNumber=" }));
    assert_acknowledged(&cluster, &s3, "app/state", 16 * files::BLOCK + 5);
}

#[test]
fn upload_whose_part_was_replaced_by_a_late_request_starts_over() {
    let (s3, cluster) = start(&[]);
    s3.faults(json!({ "late_part": true, "first": 1, "key_contains": "partNumber=" }));
    assert_acknowledged(&cluster, &s3, "app/state", LARGE);
    until("the reason is logged", || (logged(&cluster, "400 Bad Request: InvalidPart") > 0).then_some(()));
    assert_eq!(s3.parts(), 0, "the first upload must be aborted");
}

#[test]
fn upload_that_a_lifecycle_rule_discards_is_reported_and_starts_over() {
    let (s3, cluster) = start(&[]);
    s3.faults(json!({ "status": 404, "code": "NoSuchUpload", "key_contains": "partNumber=2" }));
    let file = file(&cluster, "asked", LARGE, 1);
    let error = save(&cluster, "app/asked", &file, &["--ack", "global"]).expect(7).error();
    assert!(error["message"].as_str().unwrap().contains("lifecycle rule"), "{error}");
    s3.heal();
    let file = saved(&cluster, "app/state", LARGE, 2);
    until_uploaded(&cluster, &s3, "app/state", &file);
}

#[test]
fn versioned_bucket_is_logged_once_by_each_node_that_writes() {
    let s3 = S3::start();
    let (url, env) = (s3.url(), s3.env());
    let cluster = Tiered { nodes: 1, having: &["n1"], env: &env, ..Tiered::at(&url) }.start();
    store::until_reached(&cluster, "n1", 1);
    assert_acknowledged(&cluster, &s3, "app/before", 1);
    assert_eq!(logged(&cluster, "is versioned"), 0);
    s3.faults(json!({ "versioned": true }));
    assert_acknowledged(&cluster, &s3, "app/after", 1);
    let lines = until("the warning is logged", || Some(logged(&cluster, "is versioned")).filter(|lines| *lines > 0));
    assert_eq!(lines, 1);
}

#[test]
fn upload_in_parts_starts_again_with_the_checksums_that_the_store_demands() {
    let (s3, cluster) = start(&[]);
    s3.faults(json!({ "needs_checksum": true }));
    assert_acknowledged(&cluster, &s3, "app/state", LARGE);
    assert_eq!(s3.parts(), 0);
}

#[test]
fn status_names_the_reason_of_each_failure() {
    let mut s3 = S3::start();
    s3.kill();
    let cluster = start_two_nodes(&s3, &[]);
    let until_reported = |words: &str| {
        store::until_status(&cluster, "n1", words, |status| {
            status["nodes"][0]["failure"].to_string().contains(words)
        });
    };
    until_reported("Connection refused");
    s3.faults(json!({ "status": 403 }));
    s3.restart();
    for (status, code) in [(403, "AccessDenied"), (403, "RequestTimeTooSkewed"), (400, "ExpiredToken")] {
        s3.faults(json!({ "status": status, "code": code }));
        until_reported(&format!(": {code}: injected fault (GET {}/cairn/tier/cairn.json)", s3.endpoint()));
    }
}

#[test]
fn endpoint_in_the_url_wins_over_the_environment() {
    let (named, other) = (S3::start(), S3::start());
    let (url, mut env) = (named.url(), named.env());
    // Secrets from files often end with a line break.
    env.iter_mut().for_each(|(_, value)| value.push('\n'));
    env.extend([("AWS_ENDPOINT_URL_S3".into(), other.endpoint()), ("AWS_ALLOW_HTTP".into(), "false".into())]);
    let cluster = Tiered { nodes: 1, env: &env, ..Tiered::at(&url) }.start();
    store::until_reached(&cluster, "n1", 2);
    assert_acknowledged(&cluster, &named, "app/state", SMALL);
    assert!(!other.object("cairn.json").exists());
}

#[test]
fn store_is_usable_without_conditional_writes_and_bulk_deletes() {
    let s3 = S3::start();
    s3.faults(json!({ "status": 501, "only": "POST", "key_contains": "?delete" }));
    let (url, env) = (s3.url() + "&conditional_put=disabled", s3.env());
    let settings = [("global.sweep_every", "1s")];
    let cluster = Tiered { nodes: 1, having: &["n1"], settings: &settings, env: &env, ..Tiered::at(&url) }.start();
    store::until_reached(&cluster, "n1", 1);
    assert_acknowledged(&cluster, &s3, "app/state", SMALL);
    cluster.cairn("n1", ["rm", "app/state", "--yes"]).expect(0);
    until("the object is deleted", || s3.objects().is_empty().then_some(()));
}
