//! Large uploads that the store interrupts, beside a program whose saves keep replacing the uploaded version.

use std::fs;

use cairn_tests::agent::Agent;
use cairn_tests::bucket::Bucket;
use cairn_tests::store::{S3, Tiered};
use cairn_tests::wait::until;
use serde_json::json;

use super::stop;

const BUSY: &str = "trap 'exit 0' TERM; while :; do date +%N > a/data/now; sleep 0.1; done";

fn start(bucket: &Bucket) -> Agent {
    let mut run = bucket.command("run app --state a/data/ --to URL --every 200ms --keep 1 --lease 6s -- sh -c");
    run.arg(BUSY);
    Agent::start(run)
}

/// Returns bytes that do not compress.
fn photos(mebibytes: usize) -> Vec<u8> {
    let mut bytes = vec![0; mebibytes << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

fn until_saved(agent: &mut Agent, count: usize) {
    for _ in 0..count {
        agent.until("saved");
    }
}

#[test]
fn first_upload_continues_after_an_outage_and_a_crash_without_its_finished_parts() {
    let server = S3::start();
    let bucket = Bucket::at(server.url(), server.env());
    let photos = photos(20);
    fs::write(bucket.folder("a/data").join("photos"), &photos).unwrap();
    let refuse_part =
        |number: u32| server.faults(json!({"status": 403, "key_contains": format!("partNumber={number}")}));
    let has_recorded = |parts: usize| {
        let record = fs::read_to_string(bucket.dir().join("a/.data.cairn-node/history-uploads")).ok()?;
        record.contains(&format!("\"verified\":{parts}")).then_some(())
    };

    refuse_part(2);
    let mut agent = start(&bucket);
    until("the first part is recorded", || has_recorded(1));
    until_saved(&mut agent, 3);
    refuse_part(3);
    until("the second part is recorded", || has_recorded(2));
    agent.kill();

    // An upload that starts over would never finish.
    refuse_part(1);
    let agent = start(&bucket);
    let is_announced = |line: &serde_json::Value| line["message"].as_str().unwrap().contains("has the first version");
    until("the agent announces the upload", || agent.all().into_iter().find(is_announced));
    stop(agent).expect(0);
    assert_eq!(bucket.versions("app")[0]["version"], 1);
    assert_eq!(server.parts(), 0);
    bucket.cairn("load app --from URL --out loaded").expect(0);
    assert!(fs::read(bucket.dir().join("loaded/photos")).unwrap() == photos);
    bucket.cairn("global verify URL").expect(0);
}

#[test]
fn parts_of_a_removed_name_are_deleted() {
    let server = S3::start();
    let bucket = Bucket::at(server.url(), server.env());
    let key = bucket.key_file();
    let settings = [("global.layout", "history"), ("global.key", key.to_str().unwrap())];
    let cluster =
        Tiered { nodes: 1, storage: 0, settings: &settings, env: &server.env(), ..Tiered::at(&server.url()) }.start();
    let file = bucket.dir().join("photos");
    fs::write(&file, photos(9)).unwrap();
    server.faults(json!({"status": 403, "key_contains": "partNumber=2"}));
    cluster.cairn("n1", ["save", "app", file.to_str().unwrap(), "--replicas", "0"]).expect(0);
    until("the store has a part", || (server.parts() > 0).then_some(()));
    cluster.cairn("n1", ["rm", "app", "--yes"]).expect(0);
    until("the store has no part", || (server.parts() == 0).then_some(()));
}

#[test]
fn upload_that_the_store_has_discarded_starts_over() {
    let server = S3::start();
    let bucket = Bucket::at(server.url(), server.env());
    let photos = photos(9);
    fs::write(bucket.dir().join("photos"), &photos).unwrap();
    server.faults(json!({"status": 404, "code": "NoSuchUpload", "key_contains": "partNumber=2", "first": 1}));
    bucket.cairn("save app photos --to URL").expect(0);
    bucket.cairn("load app --from URL --out loaded").expect(0);
    assert!(fs::read(bucket.dir().join("loaded")).unwrap() == photos);
}
