//! Stores that need an adaptation, an option or a warning.

use std::fs::{self, File};

use cairn_tests::agent::Agent;
use cairn_tests::bucket::Bucket;
use cairn_tests::store::S3;
use cairn_tests::wait::until;
use cairn_tests::{Run, files};
use serde_json::{Value, json};

use super::{load, resume, save, start, stop, write};

fn bucket_with(faults: Value, options: &str) -> (S3, Bucket) {
    let server = S3::start();
    server.faults(faults);
    let bucket = Bucket::at(server.url() + options, server.env());
    (server, bucket)
}

/// Starts the node of Python's `local`, which runs while the file is open.
fn embed(bucket: &Bucket) -> (Agent, File) {
    let users = File::create(bucket.dir().join("users")).unwrap();
    users.lock_shared().unwrap();
    (Agent::start(bucket.command("embed --to URL --node-dir python --users users")), users)
}

#[track_caller]
fn assert_says(run: &Run, words: &str) {
    assert_eq!(run.stderr.matches(words).count(), 1, "{words}: {run:?}");
}

#[test]
fn store_that_demands_bare_etags_and_checksums_needs_no_option() {
    let (server, bucket) = bucket_with(json!({"bare_etags": true, "needs_checksum": true}), "");
    files::random(bucket.dir(), "large", 9 << 20, 1);
    bucket.cairn("save large large --to URL").expect(0);
    save(&bucket, "one", "");
    fs::write(server.object("names/app/head"), "damaged").unwrap();
    bucket.cairn("global verify URL app --repair").expect(0);
    save(&bucket, "two", "");
    assert_eq!(load(&bucket, ""), "two");
}

#[test]
fn store_without_conditions_is_refused_as_invalid_and_works_with_the_named_option() {
    // A standby would wait for ever if the refusal counted as an outage.
    for (status, cause) in [(501, "does not implement conditional"), (412, "refuses conditional")] {
        let (server, mut bucket) = bucket_with(json!({}), "");
        if status == 412 {
            save(&bucket, "", "");
        }
        server.faults(json!({"condition_status": status}));
        let (python, _users) = embed(&bucket);
        for refused in [start(&bucket, "a", "--standby").end(), python.end()] {
            let refused = refused.expect(2);
            assert!(refused.stdout.is_empty(), "{refused:?}");
            assert_says(&refused, cause);
            assert_says(&refused, "add conditional_put=disabled");
        }
        bucket.url += "&conditional_put=disabled";
        let agent = resume(&bucket, "a", "", "");
        write(&bucket, "a", "one");
        assert_says(&stop(agent).expect(0), "nothing keeps two machines apart");
        assert_eq!(load(&bucket, ""), "one");
    }
}

#[test]
fn disabled_conditions_make_the_owner_and_its_waiting_standby_unfenced() {
    let (_server, bucket) = bucket_with(json!({}), "&conditional_put=disabled");
    let owner = resume(&bucket, "a", "--standby", "");
    let standby = start(&bucket, "b", "--standby");
    until("the standby warns", || standby.all().into_iter().find(|line| line.to_string().contains("unfenced")));
    until("the application has the warning", || {
        let mut apps = bucket.command("apps");
        let apps = Run::from(apps.env("CAIRN_KEY", "a/.state.cairn-node/operator.key").output().unwrap()).json();
        apps["apps"][0]["warnings"].as_array()?.iter().find(|warning| warning["type"] == "unfenced").cloned()
    });
    stop(standby).expect(0);
    assert_says(&stop(owner).expect(0), "unfenced");
}

#[test]
fn versioned_bucket_is_reported_once_by_each_command_that_writes() {
    let (_server, bucket) = bucket_with(json!({"versioned": true}), "");
    let (python, users) = embed(&bucket);
    python.until_output("{\"endpoint\"");
    drop(users);
    let python = python.end();
    write(&bucket, "laptop", "one");
    let saved = bucket.cairn("save app laptop/state --to URL");
    for run in [python, saved, stop(resume(&bucket, "a", "", "one"))] {
        assert_says(&run.expect(0), "NoncurrentVersionExpiration");
    }
}
