//! Real Ceph, MinIO and Garage. Each test starts its server once.

use std::fs;
use std::path::Path;

use cairn_tests::bucket::Bucket;
use cairn_tests::released::V0_4_0;
use cairn_tests::store::Provider;
use cairn_tests::{Run, bins};

use super::{SQLITE, lose};

/// Size of a file whose upload has two parts.
const LARGE_BYTES: u64 = 12 << 20;

/// Runs a program on a new machine. It adds the machine's name to the state, and on the first machine a large file.
fn visit(cairn: &Path, bucket: &Bucket, machine: &str) -> Run {
    bucket.folder(machine);
    let program = format!(
        "cd {machine}/state; [ -e large ] || head -c {LARGE_BYTES} /dev/urandom | tee ../../large > large
         cmp large ../../large && printf {machine} >> visits && cat visits"
    );
    let line = format!("run app --state {machine}/state/ --to URL --lease 6s --timeout 20s -- sh -c");
    bucket.command_by(cairn, &line).arg(program).output().unwrap().into()
}

#[track_caller]
fn assert_continues(cairn: &Path, bucket: &Bucket, expected: &str) -> Run {
    let run = visit(cairn, bucket, &expected[expected.len() - 1..]).expect(0);
    assert_eq!(run.text(), expected);
    run
}

/// Lets machines follow each other, also after a repair of the head. Returns the first machine's messages.
fn relay(server: &Provider, options: &str, third: &Path) -> String {
    let bucket = Bucket::at(server.url("relay") + options, server.env());
    let first = assert_continues(&bins::cairn(), &bucket, "a");
    assert_continues(&bins::cairn(), &bucket, "ab");
    assert_continues(third, &bucket, "abc");
    server.damage("relay/names/app/head");
    bucket.cairn("global verify URL").expect(6);
    bucket.cairn("global verify URL app --repair").expect(0);
    assert_continues(&bins::cairn(), &bucket, "abcd");
    assert_eq!(fs::metadata(bucket.folder("d").join("state/large")).unwrap().len(), LARGE_BYTES);
    lose(&Bucket::at(server.url("lost") + options, server.env()), &SQLITE, &[]);
    first.stderr
}

/// Returns `cairn` of 0.4.0, or of this build after reporting a skip.
fn older_cairn() -> std::path::PathBuf {
    V0_4_0.programs().map_or_else(bins::cairn, |(_, cairn)| cairn)
}

#[test]
fn ceph_needs_no_option_and_a_history_that_0_4_0_began_there_continues() {
    let Some(server) = Provider::ceph() else { return };
    let messages = relay(&server, "", &bins::cairn());
    assert!(!messages.contains("warning"), "{messages}");

    let Some((_, old)) = V0_4_0.programs() else { return };
    let bucket = Bucket::at(server.url("old"), server.env());
    // That release uploads its version, but cannot replace the head.
    assert_eq!(visit(&old, &bucket, "a").text(), "a");
    assert_continues(&bins::cairn(), &bucket, "ab");
    bucket.cairn("global verify URL").expect(0);
}

#[test]
fn minio_with_object_lock_is_reported_as_versioned_and_0_4_0_takes_over() {
    let Some(server) = Provider::minio() else { return };
    let messages = relay(&server, "", &older_cairn());
    assert!(messages.contains("NoncurrentVersionExpiration") && !messages.contains("conditional"), "{messages}");
}

#[test]
fn garage_is_refused_and_works_with_the_named_option_also_for_0_4_0() {
    let Some(server) = Provider::garage() else { return };
    let refused = visit(&bins::cairn(), &Bucket::at(server.url("relay"), server.env()), "a").expect(2);
    assert!(refused.stdout.is_empty() && refused.stderr.contains("add conditional_put=disabled"), "{refused:?}");
    let messages = relay(&server, "&conditional_put=disabled", &older_cairn());
    // Garage replies to each write with a version id, although it keeps no versions.
    assert!(messages.contains("nothing keeps two machines apart") && !messages.contains("versioned"), "{messages}");
}
