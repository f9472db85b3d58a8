//! Safety pins in a bucket.

use std::fs;

use cairn_tests::bucket::Bucket;
use cairn_tests::files;
use serde_json::Value;

use super::{load, resume, save, stop, write};

pub(super) fn pins(bucket: &Bucket) -> Vec<(u64, String)> {
    let history = bucket.cairn("history app --from URL").expect(0).json();
    let pin = |it: &Value| Some((it["version"].as_u64()?, it["safety_pin"]["cause"].as_str()?.to_owned()));
    history["versions"].as_array().unwrap().iter().filter_map(pin).collect()
}

#[test]
fn pin_outlasts_retention_and_an_import_and_ends_after_seven_days() {
    let bucket = Bucket::in_directory();
    let run = |machine, found: &str, next: &str| {
        let agent = resume(&bucket, machine, "--retain-within 0s --retain-daily 0", found);
        write(&bucket, machine, next);
        stop(agent).expect(0);
    };
    run("a", "", "all the rows");
    run("a", "all the rows", "1");
    run("b", "1", "2");
    assert_eq!(pins(&bucket), [(1, "shrunk".into())]);
    assert_eq!(load(&bucket, "--version 1"), "all the rows");

    let objects = bucket.folder("store/names/app");
    let notes = || Vec::from_iter(files::names(&objects).into_iter().filter(|name| name.starts_with("safety")));
    fs::rename(objects.join(&notes()[0]), objects.join("safety-1-1000-0-12-shrunk")).unwrap();
    run("c", "2", "3");
    assert_eq!((pins(&bucket), notes()), (vec![], vec![]));
    assert_ne!(bucket.cairn("load app --from URL --out - --version 1").code, 0);
}

#[test]
fn rollback_pins_the_former_newest_version() {
    let bucket = Bucket::in_directory();
    save(&bucket, "good", "");
    save(&bucket, "mistake", "");
    bucket.cairn("rollback app --to URL --version 1").expect(0);
    assert_eq!(pins(&bucket), [(2, "rolled_back".into())]);
}

#[test]
fn given_file_replaces_the_state_with_and_without_a_running_agent() {
    let bucket = Bucket::in_directory();
    save(&bucket, "old", "");
    let agent = resume(&bucket, "a", "", "old");
    write(&bucket, "backup", "first");
    let mut give = bucket.command("rollback app --files backup/state");
    cairn_tests::Run::of(give.env("CAIRN_KEY", "a/.state.cairn-node/operator.key")).expect(0);
    agent.until_output("found first");
    stop(agent).expect(0);

    write(&bucket, "backup", "second");
    bucket.cairn("rollback app --to URL --files backup/state").expect(0);
    resume(&bucket, "a", "", "second");
    assert_eq!(pins(&bucket), [(1, "given_files".into()), (2, "given_files".into())]);
    assert_eq!(files::names(&bucket.folder("store/names")), ["app"]);
}
