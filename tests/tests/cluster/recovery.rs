//! Recovery into a new cluster, either from a surviving node after the loss of the quorum or from a metadata backup.
//! The copies in old data directories are adopted.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, tied};
use serde_json::{Value, json};

/// The first epoch of the second generation. The next claim gets the epoch after it.
const SECOND_GENERATION: u64 = 1 << 32;

fn save(cluster: &Cluster, at: &str, name: &str, seed: u64, more: &[&str]) -> PathBuf {
    let file = files::random(&cluster.scratch(), &format!("{}-{seed}", name.replace('/', "-")), 300_000, seed);
    Run::of(cluster.command(at, ["save", name]).args(more).arg(&file)).expect(0);
    file
}

fn config(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.dir().join(node).join("cairnd.toml")
}

/// Runs `cairnd` with the configuration of `node`.
fn daemon(cluster: &Cluster, node: &str, args: &[&str]) -> Run {
    let mut command = Command::new(bins::cairnd());
    Run::of(command.args(args).arg("--config").arg(config(cluster, node)).stdin(Stdio::null()))
}

fn join(cluster: &Cluster, node: &str, seed: &str, more: &[&str]) -> Run {
    let seed = cluster.node(seed).endpoint;
    daemon(cluster, node, &[&["join", "--seed", &seed], more].concat())
}

/// Deletes everything in a node's data directory except its configuration.
fn wipe(cluster: &Cluster, node: &str) {
    let text = std::fs::read_to_string(config(cluster, node)).unwrap();
    std::fs::remove_dir_all(cluster.dir().join(node)).unwrap();
    std::fs::create_dir(cluster.dir().join(node)).unwrap();
    std::fs::write(config(cluster, node), text).unwrap();
}

fn recovery(cluster: &Cluster, at: &str) -> Value {
    cluster.cairn(at, ["cluster", "recovery"]).expect(0).json()
}

/// Waits until `node` has checked all its old copies for adoption, and returns its recovery status.
fn until_adopted(cluster: &Cluster, at: &str, node: &str) -> Value {
    until("all old copies have been checked", || {
        let report = recovery(cluster, at);
        let one = report["nodes"].as_array().unwrap().iter().find(|one| one["node"] == node)?.clone();
        (one["waiting"] == 0 && report["phase"] != "loading").then_some(one)
    })
}

fn assert_loads(cluster: &Cluster, at: &str, name: &str, more: &[&str], expected: &Path) {
    let out = cluster.scratch().join("loaded");
    Run::of(cluster.command(at, ["load", name, "--force", "--out"]).arg(&out).args(more)).expect(0);
    files::same(&out, expected);
}

fn reasons(cluster: &Cluster, at: &str) -> String {
    let health = cluster.cairn(at, ["cluster", "health"]);
    health.json()["reasons"].to_string()
}

#[test]
fn cluster_is_recovered_from_one_node_after_losing_its_quorum() {
    let mut cluster = Cluster::start(3, 1);
    // The second version is a patch of the first.
    let [state, newer] = ["state", "newer"].map(|name| files::random(&cluster.scratch(), name, 2 * files::BLOCK, 1));
    files::flip(&newer, 5);
    for file in [&state, &newer] {
        Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "3"]).arg(file)).expect(0);
    }
    assert_eq!(cluster.copies("n3"), Vec::<PathBuf>::new(), "no copy is a plain file");
    save(&cluster, "n1", "app/alone", 3, &["--replicas", "0"]);
    cluster.cairn("n2", ["claim", "app/state"]).expect(0);
    // These reads ensure that the survivors have the cluster's key, and have applied all earlier entries.
    for survivor in ["s1", "n3"] {
        assert_eq!(cluster.show(survivor, "app/state")["epoch"], 2);
    }

    // Recovery is refused while the node runs, even with `--yes`.
    let refused = daemon(&cluster, "n3", &["recover", "--yes"]).expect(4);
    assert!(refused.stderr.contains("another daemon is running"), "{}", refused.stderr);
    cluster.crash_all();
    for lost in ["n1", "n2"] {
        wipe(&cluster, lost);
    }
    daemon(&cluster, "n1", &["recover", "--dry-run"]).expect(1);

    let before: Vec<PathBuf> = walk(&cluster.dir().join("n3"));
    let mut asked = Command::new(bins::cairn());
    asked.args(["-o", "json", "cluster", "recover", "--dry-run", "--config"]).arg(config(&cluster, "n3"));
    let report = Run::of(asked.stdin(Stdio::null())).expect(0).json();
    let known = json!({ "segments": 2, "versions": 3, "versions_here": 2, "versions_elsewhere": 1, "copies_unknown": 0, "recovered": false });
    known.as_object().unwrap().iter().for_each(|(key, value)| assert_eq!(report[key], *value, "{key}: {report}"));
    assert_eq!(before, walk(&cluster.dir().join("n3")), "a dry run must change nothing");
    let error = daemon(&cluster, "n3", &["recover"]).expect(2);
    assert!(error.stderr.contains("--yes"), "{}", error.stderr);

    check_interrupted_recovery(&cluster);
    let report = daemon(&cluster, "n3", &["recover", "--yes", "-o", "json"]).expect(0).json();
    assert_eq!((&report["recovered"], &report["node"]), (&json!(true), &json!("n3")));
    let backup = report["backup"].as_str().unwrap().to_owned();
    // A repeated command is refused and names the next step.
    for again in [["recover", "--yes"].as_slice(), &["recover", "--dry-run"]] {
        let refused = daemon(&cluster, "n3", again).expect(4);
        assert!(refused.stderr.contains("already") && refused.stderr.contains(&backup), "{}", refused.stderr);
    }
    let refused = daemon(&cluster, "n3", &["init", "--adopt"]).expect(4);
    assert!(refused.stderr.contains("already"), "{}", refused.stderr);
    cluster.revive("n3");
    assert_eq!(cluster.cairn("n3", ["cluster", "status"]).expect(0).json()["cluster"], report["new_cluster"]);
    // The node has run, but the backup is not restored yet. Its empty state must not replace the old one.
    cluster.kill("n3");
    let refused = daemon(&cluster, "n3", &["recover", "--yes"]).expect(4);
    assert!(refused.stderr.contains(&backup), "{}", refused.stderr);
    cluster.revive("n3");
    // An old data directory cannot be adopted until the backup is restored.
    let refused = join(&cluster, "s1", "n3", &["--adopt"]).expect(4);
    assert!(refused.stderr.contains("was not restored from"), "{}", refused.stderr);

    cluster.cairn("n3", ["meta", "restore", &backup]).expect(2);
    let dry_run = cluster.cairn("n3", ["meta", "restore", &backup, "--dry-run"]).expect(0).json();
    assert_eq!((&dry_run["restored"], &dry_run["segments"]), (&json!(false), &json!(2)), "{dry_run}");
    cluster.cairn("n3", ["meta", "restore", &backup, "--yes"]).expect(0);
    cluster.cairn("n3", ["meta", "restore", &backup, "--yes"]).expect(0);
    let n3 = until_adopted(&cluster, "n3", "n3");
    assert_eq!((&n3["adopted"], &n3["left"]), (&json!(2), &json!(0)), "{n3}");

    // A running node of the old cluster is detected when it is used as a seed together with the new one.
    let mut old = Command::new(bins::cairnd());
    old.arg("start").arg("--config").arg(config(&cluster, "s1")).stdin(Stdio::null()).stderr(Stdio::null());
    let mut old = tied::spawn(old);
    until("the old node replies", || (cluster.cairn("s1", ["cluster", "health"]).code == 1).then_some(()));
    let refused = join(&cluster, "n1", "s1", &["--seed", &cluster.node("n3").endpoint]).expect(4);
    assert!(refused.stderr.contains("two clusters"), "{}", refused.stderr);
    old.kill().unwrap();
    old.wait().unwrap();

    // A data directory of the old cluster joins only with `--adopt`, and contributes its copies.
    let refused = join(&cluster, "s1", "n3", &[]).expect(4);
    assert!(refused.stderr.contains("--adopt"), "{}", refused.stderr);
    let joined = join(&cluster, "s1", "n3", &["--adopt"]).expect(0);
    let text = joined.text();
    let place =
        text.split_once("was moved to ").and_then(|(_, rest)| rest.split_once("; its copies stay")).unwrap().0;
    let kept = cluster.cairn("n3", ["meta", "inspect", &format!("{place}/metadata")]).expect(0).json();
    assert_eq!(kept["segments"], 2, "the node's old metadata must be kept: {kept}");
    join(&cluster, "s1", "n3", &["--adopt"]).expect(0);
    cluster.revive("s1");
    let s1 = until_adopted(&cluster, "n3", "s1");
    assert_eq!((&s1["adopted"], &s1["left"]), (&json!(2), &json!(0)), "{s1}");
    let report = recovery(&cluster, "n3");
    assert_eq!((&report["recovering"], &report["versions_missing"]), (&json!(true), &json!(1)), "{report}");
    assert_eq!(report["missing"][0]["name"], "app/alone");
    assert!(reasons(&cluster, "n3").contains("is recovering"), "{}", reasons(&cluster, "n3"));

    // No node can be drained or removed during recovery, because its copies may not be known yet.
    for command in [["node", "drain", "s1", "--yes"], ["node", "remove", "s1", "--yes"]] {
        let refused = cluster.cairn("n3", command).expect(4).error();
        assert!(refused["message"].as_str().unwrap().contains("is recovering"), "{refused}");
    }

    // No name has an owner, and new epochs are above all those of the old cluster.
    let shown = cluster.show("n3", "app/state");
    assert_eq!(
        (&shown["owner"], &shown["epoch"], &shown["head"]),
        (&Value::Null, &json!(SECOND_GENERATION), &json!(2))
    );
    let third = files::random(&cluster.scratch(), "third", 1000, 9);
    Run::of(cluster.command("n3", ["save", "app/state"]).arg(&third)).expect(4);
    let claimed = cluster.cairn("n3", ["claim", "app/state"]).expect(0).json();
    assert_eq!(claimed["epoch"], SECOND_GENERATION + 1);
    assert_loads(&cluster, "n3", "app/state", &["--version", "1"], &state);
    assert_loads(&cluster, "n3", "app/state", &[], &newer);
    let saved = Run::of(cluster.command("n3", ["save", "app/state", "--replicas", "1"]).arg(&third)).expect(0).json();
    assert_eq!((&saved["version"], &saved["epoch"]), (&json!(3), &json!(SECOND_GENERATION + 1)));
    Run::of(cluster.command("n3", ["save", "app/new", "--replicas", "1"]).arg(&third)).expect(0);
    assert_eq!(cluster.show("n3", "app/new")["epoch"], SECOND_GENERATION + 1);

    // After the recovery ends, an empty node joins and receives repaired copies.
    let ended = cluster.cairn("n3", ["cluster", "recovery", "--end", "--yes"]).expect(0).json();
    assert_eq!((&ended["recovering"], &ended["phase"]), (&json!(false), &json!("over")));
    join(&cluster, "n1", "n3", &[]).expect(0);
    cluster.revive("n1");
    until("the surviving versions are re-replicated", || {
        let listed = cluster.cairn("n3", ["cluster", "repairs"]).expect(0).json();
        // The version whose only copy was on a lost node cannot be repaired.
        (listed["versions_lacking"].as_u64() <= Some(2)).then_some(())
    });
    let found = cluster.cairn("n3", ["load", "app/alone"]);
    assert_eq!(found.code, 6, "the load must fail because no copy remains: {}", found.stderr);
    cluster.cairn("n3", ["rm", "app/alone", "--yes"]).expect(0);
}

#[test]
fn cluster_restored_from_a_backup_adopts_the_old_copies() {
    let mut cluster = Cluster::start(3, 0);
    let state = save(&cluster, "n1", "app/state", 1, &["--label", "app=pg"]);
    let other = save(&cluster, "n2", "app/other", 2, &[]);
    cluster.cairn("n1", ["pin", "app/state", "--version", "1"]).expect(0);

    // The backup is written to the given path, and overwrites a file only with `--force`.
    let kept = cluster.scratch().join("metadata");
    let kept_text = kept.to_str().unwrap();
    let report = cluster.cairn("n3", ["meta", "backup", kept_text]).expect(0).json();
    let keys = [
        "schema_version",
        "path",
        "cluster",
        "revision",
        "taken",
        "segments",
        "versions",
        "bytes",
        "nodes",
        "ancestors",
    ];
    assert_eq!(report.as_object().unwrap().keys().collect::<Vec<_>>().len(), keys.len(), "{report}");
    assert!(keys.iter().all(|key| report.get(key).is_some()), "{report}");
    assert_eq!((&report["segments"], &report["versions"], &report["bytes"]), (&json!(2), &json!(2), &json!(600_000)));
    cluster.cairn("n3", ["meta", "backup", kept_text]).expect(2);
    cluster.cairn("n3", ["meta", "backup", "--force", kept_text]).expect(0);
    let inspected = cluster.cairn("n3", ["meta", "inspect", kept_text]).expect(0).json();
    assert_eq!(inspected["cluster"], report["cluster"]);
    check_damaged_backups(&cluster, &kept);
    let refused = cluster.cairn("n1", ["meta", "restore", "--yes", kept_text]).expect(4).error();
    assert!(refused["message"].as_str().unwrap().contains("already has segments"), "{refused}");
    cluster.cairn("n1", ["cluster", "recovery", "--end", "--yes"]).expect(4);
    assert_eq!(recovery(&cluster, "n1")["phase"], Value::Null);

    // These changes are not in the backup.
    let late = save(&cluster, "n1", "app/state", 3, &[]);
    let late_digest = files::digest(&late);
    cluster.cairn("n2", ["rm", "app/other", "--yes"]).expect(0);
    let again = save(&cluster, "n2", "app/other", 4, &[]);
    until("the copies of the removed segment are deleted", || {
        ["n1", "n2", "n3"].iter().all(|node| cluster.copies(node).len() == 3).then_some(())
    });
    let harmed = cluster.copy_on("n2", &files::digest(&state)).unwrap();
    // This copy gets a corrupt block table. Its bytes stay intact, but it can no longer be identified.
    let nameless = cluster.copy_on("n2", &late_digest).unwrap();
    cluster.until_journals_are_empty();
    cluster.crash_all();
    files::flip(&harmed, 100);
    files::flip(&nameless.with_extension("toc"), 40);

    daemon(&cluster, "n1", &["init"]).expect(4);
    daemon(&cluster, "n1", &["init", "--adopt"]).expect(0);
    cluster.revive("n1");
    cluster.cairn("n1", ["meta", "restore", "--yes", kept_text]).expect(0);
    for node in ["n2", "n3"] {
        join(&cluster, node, "n1", &["--adopt"]).expect(0);
    }
    cluster.revive("n2");
    crash_at(&cluster, "n3", "adopt.verified");
    crash_at(&cluster, "n3", "adopt.published");
    cluster.revive("n3");

    // Each node has one copy that the backup refers to. It is intact on two of the nodes.
    for (node, adopted, left) in [("n1", 1, 2), ("n2", 0, 2), ("n3", 1, 2)] {
        let report = until_adopted(&cluster, "n1", node);
        assert_eq!((&report["adopted"], &report["left"]), (&json!(adopted), &json!(left)), "{node}: {report}");
        let why = report["leftovers"].to_string();
        assert_eq!(why.contains("damaged"), node == "n2", "{why}");
        assert!(why.contains("no such version"), "{why}");
    }
    let report = recovery(&cluster, "n1");
    assert_eq!(
        (&report["versions_missing"], &report["missing"][0]["name"]),
        (&json!(1), &json!("app/other")),
        "{report}"
    );
    let shown = cluster.show("n1", "app/state");
    assert_eq!(
        (&shown["labels"], &shown["versions"][0]["pinned"]),
        (&json!({ "app": "pg" }), &json!(true)),
        "{shown}"
    );
    assert_loads(&cluster, "n2", "app/state", &[], &state);
    assert_ne!(files::digest(&other), files::digest(&again));

    // Copies that are not in the backup are never deleted. They stay on disk and are listed.
    cluster.cairn("n1", ["cluster", "recovery", "--end", "--yes"]).expect(0);
    until("the version is fully replicated again", || {
        (cluster.show("n1", "app/state")["under_replicated"] == false).then_some(())
    });
    for node in ["n1", "n2", "n3"] {
        let aside = cluster.node(node).dir.join("quarantine").join(nameless.file_name().unwrap());
        let kept = if node == "n2" {
            files::digest(&aside) == late_digest
        } else {
            cluster.copy_on(node, &late_digest).is_some()
        };
        assert!(kept, "{node} deleted an unknown copy");
        assert!(cluster.copy_on(node, &files::digest(&again)).is_some(), "{node} deleted an unknown copy");
    }
    let listed = until_adopted(&cluster, "n1", "n1")["leftovers"].clone();
    let path = listed.as_array().unwrap().iter().find(|one| one["version"] == 2).unwrap()["path"].clone();
    files::same(Path::new(path.as_str().unwrap()), &late);
}

#[test]
fn recover_and_adopt_work_with_the_log_on_its_own_file_system() {
    let mut cluster = Cluster::start(1, 0);
    let state = save(&cluster, "n1", "app/state", 1, &["--replicas", "0"]);
    cluster.crash_all();
    let (log, aside) = (cluster.dir().join("n1/log"), cluster.dir().join("aside"));
    std::fs::rename(&log, &aside).unwrap();
    let Some(_mount) = Mount::small(&log, 128 << 20) else { return };
    std::fs::create_dir(log.join("lost+found")).unwrap();
    for file in walk(&aside) {
        std::fs::copy(&file, log.join(file.file_name().unwrap())).unwrap();
    }

    for command in [["recover", "--yes", "-o", "json"], ["init", "--adopt", "-o", "json"]] {
        let digests = |dir: &Path| walk(dir).iter().map(|file| files::digest(file)).collect::<Vec<_>>();
        let before = digests(&log);
        let report = daemon(&cluster, "n1", &command).expect(0).json();
        let backup = report["backup"].as_str().or(report["former"]["backup"].as_str()).unwrap();
        assert_eq!(digests(&Path::new(backup).with_file_name("log")), before, "the former log must be kept");
        assert!(walk(&log).is_empty() && log.join("lost+found").exists());

        cluster.revive("n1");
        cluster.cairn("n1", ["meta", "restore", backup, "--yes"]).expect(0);
        until("the copy is adopted", || (recovery(&cluster, "n1")["versions_missing"] == 0).then_some(()));
        assert_loads(&cluster, "n1", "app/state", &[], &state);
        cluster.kill("n1");
    }
}

/// Asserts that these backups are refused: truncated, corrupt, from a newer release, not a backup, empty, and
/// missing.
fn check_damaged_backups(cluster: &Cluster, good: &Path) {
    let bytes = std::fs::read(good).unwrap();
    let bad = cluster.scratch().join("bad");
    let mut newer = bytes.clone();
    newer[4] = 9;
    let mut flipped = bytes.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let cases: [(&[u8], i32, &str); 5] = [
        (&bytes[..bytes.len() - 3], 6, "damaged"),
        (&flipped, 6, "damaged"),
        (&newer, 2, "newer"),
        (b"not a backup at all, whatever its name says", 6, "not a backup"),
        (b"", 6, "not a backup"),
    ];
    for (bytes, code, why) in cases {
        std::fs::write(&bad, bytes).unwrap();
        for command in [["inspect"].as_slice(), &["restore", "--yes"]] {
            let error = Run::of(cluster.command("n1", ["meta"]).args(command).arg(&bad)).expect(code).error();
            assert!(error["message"].as_str().unwrap().contains(why), "{why}: {error}");
        }
    }
    Run::of(cluster.command("n1", ["meta", "inspect", "/nonexistent"]).stdin(Stdio::null())).expect(1);
}

/// Starts the node and asserts that it aborts at the crash point `point` while it adopts a copy.
fn crash_at(cluster: &Cluster, node: &str, point: &str) {
    let mut command = Command::new(bins::cairnd());
    command.arg("start").arg("--config").arg(config(cluster, node)).env("CAIRN_CRASH_POINT", format!("{point}:1"));
    let ended = command.stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.signal(), Some(6), "{point}: {stderr}");
    assert!(stderr.contains(point), "{stderr}");
}

/// Simulates power cuts during `cairnd recover`, on a copy of n3's data directory. Repeating the command either
/// completes the recovery or names the next step.
fn check_interrupted_recovery(cluster: &Cluster) {
    let (n3, other) = (cluster.dir().join("n3"), cluster.dir().join("half"));
    let copied = || {
        let copied = Command::new("cp").args(["-a", "--reflink=auto"]).arg(&n3).arg(&other).status().unwrap();
        assert!(copied.success());
    };
    copied();
    let report = daemon(cluster, "half", &["recover", "--yes", "-o", "json"]).expect(0).json();
    let backup = PathBuf::from(report["backup"].as_str().unwrap());
    let place = backup.parent().unwrap().to_owned();
    // The log and snapshot were moved aside, but not the identity, which is moved last.
    std::fs::rename(place.join("node.toml"), other.join("node.toml")).unwrap();
    let refused = daemon(cluster, "half", &["start"]).expect(1);
    assert!(refused.stderr.contains("the log was lost"), "{}", refused.stderr);
    let again = daemon(cluster, "half", &["recover", "--yes", "-o", "json"]).expect(0).json();
    assert_eq!((&again["revision"], &again["segments"]), (&report["revision"], &report["segments"]));
    assert_ne!(again["new_cluster"], report["new_cluster"]);
    // The identity was moved aside, but no new one was created.
    std::fs::remove_file(other.join("node.toml")).unwrap();
    let incomplete = daemon(cluster, "half", &["recover", "--yes"]).expect(4);
    assert!(
        incomplete.stderr.contains("cairnd init") && incomplete.stderr.contains(backup.to_str().unwrap()),
        "{}",
        incomplete.stderr
    );
    daemon(cluster, "half", &["init"]).expect(0);
    std::fs::remove_dir_all(&other).unwrap();
}

/// Returns the sorted paths of all files under `dir`.
fn walk(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(walk(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}
