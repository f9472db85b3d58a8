//! Data stored by release 0.1.0 opens intact: a data directory with a lease and a pin, a metadata backup, and global
//! storage.
//!
//! `tests/released/0.1.0/data.tar` contains all three as that release wrote them: `n1` (the data directory), `backup`
//! and `tier` (global storage). [`data_dir`](crate::data_dir) tests further data directories.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_client::tree::{pack, unpack};
use cairn_tests::cluster::gone;
use cairn_tests::store::{self, Tiered};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, prepared, released};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

/// The versions in the fixture: name, version, and the seed and size of the contents.
const VERSIONS: [(&str, u64, u64, u64); 3] =
    [("old/leased", 1, 1, 5000), ("old/pinned", 1, 2, 0), ("old/pinned", 2, 3, 70_000)];

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released/0.1.0/data.tar")
}

/// Writes the fixture if `UPDATE_FIXTURE` is set, using the programs in `CAIRN_RELEASED`.
#[test]
fn fixture_of_0_1_0_is_written_on_request() {
    if std::env::var_os("UPDATE_FIXTURE").is_none() {
        return;
    }
    let (Some(cairnd), Some(cairn)) = (released::program("cairnd"), released::program("cairn")) else { return };
    let dir = TempDir::new().unwrap();
    let tier = dir.path().join("tier");
    fs::create_dir(&tier).unwrap();
    prepared::configure(dir.path(), 1, 0, &[("n1", "global.url", &store::url_of(&tier))]);
    let cluster = Cluster::start_by(&cairnd, dir, 1, 0);
    let (scratch, node) = (cluster.scratch(), cluster.node("n1"));
    let run = |words: &str| {
        let mut command = Command::new(&cairn);
        command.current_dir(&scratch).args(["-o", "json", "--endpoint", &node.endpoint]).args(words.split(' '));
        Run::of(&mut command).expect(0);
    };
    store::until_reached(&cluster, "n1", 1);
    for (name, _, seed, size) in VERSIONS {
        files::random(&scratch, "bytes", size, seed);
        run(&format!("save {name} bytes --replicas 0 --ack global --archive always"));
    }
    run("pin old/pinned --version 1");
    run("claim old/leased --lease 1h");
    run("meta backup backup");
    cluster.signal("n1", Signal::TERM);
    until("the node has exited", || gone(node.pid).then_some(()));

    let left = TempDir::new().unwrap();
    for (from, to) in
        [(node.dir.clone(), "n1"), (store::folder(&cluster), "tier"), (scratch.join("backup"), "backup")]
    {
        let copied = Command::new("cp").arg("-a").arg(from).arg(left.path().join(to)).status().unwrap();
        assert!(copied.success());
    }
    for name in ["cairnd.toml", "cairnd.log", "cairnd.sock", "lock", "log/ballast"] {
        let _ = fs::remove_file(left.path().join("n1").join(name));
    }
    pack(left.path(), &File::create(fixture()).unwrap(), &fixture(), &mut |_| Ok(())).unwrap();
}

/// Unpacks the fixture.
fn unpacked() -> TempDir {
    let dir = TempDir::new().unwrap();
    let root: OwnedFd = File::open(dir.path()).unwrap().into();
    unpack(&mut File::open(fixture()).unwrap(), &root, dir.path()).unwrap();
    dir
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

#[test]
fn data_directory_and_global_storage_of_0_1_0_open() {
    let dir = unpacked();
    let url = store::url_of(&dir.path().join("tier"));
    let cluster = Tiered { nodes: 1, storage: 0, ..Tiered::at(&url) }.start_in(dir);
    assert_loaded(&cluster, &[]);
    store::until_reached(&cluster, "n1", 1);
    assert_loaded(&cluster, &["--from", "global"]);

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

#[test]
fn new_cluster_restores_a_backup_of_0_1_0() {
    let dir = unpacked();
    fs::remove_dir_all(dir.path().join("n1")).unwrap();
    let (url, backup) = (store::url_of(&dir.path().join("tier")), dir.path().join("backup"));
    let cluster = Tiered { nodes: 1, storage: 0, ..Tiered::at(&url) }.start_in(dir);
    store::until_reached(&cluster, "n1", 1);
    let inspected = Run::of(cluster.command("n1", ["meta", "inspect"]).arg(&backup)).expect(0).json();
    assert_eq!(inspected["segments"], 2, "{inspected}");
    Run::of(cluster.command("n1", ["meta", "restore", "--yes"]).arg(&backup)).expect(0);
    assert_loaded(&cluster, &[]);
}
