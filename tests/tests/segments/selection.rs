//! Choosing versions by label, and segments by several names, a prefix, their order or their age.

use std::fs;

use cairn_tests::lines::{assert_refused, cairn, load, save};
use cairn_tests::{Cluster, Run, Shared};
use serde_json::{Deserializer, Value, json};

static CLUSTER: Shared = Shared::new(3, 0);

/// Returns the value of `key` in each of the documents that a command has printed.
fn each(run: &Run, key: &str) -> Value {
    Deserializer::from_slice(&run.stdout).into_iter::<Value>().map(|document| document.unwrap()[key].take()).collect()
}

fn listed(cluster: &Cluster, line: &str) -> Value {
    let list = cairn(cluster, "n2", line).expect(0).json();
    list["segments"].as_array().unwrap().iter().map(|segment| segment["name"].clone()).collect()
}

#[test]
fn label_selects_the_newest_version_that_has_it() {
    let cluster = CLUSTER.get();
    for (label, text) in [("step=100", "first"), ("step=100", "second"), ("step=200", "third")] {
        save(&cluster, &format!("labelled --keep 5 --label {label}"), text);
    }
    assert_eq!(load(&cluster, "labelled --label step=100"), "second");
    let noted = cairn(&cluster, "n2", "pin labelled --label step=100 -o table").expect(0);
    assert!(
        noted.stderr.contains("2 versions of labelled have the label step=100; using the newest, 2"),
        "{noted:?}"
    );
    assert_refused(cairn(&cluster, "n2", "load labelled --label step=300"), 3, "no version with the label step=300");
    cairn(&cluster, "n2", "load labelled --label step=100 --version 1").expect(2);
    let shown = cluster.show("n2", "labelled");
    let second = shown["versions"].as_array().unwrap().iter().find(|one| one["version"] == 2).unwrap();
    assert_eq!((&second["labels"], &second["pinned"]), (&json!({"step": "100"}), &json!(true)));
}

#[test]
fn label_is_found_behind_more_labels_than_one_reply_holds() {
    let cluster = CLUSTER.get();
    // 15 KiB for each version.
    let bulk = Vec::from_iter((0..31).map(|key| format!("--label {key:0>255}={key:0>255}"))).join(" ");
    for step in 1..=70 {
        save(&cluster, &format!("wordy --keep 70 --label step={step} {bulk}"), &step.to_string());
    }
    assert_eq!(load(&cluster, "wordy --label step=1"), "1");
    let shown = cluster.show("n2", "wordy");
    assert_eq!(
        shown["versions"].as_array().unwrap().iter().filter(|it| it["labels"]["step"].is_string()).count(),
        70
    );
}

#[test]
fn set_of_names_is_loaded_and_rolled_back_at_one_label() {
    let cluster = CLUSTER.get();
    for (rank, step) in [(0, 1), (1, 1), (0, 2)] {
        save(&cluster, &format!("job/rank-{rank} --label step={step}"), &format!("{rank} at {step}"));
    }
    let out = cluster.scratch().join("set");
    let load_at =
        |step| cairn(&cluster, "n2", &format!("load --prefix job/ --label step={step} --out {}", out.display()));
    // One rank has not finished the second step.
    assert_refused(load_at(2), 3, "job/rank-1 has no version");
    assert!(!out.exists());
    assert_eq!(each(&load_at(1).expect(0), "version"), json!([1, 1]));
    assert_eq!(
        ["0", "1"].map(|rank| fs::read_to_string(out.join(format!("job/rank-{rank}"))).unwrap()),
        ["0 at 1", "1 at 1"]
    );
    cairn(&cluster, "n2", "load --prefix job/ --out -").expect(2);

    assert_eq!(
        each(&cairn(&cluster, "n2", "rollback --prefix job/ --label step=1").expect(0), "version"),
        json!([3, 2])
    );
    assert_eq!(load(&cluster, "job/rank-0"), "0 at 1");
}

#[test]
fn each_of_several_names_gets_its_own_result() {
    let cluster = CLUSTER.get();
    for name in ["many/a", "many/b", "many-more"] {
        save(&cluster, name, name);
    }
    let shown = cairn(&cluster, "n2", "show many/a many/missing many/b").expect(3);
    assert_eq!((each(&shown, "name"), &shown.error()["code"]), (json!(["many/a", "many/b"]), &json!("not_found")));
    assert_eq!(
        each(&cairn(&cluster, "n2", "pin --prefix many/ --version 1").expect(0), "pinned"),
        json!([true, true])
    );
    cairn(&cluster, "n2", "rm --prefix many/").expect(2);
    cluster.cairn("n2", ["rm", "--yes", "--prefix", ""]).expect(2);
    assert_refused(cairn(&cluster, "n2", "rm --prefix nothing/ --yes"), 3, "no name starts with nothing/");
    assert_eq!(
        each(&cairn(&cluster, "n2", "rm --prefix many/ --dry-run").expect(0), "removed"),
        json!([false, false])
    );
    assert_eq!(each(&cairn(&cluster, "n2", "rm --prefix many/ --yes").expect(0), "removed"), json!([true, true]));
    assert_eq!(listed(&cluster, "ls many"), json!(["many-more"]));
}

#[test]
fn lists_are_ordered_and_filtered() {
    let cluster = CLUSTER.get();
    for (name, text) in [("list/b", "largest"), ("list/a", "s"), ("list/c", "mid")] {
        save(&cluster, name, text);
    }
    assert_eq!(listed(&cluster, "ls --prefix list/ --order size"), json!(["list/b", "list/c", "list/a"]));
    assert_eq!(listed(&cluster, "ls list/ --order age --limit 2"), json!(["list/c", "list/a"]));
    assert_eq!(listed(&cluster, "ls list/ --lacking"), json!([]));
    assert_eq!(listed(&cluster, "ls list/ --since 1day"), json!(["list/a", "list/b", "list/c"]));
    assert_eq!(listed(&cluster, "ls list/ --since 2999-01-01"), json!([]));
    cairn(&cluster, "n2", "ls --since yesterday").expect(2);

    save(&cluster, "list/a", "again");
    let history =
        |flags: &str| cairn(&cluster, "n2", &format!("history list/a{flags}")).expect(0).json()["versions"].take();
    let newest = history("").as_array().unwrap().iter().find(|one| one["version"] == 2).unwrap().clone();
    assert_eq!(history(&format!(" --since {}", newest["created"].as_str().unwrap())), json!([newest]));
}

#[test]
fn link_in_one_name_does_not_lead_the_next_out_of_the_directory() {
    let cluster = CLUSTER.get();
    let [tree, outside, out] = ["tree", "outside", "linked"].map(|name| cluster.scratch().join(name));
    [&tree, &outside].map(fs::create_dir).into_iter().for_each(Result::unwrap);
    std::os::unix::fs::symlink(&outside, tree.join("link")).unwrap();
    Run::of(cluster.command("n1", ["save", "nested/a"]).arg(&tree)).expect(0);
    save(&cluster, "nested/a/link/file", "text");
    let load = |prefix: &str| cairn(&cluster, "n2", &format!("load --prefix {prefix} --out {}", out.display()));
    assert_refused(load("nested/"), 2, "into nested/a");
    // The first load has left the link.
    assert_refused(load("nested/a/"), 2, "symbolic link");
    assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
}
