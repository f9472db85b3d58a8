//! The former newest version stays if the next one does not simply continue it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cairn_tests::agent::{Agent, words};
use cairn_tests::lines::cairn;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, prepared};
use serde_json::Value;

pub(super) fn directory(cluster: &Cluster, name: &str, data: &str) -> PathBuf {
    let path = cluster.scratch().join(name);
    fs::create_dir(&path).unwrap();
    fs::write(path.join("data"), data).unwrap();
    path
}

pub(super) fn start(cluster: &Cluster, node: &str, state: &Path, more: &[&str], script: &str) -> Agent {
    Agent::start(cluster.command(node, words("app", state, &[&["--replicas", "1"], more].concat(), script)))
}

/// Returns the versions with a safety pin, each with its cause.
pub(super) fn safety_pins(history: &Value) -> Vec<(u64, String)> {
    let pin = |it: &Value| Some((it["version"].as_u64()?, it["safety_pin"]["cause"].as_str()?.to_owned()));
    history["versions"].as_array().unwrap().iter().filter_map(pin).collect()
}

pub(super) fn pins(cluster: &Cluster) -> Vec<(u64, String)> {
    safety_pins(&cairn(cluster, "n1", "history app").expect(0).json())
}

#[test]
fn edit_during_a_stop_raises_a_warning_whose_command_undoes_it_and_new_times_raise_none() {
    let cluster = Cluster::start(2, 0);
    let state = directory(&cluster, "state", "one");
    let run = || start(&cluster, "n1", &state, &[], r#"cat "$CAIRN_STATE/data""#).end().expect(0).text();
    assert_eq!(run(), "one");
    File::open(state.join("data")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!((run().as_str(), pins(&cluster)), ("one", vec![]));

    let before = cluster.show("n1", "app")["head"].as_u64().unwrap();
    fs::write(state.join("data"), "two").unwrap();
    let mut agent = start(&cluster, "n1", &state, &[], "trap 'exit 0' TERM; while :; do sleep 0.05; done");
    agent.until("started");
    assert_eq!(pins(&cluster), [(before, "changed".into())]);
    let undo = format!("rollback app --version {before}");
    let has_warning = || cairn(&cluster, "n1", "apps").expect(0).json().to_string().contains(&undo);
    until("the warning appears", || has_warning().then_some(()));
    until("health passes", || (cairn(&cluster, "n1", "cluster health").code == 0).then_some(()));

    cairn(&cluster, "n1", &undo).expect(0);
    agent.until("started");
    assert_eq!(fs::read_to_string(state.join("data")).unwrap(), "one");
    until("the warning ends", || (!has_warning()).then_some(()));
    assert_eq!(pins(&cluster), [(before + 1, "rolled_back".into())]);
    cairn(&cluster, "n1", "unpin app").expect(0);
    assert_eq!(pins(&cluster), []);
}

#[test]
fn state_that_loses_its_files_keeps_its_last_whole_version() {
    let cluster = Cluster::start(2, 0);
    let state = directory(&cluster, "state", "most of the bytes");
    (0..8).for_each(|n| fs::write(state.join(format!("small-{n}")), "").unwrap());
    start(&cluster, "n1", &state, &[], r#"rm "$CAIRN_STATE"/small-[0-3]"#).end().expect(0);
    assert_eq!(pins(&cluster), []);
    let before = cluster.show("n1", "app")["head"].as_u64().unwrap();
    start(&cluster, "n1", &state, &[], r#"rm "$CAIRN_STATE"/small-[4-6]"#).end().expect(0);
    assert_eq!(pins(&cluster), [(before, "shrunk".into())]);
}

#[test]
fn pin_gives_way_before_a_save_fails_for_lack_of_room() {
    let cluster = prepared::start(2, 0, &[("n1", "node.capacity", "1MiB")]);
    let state = cluster.scratch().join("state");
    start(&cluster, "n1", &state, &[], r#"echo > "$CAIRN_STATE""#).end().expect(0);
    let save = |size, seed| {
        let file = files::random(&cluster.scratch(), &format!("file-{seed}"), size, seed);
        Run::of(cluster.command("n1", ["save", "app", "--claim", "--keep", "1"]).arg(file)).expect(0);
    };
    save(600 << 10, 1);
    save(10 << 10, 2);
    assert_eq!(pins(&cluster), [(2, "shrunk".into())]);
    save(600 << 10, 3);
    assert_eq!(pins(&cluster), []);
}
