//! Users' pins and labels in a bucket, and the removal of a name without a cluster.

use std::fs;
use std::process::Command;

use cairn_tests::bucket::Bucket;
use cairn_tests::released::V0_4_0;
use cairn_tests::store::{Tiered, below, until_reached, url_of};
use cairn_tests::wait::until;
use cairn_tests::{Run, files};
use serde_json::{Value, json};

use super::{load, resume, save, stop, upload, write};

const KEEP_NOTHING: &str = "--retain-within 0s --retain-daily 0";

fn pins(bucket: &Bucket) -> Vec<u64> {
    let is_of_user = |it: &&Value| it["pinned"] == true && it["pinned_by_agent"] == false;
    bucket.versions("app").iter().filter(is_of_user).map(|it| it["version"].as_u64().unwrap()).collect()
}

#[track_caller]
fn until_pinned(bucket: &Bucket, expected: &[u64]) {
    until(&format!("the history pins {expected:?}"), || (pins(bucket) == expected).then_some(()));
}

#[test]
fn pins_outlast_other_machines_retention_and_a_repair() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "--pin");
    save(&bucket, "two", "--label release=2");
    save(&bucket, "six", "");
    assert_eq!(bucket.versions("app")[1]["labels"], json!({ "release": "2" }));
    bucket.cairn("pin app --to URL --label release=9").expect(3);
    bucket.cairn("pin app --to URL --version 9").expect(3);
    assert_eq!(bucket.cairn("pin app --to URL --label release=2").expect(0).json()["version"], 2);
    assert_eq!(load(&bucket, "--label release=2"), "two");
    bucket.cairn("rollback app --to URL --label release=9").expect(3);
    save(&bucket, "ten", KEEP_NOTHING);

    fs::remove_file(bucket.dir().join("store/names/app/head")).unwrap();
    bucket.cairn("global verify URL app --repair").expect(0);
    assert_eq!(pins(&bucket), [1, 2]);
    bucket.cairn("unpin app --to URL --version 1").expect(0);
    save(&bucket, "new", "");
    assert_eq!(Vec::from_iter(bucket.versions("app").iter().map(|it| it["version"].clone())), [2, 5]);
    assert_eq!(load(&bucket, "--version 2"), "two");
}

#[test]
fn running_agent_keeps_the_pins_of_its_node_and_of_another_machine() {
    let bucket = Bucket::in_directory();
    save(&bucket, "old", "--pin");
    save(&bucket, "one", "");
    let mut agent = resume(&bucket, "a", KEEP_NOTHING, "one");
    bucket.cairn("pin app --to URL --at now").expect(0);
    upload(&bucket, "a", &mut agent, "two");
    let on_node = |line| Run::of(bucket.command(line).env("CAIRN_KEY", "a/.state.cairn-node/operator.key")).expect(0);
    on_node("pin app --version 3");
    until_pinned(&bucket, &[1, 2, 3]);
    on_node("unpin app --version 3");
    // This node has never had the first version.
    on_node("unpin app --version 1");
    until_pinned(&bucket, &[2]);

    bucket.cairn("rm app --to URL --yes").expect(4);
    write(&bucket, "a", "six");
    assert!(!stop(agent).expect(0).stderr.contains("warning"));
    assert_eq!((pins(&bucket), load(&bucket, "--version 2")), (vec![2], "one".into()));
}

#[test]
fn cluster_uploads_a_skipped_version_for_its_pin_and_holds_its_history() {
    let bucket = Bucket::in_directory();
    let key = bucket.key_file();
    let settings = [("global.layout", "history"), ("global.key", key.to_str().unwrap()), ("global.every", "100ms")];
    let url = url_of(&bucket.folder("store"));
    let cluster = Tiered { nodes: 1, storage: 0, settings: &settings, ..Tiered::at(&url) }.start();
    until_reached(&cluster, "n1", 1);
    let state = bucket.folder("a").join("state");
    for (text, archive) in [("one", "never"), ("two", "background")] {
        write(&bucket, "a", text);
        cluster.cairn("n1", ["save", "app", state.to_str().unwrap(), "--replicas=0", "--archive", archive]).expect(0);
    }
    bucket.until_uploaded("app", 2);
    assert_eq!(bucket.versions("app").len(), 1);
    cluster.cairn("n1", ["pin", "app", "--version", "1"]).expect(0);
    until_pinned(&bucket, &[1]);
    assert_eq!(load(&bucket, "--version 1"), "one");

    bucket.cairn("rm app --to URL --yes").expect(4);
    drop(cluster);
    bucket.cairn("rm app --to URL --yes --take-over").expect(0);
}

#[test]
fn removed_name_stays_readable_until_its_purge() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "--pin");
    let before = below(&bucket.folder("store"));
    bucket.cairn("rm typo --to URL --yes").expect(3);
    bucket.cairn("rm app --to URL").expect(2);
    bucket.cairn("rm app --to URL --yes --version 1").expect(2);
    bucket.cairn("rm app --to URL --purge --dry-run").expect(0);
    assert_eq!(below(&bucket.folder("store")), before);

    bucket.cairn("rm app --to URL --yes").expect(0);
    bucket.cairn("rm app --to URL --yes").expect(3);
    bucket.cairn("pin app --to URL --version 1").expect(3);
    bucket.cairn("run app --state state --to URL --must-exist -- true").expect(3);
    assert_eq!(load(&bucket, ""), "one");
    bucket.cairn("rm app --to URL --yes --purge").expect(0);
    let left = files::names(&bucket.folder("store/names/app"));
    assert!(
        left.iter().all(|name| name.contains("head") || name.contains("probe") || name.ends_with(".lock")),
        "{left:?}"
    );
}

#[test]
fn release_0_4_0_keeps_a_pin_that_is_set_while_it_runs() {
    let Some((_, old)) = V0_4_0.programs() else { return };
    let bucket = Bucket::in_directory();
    let by_old = |own: Command| {
        let mut command = Command::new(&old);
        command.args(own.get_args()).current_dir(bucket.dir());
        command.envs(own.get_envs().filter_map(|(key, value)| Some((key, value?))));
        command
    };
    save(&bucket, "one", "--pin");
    save(&bucket, "two", "");
    let mut agent = cairn_tests::agent::Agent::start(by_old(super::run_command(&bucket, "a", KEEP_NOTHING)));
    assert_eq!(agent.until_output("found "), "two");
    bucket.cairn("pin app --to URL --version 2").expect(0);
    upload(&bucket, "a", &mut agent, "six");
    write(&bucket, "a", "ten");
    stop(agent).expect(0);
    Run::of(&mut by_old(bucket.command("global verify URL"))).expect(0);
    assert_eq!((pins(&bucket), load(&bucket, "--version 2")), (vec![1, 2], "two".into()));
    assert_eq!(load(&bucket, ""), "ten");
}
