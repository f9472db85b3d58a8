//! Global storage in a directory: upload policies, loads that fall back to it, corrupt and missing objects, and the
//! deletion of unreferenced objects.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, bins, files, store};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::by(|| store::with_folder(3, 1, &[], &[]));

/// Slightly more than two blocks.
const SIZE: u64 = 2 * files::BLOCK + 300;

/// Runs `save NAME` on n1.
fn save(cluster: &Cluster, name: &str, file: &Path, more: &[&str]) -> Run {
    Run::of(cluster.command("n1", ["save", name]).args(more).arg(file))
}

/// Saves a new random file through n1 and returns its path.
#[track_caller]
fn saved(cluster: &Cluster, name: &str, seed: u64, more: &[&str]) -> PathBuf {
    let file = files::random(&cluster.scratch(), &format!("{}-{seed}", name.replace('/', "-")), SIZE, seed);
    save(cluster, name, &file, more).expect(0);
    file
}

/// Loads on node `at`, asserts that the bytes equal `expected`, and returns the JSON output.
#[track_caller]
fn assert_loads(cluster: &Cluster, at: &str, name: &str, more: &[&str], expected: &Path) -> Value {
    let out = cluster.scratch().join(format!("{}-at-{at}", name.replace('/', "-")));
    let loaded = Run::of(cluster.command(at, ["load", name, "--force", "--out"]).arg(&out).args(more)).expect(0);
    files::same(&out, expected);
    loaded.json()
}

fn message(error: &Value) -> &str {
    error["message"].as_str().unwrap()
}

/// Returns the nodes with a durable copy of the newest version.
fn holders(cluster: &Cluster, name: &str) -> Vec<String> {
    let holders = cluster.holders("n1", name).into_iter();
    holders.filter(|(_, state)| state == "durable").map(|(node, _)| node).collect()
}

#[test]
fn save_with_ack_global_uploads_the_plain_bytes() {
    let cluster = CLUSTER.get();
    store::until_reached(&cluster, "n1", 4);
    let tier = store::folder(&cluster);
    for (name, size) in [("waits/large", SIZE), ("waits/nothing", 0)] {
        let file = files::random(&cluster.scratch(), &name.replace('/', "-"), size, 1);
        let saved = save(&cluster, name, &file, &["--ack", "global", "--label", "app=pg"]).expect(0).json();
        assert_eq!((&saved["archived"], &saved["ack"]), (&json!(true), &json!("global")), "{saved}");
        let object = store::object(&cluster, "n2", name, 1);
        assert_eq!((&object["state"], &object["published"]), (&json!("durable"), &json!(true)), "{object}");
        let key = object["key"].as_str().unwrap();
        for part in [saved["segment"].as_str().unwrap(), saved["digest"].as_str().unwrap()] {
            assert!(key.contains(part), "no {part} in {key}");
        }

        // The object is readable without Cairn, and the manifest describes it.
        files::same(&tier.join(key), &file);
        let table = fs::metadata(tier.join(key.replace("/objects/", "/tables/"))).unwrap();
        assert_eq!(table.len(), size.div_ceil(files::BLOCK).max(1) * 32);
        let manifest = fs::read_to_string(tier.join(key.replace("/objects/", "/manifests/"))).unwrap();
        let (body, check) = manifest.split_once('\n').unwrap();
        let check: Value = serde_json::from_str(check).unwrap();
        assert_eq!(check["blake3"], blake3::hash(body.as_bytes()).to_hex().to_string());
        let body: Value = serde_json::from_str(body).unwrap();
        let expected = json!({
            "name": name, "version": 1, "epoch": 1, "size": size, "digest": saved["digest"], "labels": { "app": "pg" },
        });
        for (field, expected) in expected.as_object().unwrap() {
            assert_eq!(body[field], *expected, "{body}");
        }

        let loaded = assert_loads(&cluster, "n2", name, &["--from", "global"], &file);
        assert_eq!(loaded["sources"], json!([{ "node": "global", "bytes": size }]));
    }
    let mark: Value = serde_json::from_slice(&fs::read(tier.join("cairn.json")).unwrap()).unwrap();
    assert_eq!(mark["tier"], store::status(&cluster, "n3")["tier"]);
}

#[test]
fn archive_policy_selects_the_versions_to_upload() {
    let cluster = CLUSTER.get();
    let nothing = |name: &str, versions: &[u64]| {
        for version in versions {
            let object = store::object(&cluster, "n1", name, *version);
            assert_eq!(object, Value::Null, "version {version} of {name}");
        }
    };
    let policy = |name: &str| cluster.show("n1", name)["archive"].clone();

    saved(&cluster, "policy/never", 1, &["--archive", "never"]);
    saved(&cluster, "policy/default", 1, &[]);
    store::until_archived(&cluster, "n1", "policy/default", 1);
    assert_eq!((policy("policy/never"), policy("policy/default")), (json!("never"), json!("background")));

    for seed in 1..=3 {
        saved(&cluster, "policy/always", seed, &["--archive", "always", "--keep", "5"]);
    }
    for version in 1..=3 {
        store::until_archived(&cluster, "n1", "policy/always", version);
    }

    for seed in 1..=4 {
        saved(&cluster, "policy/every", seed, &["--archive", "every:2", "--keep", "6"]);
    }
    store::until_archived(&cluster, "n1", "policy/every", 2);
    store::until_archived(&cluster, "n1", "policy/every", 4);
    nothing("policy/every", &[1, 3]);
    // A policy stays in effect until another save changes it.
    for seed in 5..=6 {
        saved(&cluster, "policy/every", seed, &["--keep", "6"]);
    }
    store::until_archived(&cluster, "n1", "policy/every", 6);
    nothing("policy/every", &[1, 3, 5]);
    assert_eq!(policy("policy/every"), "every:2");
    saved(&cluster, "policy/every", 7, &["--keep", "6", "--archive", "background"]);
    store::until_archived(&cluster, "n1", "policy/every", 7);
    nothing("policy/every", &[3, 5]);

    // A background upload would have finished by now. `--ack global` uploads regardless of the policy.
    nothing("policy/never", &[1]);
    saved(&cluster, "policy/never", 2, &["--ack", "global"]);
    let object = store::object(&cluster, "n1", "policy/never", 2);
    assert_eq!(object["published"], true, "{object}");
    nothing("policy/never", &[1]);
    assert_eq!(policy("policy/never"), "never");

    let file = files::random(&cluster.scratch(), "policy-wrong", 1000, 9);
    for wrong in ["every:0", "every", "sometimes", ""] {
        save(&cluster, "policy/wrong", &file, &["--archive", wrong]).expect(2);
    }
    cluster.cairn("n1", ["show", "policy/wrong"]).expect(3);
}

#[test]
fn uploaded_and_downloaded_bytes_are_counted() {
    let cluster = CLUSTER.get();
    store::until_reached(&cluster, "n1", 4);
    let (archived, recalled) =
        ("cairn_transfer_bytes_total{direction=\"archived\"}", "cairn_transfer_bytes_total{direction=\"recalled\"}");
    let before = (store::metric(&cluster, "n1", archived), store::metric(&cluster, "n3", recalled));
    let file = saved(&cluster, "counted", 1, &["--ack", "global"]);
    assert_loads(&cluster, "n3", "counted", &["--from", "global"], &file);
    let size = SIZE as f64;
    assert!(store::metric(&cluster, "n1", archived) >= before.0 + size);
    assert!(store::metric(&cluster, "n3", recalled) >= before.1 + size);
    for node in ["n1", "n2", "n3", "s1"] {
        assert_eq!(store::metric(&cluster, node, "cairn_global_reached"), 1.0, "{node}");
        assert!(store::metric(&cluster, node, "cairn_global_failures_total") >= 0.0, "{node}");
    }
}

#[test]
fn configured_archive_policy_applies_to_segments_without_their_own() {
    let cluster = store::with_folder(1, 0, &[], &[("global.archive", "every:2")]);
    for seed in 1..=2 {
        saved(&cluster, "app/unasked", seed, &["--replicas", "0", "--keep", "5"]);
    }
    saved(&cluster, "app/asked", 1, &["--replicas", "0", "--archive", "always"]);
    store::until_archived(&cluster, "n1", "app/unasked", 2);
    store::until_archived(&cluster, "n1", "app/asked", 1);
    assert_eq!(store::object(&cluster, "n1", "app/unasked", 1), Value::Null);
    assert_eq!(cluster.show("n1", "app/unasked")["archive"], "every:2");
    let status = store::status(&cluster, "n1");
    assert_eq!((&status["archive"], &status["archived"]), (&json!("every:2"), &json!(2)), "{status}");
    assert_eq!(
        (&status["archived_bytes"], &status["waiting"], &status["lost"]),
        (&json!(2 * SIZE), &json!(0), &json!(0))
    );
}

#[test]
fn version_without_an_intact_copy_loads_from_global_storage_and_is_repaired() {
    let cluster = store::with_folder(3, 1, &[], &[]);
    store::until_reached(&cluster, "n1", 4);
    let file = saved(&cluster, "app/lost", 1, &["--replicas", "1"]);
    store::until_archived(&cluster, "n1", "app/lost", 1);
    let (digest, held) = (files::digest(&file), holders(&cluster, "app/lost"));
    assert_eq!(held.len(), 2, "{held:?}");
    let here = ["n2", "n3"].into_iter().find(|node| !held.iter().any(|holder| holder == node)).unwrap();
    // Corrupt the last block of one copy and delete the other copy.
    files::flip(&cluster.copy_on(&held[0], &digest).unwrap(), SIZE - 1);
    let gone = cluster.copy_on(&held[1], &digest).unwrap();
    fs::remove_file(gone.with_extension("toc")).unwrap();
    fs::remove_file(gone).unwrap();

    let loaded = assert_loads(&cluster, here, "app/lost", &[], &file);
    let whole = 2 * files::BLOCK;
    let sources = json!([{ "node": held[0], "bytes": whole }, { "node": "global", "bytes": SIZE - whole }]);
    assert_eq!(loaded["sources"], sources, "the load must resume at the block where the holder failed");
    until("the new copy is durable", || holders(&cluster, "app/lost").contains(&here.to_owned()).then_some(()));
    until("the version is fully replicated again", || {
        (cluster.show("n1", "app/lost")["under_replicated"] == false).then_some(())
    });
    let again = assert_loads(&cluster, here, "app/lost", &[], &file);
    assert_eq!(again["sources"], json!([{ "node": here, "bytes": SIZE }]));
}

#[test]
fn corrupt_object_is_never_served_and_is_uploaded_again() {
    let cluster = store::with_folder(3, 1, &[], &[]);
    store::until_reached(&cluster, "n1", 4);
    let tier = store::folder(&cluster);
    let mut damaged = Vec::new();
    for (seed, how) in (1..).zip(["altered", "cut", "gone", "table"]) {
        let file = saved(&cluster, how, seed, &["--replicas", "1"]);
        let key = store::until_archived(&cluster, "n1", how, 1);
        let object = tier.join(&key);
        match how {
            "altered" => files::flip(&object, files::BLOCK + 1),
            "cut" => fs::File::options().write(true).open(&object).unwrap().set_len(SIZE - 1).unwrap(),
            "gone" => fs::remove_file(&object).unwrap(),
            _ => files::flip(&tier.join(key.replace("/objects/", "/tables/")), 0),
        }
        damaged.push((how, file, key));
    }
    for (how, file, _) in &damaged {
        let error = cluster.cairn("n2", ["load", *how, "--from", "global"]).expect(6).error();
        assert_eq!(error["code"], "corrupt", "{how}: {error}");
        assert!(message(&error).contains("global storage"), "{how}: {error}");
        // A normal load uses an intact copy on a node.
        let loaded = assert_loads(&cluster, "n2", how, &[], file);
        assert!(!loaded["sources"].to_string().contains("global"), "{how}: {loaded}");
    }
    for (how, file, key) in &damaged {
        let new_key = store::until_archived_as(&cluster, "n1", how, 1, |found| found != key);
        files::same(&tier.join(new_key), file);
        let loaded = assert_loads(&cluster, "n3", how, &["--from", "global"], file);
        assert_eq!(loaded["sources"], json!([{ "node": "global", "bytes": SIZE }]), "{how}");
    }
    store::until_healthy(&cluster, "n1");
    assert_eq!(store::status(&cluster, "n1")["lost"], 0);
}

#[test]
fn nodes_without_global_storage_use_a_node_that_has_it() {
    let cluster = store::with_folder(3, 1, &["s1"], &[]);
    let status = store::until_reached(&cluster, "n1", 1);
    assert_eq!((&status["nodes"][0]["node"], status["nodes"].as_array().unwrap().len()), (&json!("s1"), 1));
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    let saved_here = save(&cluster, "app/state", &file, &["--ack", "global", "--replicas", "1"]).expect(0).json();
    assert_eq!(saved_here["archived"], true, "{saved_here}");
    let key = store::object(&cluster, "n1", "app/state", 1)["key"].as_str().unwrap().to_owned();
    files::same(&store::folder(&cluster).join(key), &file);
    // s1 also uploads its own copies in the background.
    saved(&cluster, "app/later", 2, &["--replicas", "3"]);
    store::until_archived(&cluster, "n1", "app/later", 1);

    let error = cluster.cairn("n2", ["load", "app/state", "--from", "global", "--timeout", "3s"]).expect(5).error();
    assert!(message(&error).contains("this node has no global storage"), "{error}");
    let digest = files::digest(&file);
    let mut held = holders(&cluster, "app/state");
    held.sort();
    assert_eq!(held, ["n1", "s1"]);
    for node in &held {
        files::flip(&cluster.copy_on(node, &digest).unwrap(), 0);
    }
    let loaded = assert_loads(&cluster, "n2", "app/state", &[], &file);
    let sources = loaded["sources"].as_array().unwrap();
    assert!(sources.iter().all(|source| source["node"] == "s1" || source["node"] == "n1"), "{loaded}");
    assert_eq!(sources.iter().map(|source| source["bytes"].as_u64().unwrap()).sum::<u64>(), SIZE, "{loaded}");
    until("s1 holds a durable copy again", || {
        holders(&cluster, "app/state").contains(&"s1".to_owned()).then_some(())
    });
}

#[test]
fn sweep_deletes_unreferenced_objects_and_keeps_pinned_ones() {
    let cluster = store::with_folder(1, 0, &[], &[("global.sweep_every", "1s")]);
    store::until_reached(&cluster, "n1", 1);
    let tier = store::folder(&cluster);
    let mut keys = Vec::new();
    for version in 1..=4 {
        saved(&cluster, "app/state", version, &["--replicas", "0", "--archive", "always", "--keep", "2"]);
        keys.push(store::until_archived(&cluster, "n1", "app/state", version));
        if version == 1 {
            cluster.cairn("n1", ["pin", "app/state", "--version", "1"]).expect(0);
        }
    }
    // Two files that must stay: an object of an unknown segment, whose first save may be in progress, and a foreign
    // file.
    let segment = cluster.show("n1", "app/state")["segment"].as_str().unwrap().to_owned();
    let orphan = tier.join(keys[0].replace(&segment, &uuid::Uuid::now_v7().to_string()));
    let foreign = orphan.with_file_name("README");
    fs::create_dir_all(orphan.parent().unwrap()).unwrap();
    for file in [&orphan, &foreign] {
        fs::write(file, "x").unwrap();
    }

    let parts = |key: &String| {
        let there = |part: &str| tier.join(key.replace("/objects/", part)).exists();
        ["/objects/", "/tables/", "/manifests/"].into_iter().filter(|part| there(part)).count()
    };
    until("the version dropped by retention is deleted", || (parts(&keys[1]) == 0).then_some(()));
    assert_eq!(keys.iter().map(parts).collect::<Vec<_>>(), [3, 0, 3, 3]);

    // Simulate disks restored to an earlier state: global storage has a version that the cluster does not know.
    let manifest = tier.join(keys[3].replace("/objects/", "/manifests/"));
    let ahead = PathBuf::from(manifest.to_str().unwrap().replace("/00000000000000000004-", "/00000000000000000009-"));
    fs::copy(&manifest, &ahead).unwrap();
    let log = cluster.dir().join("n1/cairnd.log");
    let passes = || fs::read_to_string(&log).unwrap().matches("went back in time").count();
    until("a sweep finds the unknown version", || (passes() > 0).then_some(()));
    cluster.cairn("n1", ["unpin", "app/state", "--version", "1"]).expect(0);
    let before = passes();
    until("two more sweeps have run", || (passes() > before + 1).then_some(()));
    assert_eq!(parts(&keys[0]), 3, "the sweep must not delete anything");
    fs::remove_file(&ahead).unwrap();
    until("the unpinned version is deleted", || (parts(&keys[0]) == 0).then_some(()));
    assert_eq!(keys.iter().map(parts).collect::<Vec<_>>(), [0, 0, 3, 3]);
    cluster.cairn("n1", ["rm", "app/state", "--yes"]).expect(0);
    until("all files of the segment are deleted", || {
        (!store::below(&tier).iter().any(|path| path.contains(&segment))).then_some(())
    });
    assert!(orphan.exists() && foreign.exists() && tier.join("cairn.json").exists());
}

#[test]
fn missing_storage_directory_is_reported_blocks_no_other_save_and_recovers() {
    let cluster = store::with_folder(1, 1, &[], &[("global.sweep_every", "1s")]);
    store::until_reached(&cluster, "n1", 2);
    let more = ["--replicas", "1"];
    let before = saved(&cluster, "app/before", 1, &more);
    let key = store::until_archived(&cluster, "n1", "app/before", 1);
    let (tier, aside) = (store::folder(&cluster), cluster.dir().join("aside"));
    fs::rename(&tier, &aside).unwrap();

    let file = files::random(&cluster.scratch(), "refused", 1000, 9);
    let refused = |name: &str| {
        let error = save(&cluster, name, &file, &["--replicas", "1", "--ack", "global"]).expect(7).error();
        assert_eq!((&error["code"], &error["outcome"]), (&json!("durability"), &json!("none")), "{error}");
        assert!(message(&error).contains("global storage"), "{error}");
        assert!(message(&error).contains("nothing was committed"), "{error}");
    };
    refused("app/new");
    cluster.cairn("n1", ["show", "app/new"]).expect(3);
    refused("app/before");
    assert_eq!(cluster.show("n1", "app/before")["head"], 1);
    // Saves without `--ack global` succeed, including one under the name that was freed.
    let waits: Vec<PathBuf> =
        (2..).zip(["app/new", "app/after"]).map(|(seed, name)| saved(&cluster, name, seed, &more)).collect();

    store::until_unhealthy(&cluster, "n1", "node n1 cannot reach global storage");
    let status =
        store::until_status(&cluster, "n1", "no node reaches global storage", |status| store::reached(status) == 0);
    // A refused save leaves no copy behind, so retries do not fill the disk.
    let copies = || store::below(&cluster.dir().join("n1/segments"));
    let there = copies();
    refused("app/before");
    assert!(copies().iter().all(|copy| there.contains(copy)), "{there:?} became {:?}", copies());
    for node in status["nodes"].as_array().unwrap() {
        assert!(node["failure"].is_string() && node["url"].is_string(), "{status}");
    }
    assert_eq!(
        (&status["waiting"], &status["waiting_bytes"], &status["lost"]),
        (&json!(2), &json!(2 * SIZE), &json!(0))
    );
    assert!(status["oldest_ms"].is_u64() && status["tier"].is_string(), "{status}");
    let metric = |name: &str| store::metric(&cluster, "n1", name);
    assert_eq!((metric("cairn_global_reached"), metric("cairn_global_backlog_versions")), (0.0, 2.0));
    assert_eq!(metric("cairn_global_backlog_bytes"), (2 * SIZE) as f64);
    assert!(metric("cairn_global_backlog_seconds") > 0.0);

    // An empty directory at that path is treated as a missing mount.
    fs::create_dir(&tier).unwrap();
    cluster.cairn("n1", ["load", "app/before", "--from", "global", "--timeout", "5s"]).expect(5);
    refused("app/newer");
    assert_eq!(store::below(&tier), [""; 0]);
    assert_loads(&cluster, "n1", "app/before", &[], &before);

    fs::remove_dir(&tier).unwrap();
    fs::rename(&aside, &tier).unwrap();
    for (name, file) in ["app/new", "app/after"].into_iter().zip(&waits) {
        let key = store::until_archived(&cluster, "n1", name, 1);
        files::same(&tier.join(key), file);
    }
    store::until_healthy(&cluster, "n1");
    let status = store::until_reached(&cluster, "n1", 2);
    assert_eq!(
        (&status["archived"], &status["waiting"], &status["lost"]),
        (&json!(3), &json!(0), &json!(0)),
        "{status}"
    );
    assert_eq!(store::object(&cluster, "n1", "app/before", 1)["key"], key);
    assert_eq!((metric("cairn_global_reached"), metric("cairn_global_backlog_versions")), (1.0, 0.0));
    assert_eq!((metric("cairn_global_backlog_bytes"), metric("cairn_global_backlog_seconds")), (0.0, 0.0));
}

#[test]
fn fsck_global_verifies_the_referenced_objects() {
    let mut cluster = store::with_folder(1, 0, &[], &[]);
    saved(&cluster, "app/state", 1, &["--replicas", "0"]);
    let key = store::until_archived(&cluster, "n1", "app/state", 1);
    cluster.crash_all();
    let config = cluster.node("n1").dir.join("cairnd.toml");
    let check = || {
        let mut command = Command::new(bins::cairnd());
        Run::of(command.args(["fsck", "-o", "json", "--global", "--config"]).arg(&config).stdin(Stdio::null()))
    };
    let report = check().expect(0).json();
    assert_eq!((&report["global"]["objects"], &report["global"]["bytes"]), (&json!(1), &json!(SIZE)), "{report}");
    files::flip(&store::folder(&cluster).join(&key), SIZE - 1);
    let report = check().expect(6).json();
    let mut findings = report["findings"].as_array().unwrap().iter();
    assert!(findings.any(|found| found["bad"] == true && found["path"] == key.as_str()), "{report}");
}

#[test]
fn requests_for_global_storage_fail_when_none_is_configured() {
    let cluster = Cluster::start(1, 0);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    for (more, code) in [(["--archive", "always"], 2), (["--archive", "every:2"], 2), (["--ack", "global"], 7)] {
        let asked = [&["--replicas", "0"], &more[..]].concat();
        let error = save(&cluster, "app/state", &file, &asked).expect(code).error();
        assert!(message(&error).contains("no node in this cluster has global storage"), "{error}");
        assert!(error["hint"].as_str().unwrap().contains("global.url"), "{error}");
        cluster.cairn("n1", ["show", "app/state"]).expect(3);
    }
    for command in [&["global", "backup", "-"][..], &["global", "adopt"]] {
        let error = cluster.cairn("n1", command).expect(4).error();
        assert_eq!(message(&error), "no node in this cluster has global storage");
        assert_eq!(error["hint"], "set global.url on a node");
    }
    let done = save(&cluster, "app/state", &file, &["--replicas", "0", "--archive", "never"]).expect(0).json();
    assert_eq!(done["archived"], false, "{done}");
    assert_eq!(store::object(&cluster, "n1", "app/state", 1), Value::Null);
    let status = store::status(&cluster, "n1");
    assert_eq!(
        (&status["tier"], &status["nodes"], &status["waiting"]),
        (&Value::Null, &json!([]), &json!(0)),
        "{status}"
    );
    let mut keys: Vec<&str> = status.as_object().unwrap().keys().map(String::as_str).collect();
    keys.sort_unstable();
    let all = [
        "archive",
        "archived",
        "archived_bytes",
        "lost",
        "nodes",
        "oldest_ms",
        "other_clusters",
        "schema_version",
        "tier",
        "unarchived_ms",
        "waiting",
        "waiting_bytes",
    ];
    assert_eq!(keys, all);
    let run = cluster.cairn("n1", ["load", "app/state", "--from", "global", "--timeout", "3s"]);
    assert!(run.code == 3 && message(&run.error()).contains("is not in global storage"), "{run:?}");
    assert_eq!(store::metric(&cluster, "n1", "cairn_global_reached"), 0.0);
    assert_eq!(store::metric(&cluster, "n1", "cairn_global_backlog_versions"), 0.0);
    store::until_healthy(&cluster, "n1");
}

#[test]
fn invalid_global_settings_fail_the_config_check() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("cairnd.toml");
    let check = |name: &str, global: &str| {
        fs::write(&config, format!("[node]\nname = \"{name}\"\ndir = \"data\"\n[global]\n{global}\n")).unwrap();
        let mut command = Command::new(bins::cairnd());
        Run::of(command.args(["config", "check", "--config"]).arg(&config).stdin(Stdio::null()))
    };
    for (url, why) in [
        ("/srv/tier", "not a URL"),
        ("srv/tier", "not a URL"),
        ("ftp://somewhere/tier", "file:///DIR, s3://BUCKET/PREFIX"),
        ("file://somewhere/tier", "file:///DIR"),
        ("http://somewhere/tier", "not a supported store"),
        ("s3://key:secret@bucket/tier", "credentials are not allowed in a URL"),
        ("s3://bucket/tier?aws_secret_access_key=secret", "aws_secret_access_key is not allowed in a URL"),
        ("s3://bucket/tier?colour=red", "no option colour"),
        ("file:///srv/tier?region=us-east-1", "a file:// URL takes no options"),
    ] {
        let stderr = check("n1", &format!("url = \"{url}\"")).expect(78).stderr;
        assert!(stderr.contains("global.url") && stderr.contains(why), "{url}: {stderr}");
        assert!(stderr.contains("hint: ") && stderr.contains("docs/global-storage.md"), "{url}: {stderr}");
    }
    for (global, why) in [
        ("archive = \"sometimes\"", "every:K"),
        ("archive = \"every:0\"", "every:K"),
        ("backups = \"0\"", "global.backups"),
        ("sweep_every = \"soon\"", "global.sweep_every"),
        ("uri = \"file:///srv/tier\"", "global.url"),
    ] {
        let stderr = check("n1", global).expect(78).stderr;
        assert!(stderr.contains(why), "{global}: {stderr}");
    }
    // The node name `global` is reserved: as the source of a load it means global storage.
    assert!(check("global", "").expect(78).stderr.contains("global storage"));
    for url in [
        "",
        "file:///srv/tier",
        "s3://bucket",
        "s3://bucket/tier?endpoint=http://127.0.0.1:9000&region=us-east-1&allow_http=true",
        "s3://bucket/tier?aws_endpoint=https://127.0.0.1:9000&aws_region=eu-west-1",
    ] {
        check("n1", &format!("url = \"{url}\"")).expect(0);
    }
}

#[test]
fn global_backup_has_its_hint_apart_from_its_message() {
    let cluster = CLUSTER.get();
    store::until_reached(&cluster, "n1", 4);
    let error = cluster.cairn("n1", ["global", "backup", "-"]).expect(3).error();
    assert_eq!(message(&error), "global storage holds no data of another cluster");
    assert!(error["hint"].as_str().unwrap().contains("cairn global status"), "{error}");
}
