//! The faults of an S3 server.

use cairn_tests::bucket::Bucket;
use cairn_tests::store::S3;
use serde_json::json;

use super::{load, resume, save, start, stop, write};

fn bucket_with(text: &str) -> (S3, Bucket) {
    let server = S3::start();
    let bucket = Bucket::at(server.url(), server.env());
    save(&bucket, text, "");
    (server, bucket)
}

#[test]
fn throttled_requests_and_lost_replies_are_retried() {
    let (server, bucket) = bucket_with("0");
    let faults =
        [json!({"status": 429, "every": 3}), json!({"status": 503, "every": 3}), json!({"lost": true, "every": 3})];
    for (round, fault) in faults.into_iter().enumerate() {
        server.faults(fault);
        let machine = round.to_string();
        let agent = resume(&bucket, &machine, "--timeout 60s", &machine);
        write(&bucket, &machine, &(round + 1).to_string());
        stop(agent).expect(0);
    }
    assert_eq!(load(&bucket, ""), "3");
}

#[test]
fn refusing_or_unconditional_store_never_starts_the_program() {
    let (server, bucket) = bucket_with("one");
    let cases = [
        (json!({"status": 403}), 5, "credentials"),
        (json!({"status": 403, "key_contains": "head"}), 5, "credentials"),
        (json!({"status": 400, "code": "ExpiredToken"}), 5, "credentials"),
        (json!({"unconditional": true}), 2, "If-Match"),
    ];
    for (fault, code, words) in cases {
        server.faults(fault);
        let refused = start(&bucket, "a", "--timeout 3s").end().expect(code);
        assert!(refused.stdout.is_empty() && refused.stderr.contains(words), "{refused:?}");
    }
}

#[test]
fn credentials_that_expire_fail_the_stop_and_the_next_run_uploads_the_state() {
    let (server, bucket) = bucket_with("one");
    let agent = resume(&bucket, "a", "--timeout 5s", "one");
    server.faults(json!({"status": 400, "code": "ExpiredToken"}));
    write(&bucket, "a", "two");
    assert!(stop(agent).expect(5).stderr.contains("only on this machine"));
    server.heal();
    stop(resume(&bucket, "a", "", "two")).expect(0);
    assert_eq!(load(&bucket, ""), "two");
}

#[test]
fn versions_on_a_later_page_of_the_listing_are_found() {
    let (server, bucket) = bucket_with("one");
    for nth in 0..1100 {
        std::fs::write(server.object(&format!("names/app/0-{nth}")), "").unwrap();
    }
    save(&bucket, "two", "");
    assert_eq!(bucket.versions("app").len(), 2);
    assert_eq!(load(&bucket, "--version 1"), "one");
}
