//! Data stored by each release opens intact: a data directory with a lease and a pin, a metadata backup, and global
//! storage.
//!
//! `tests/released/VERSION/data.tar` contains all three as that release wrote them: `n1` (the data directory), `backup`
//! and `tier` (global storage). From 0.2.0 on, the cluster is closed, `web.key` is the key of a client, and the only
//! copy of one version is in the journal. [`patched`] describes what 0.3.0 has added.
//! [`data_dir`](crate::compat::data_dir) tests further data directories.
//!
//! From 0.4.0 on, [`agents`] opens marks and a commit log, [`histories`] a bucket, and [`units`] the files of a service.

mod agents;
mod fixture;
mod histories;
mod patched;
mod units;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cairn_store::level::Level;
use cairn_tests::released::Release;
use cairn_tests::store::{self, Tiered};
use cairn_tests::{Cluster, Run, files, prepared, run, test_each_release};
use serde_json::json;
use tempfile::TempDir;

use fixture::{copy, copy_node, unpacked};

const FIXTURE: &str = "data.tar";

/// The versions in the fixture: name, version, and the seed and size of the contents.
const VERSIONS: [(&str, u64, u64, u64); 3] =
    [("old/leased", 1, 1, 5000), ("old/pinned", 1, 2, 0), ("old/pinned", 2, 3, 70_000)];

/// The name, and the seed and size of the contents, of the version whose only copy is in the journal.
const JOURNALLED: (&str, u64, u64) = ("old/journalled", 4, 3000);

test_each_release!(data_directory_and_global_storage_open, new_cluster_restores_a_backup);

/// Writes the fixture of a release that has none, using its programs.
fn write_fixture(release: Release, content: &Path) {
    let (cairnd, cairn) = release.programs().unwrap();
    let dir = TempDir::new().unwrap();
    let tier = dir.path().join("tier");
    fs::create_dir(&tier).unwrap();
    prepared::configure(dir.path(), 1, 0, &[("n1", "global.url", &store::url_of(&tier))]);
    let cluster = Cluster::start_by(&cairnd, dir, 1, 0);
    let (scratch, node) = (cluster.scratch(), cluster.node("n1"));
    let run = |words: &str| {
        Run::of(run::cairn_by(&cairn, &node.endpoint, words.split(' ')).current_dir(&scratch)).expect(0).json()
    };
    store::until_reached(&cluster, "n1", 1);
    for (name, version, seed, size) in VERSIONS {
        let file = files::random(&scratch, "bytes", size, seed);
        fs::set_permissions(file, Permissions::from_mode(0o640)).unwrap();
        run(&format!("save {name} bytes --replicas 0 --ack global --archive always --label step={version}"));
    }
    run("pin old/pinned --version 1");
    run("claim old/leased --lease 1h");
    run("retain old/pinned --daily 7");
    fs::write(content.join("web.key"), run("key new web --on old")["key"].as_str().unwrap()).unwrap();
    patched::save_image(&cluster, &cairn);
    run("meta backup backup");
    patched::begin_stack(&cluster);

    cluster.until_journals_are_empty();
    let (name, seed, size) = JOURNALLED;
    files::random(&scratch, "bytes", size, seed);
    let saved = run(&format!("save {name} bytes --replicas 0 --archive never"));
    patched::add_patch_and_kill(&cluster);
    assert!(!cluster.journal("n1").is_empty());
    // The files of a copy in the journal are not synced, so a power cut can lose them.
    let journalled = cluster.copy_on("n1", saved["digest"].as_str().unwrap()).unwrap();
    fs::remove_file(journalled.with_extension("toc")).unwrap();
    fs::remove_file(journalled).unwrap();

    copy_node(&cluster, content);
    copy(&store::folder(&cluster), &content.join("tier"));
    copy(&scratch.join("backup"), &content.join("backup"));
}

/// Loads and compares every version. `from` holds the flags that select the source.
fn assert_loaded(cluster: &Cluster, from: &[&str]) {
    let scratch = cluster.scratch();
    for (name, version, seed, size) in VERSIONS {
        let (wanted, out) = (files::random(&scratch, "wanted", size, seed), scratch.join("loaded"));
        let mut load = cluster.command("n1", ["load", name, "--force", "--version", &version.to_string()]);
        Run::of(load.args(from).arg("--out").arg(&out)).expect(0);
        files::same(&wanted, &out);
    }
}

/// Checks what [`VERSIONS`] have from 0.2.0 on: a mode, labels and a rule. Also checks that the client's key is known.
fn assert_details(cluster: &Cluster) {
    let out = cluster.scratch().join("with-mode");
    Run::of(cluster.command("n1", ["load", "old/pinned", "--label", "step=1", "--out"]).arg(&out)).expect(0);
    let loaded = fs::metadata(out).unwrap();
    assert_eq!((loaded.len(), loaded.permissions().mode() & 0o777), (0, 0o640));
    assert_eq!(cluster.show("n1", "old/pinned")["retain"]["daily"], 7);
    let keys = cluster.cairn("n1", ["key", "ls"]).expect(0).json();
    let is_web = |key: &serde_json::Value| key["name"] == "web" && key["on"] == json!(["old"]);
    assert!(keys["keys"].as_array().unwrap().iter().any(is_web), "{keys}");
}

/// Checks that the cluster is closed, and that the client's key loads the version from the journal.
fn assert_closed_and_journalled(cluster: &Cluster) {
    assert_eq!(cluster.cairn("n1", ["access", "status"]).expect(0).json()["closed"], true);
    let (name, seed, size) = JOURNALLED;
    let key = cluster.dir().join("web.key");
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    let loaded = Run::of(cluster.command("n1", ["load", name, "--out", "-"]).env("CAIRN_KEY", &key)).expect(0);
    assert!(loaded.stdout == fs::read(files::random(&cluster.scratch(), "wanted", size, seed)).unwrap());
    Run::of(cluster.command("n1", ["rm", name, "--yes"]).env("CAIRN_KEY", &key)).expect(8);
}

fn data_directory_and_global_storage_open(release: Release) {
    let dir = unpacked(release, FIXTURE, write_fixture);
    let url = store::url_of(&dir.path().join("tier"));
    let cluster = Tiered { nodes: 1, storage: 0, ..Tiered::at(&url) }.start_in(dir);
    assert_loaded(&cluster, &[]);
    store::until_reached(&cluster, "n1", 1);
    assert_loaded(&cluster, &["--from", "global"]);
    if release.has_keys {
        assert_details(&cluster);
        assert_closed_and_journalled(&cluster);
    }
    if release.supports(Level::PATCHES) {
        patched::assert_image(&cluster, &[]);
        patched::assert_image(&cluster, &["--from", "global"]);
        patched::assert_stack(&cluster);
    }

    let leased = cluster.show("n1", "old/leased");
    assert_eq!((&leased["owner"], &leased["epoch"]), (&json!("n1"), &json!(2)), "{leased}");
    assert!(leased["lease"]["remaining_ms"].as_u64().is_some_and(|left| left > 3_000_000), "{leased}");
    let pinned = cluster.cairn("n1", ["history", "old/pinned"]).expect(0).json();
    let is_pinned = |version: &serde_json::Value| version["version"] == 1 && version["pinned"] == true;
    assert!(pinned["versions"].as_array().unwrap().iter().any(is_pinned), "{pinned}");

    let more = files::random(&cluster.scratch(), "more", 900, 9);
    let saved = Run::of(cluster.command("n1", ["save", "old/leased", "--epoch", "2", "--replicas", "0"]).arg(more))
        .expect(0)
        .json();
    assert_eq!(saved["version"], 2, "{saved}");
}

fn new_cluster_restores_a_backup(release: Release) {
    let dir = unpacked(release, FIXTURE, write_fixture);
    fs::remove_dir_all(dir.path().join("n1")).unwrap();
    let (url, backup) = (store::url_of(&dir.path().join("tier")), dir.path().join("backup"));
    let cluster = Tiered { nodes: 1, storage: 0, ..Tiered::at(&url) }.start_in(dir);
    store::until_reached(&cluster, "n1", 1);
    let inspected = Run::of(cluster.command("n1", ["meta", "inspect"]).arg(&backup)).expect(0).json();
    let has_image = release.supports(Level::PATCHES);
    assert_eq!(inspected["segments"], 2 + u8::from(has_image), "{inspected}");
    Run::of(cluster.command("n1", ["meta", "restore", "--yes"]).arg(&backup)).expect(0);
    assert_loaded(&cluster, &[]);
    if release.has_keys {
        assert_details(&cluster);
    }
    if has_image {
        patched::assert_image(&cluster, &[]);
    }
}
