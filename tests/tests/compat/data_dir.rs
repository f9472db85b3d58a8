//! Every release opens the data directories that earlier releases wrote. They are kept in `tests/fixtures`.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use cairn_client_files::tree::{pack, unpack};
use cairn_tests::cluster::gone;
use cairn_tests::released::{RELEASES, Release};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, prepared, run};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

/// Files left out of a fixture because they are not node data or are specific to a machine.
pub(crate) const LEFT_OUT: [&str; 6] =
    ["cairnd.toml", "cairnd.log", "cairnd.sock", "revived.log", "lock", "log/ballast"];

/// The versions in a fixture: name, version, and the seed and size of the contents.
const VERSIONS: [(&str, u64, u64, u64); 6] = [
    // Retention keeps the newest two and the pinned one.
    ("app/state", 1, 11, 3000),
    ("app/state", 4, 14, 3003),
    ("app/state", 5, 15, 1),
    ("app/owned", 1, 21, 700),
    ("app/owned", 2, 22, 701),
    ("app/empty", 1, 0, 0),
];

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures")
}

fn fsck(dir: &Path) -> Run {
    Run::of(Command::new(bins::cairnd()).args(["fsck", "-o", "json", "--dir"]).arg(dir))
}

fn stop_node(cluster: &Cluster) {
    let pid = cluster.node("n1").pid;
    cluster.signal("n1", Signal::TERM);
    until("the node has exited", || gone(pid).then_some(()));
}

/// Creates the directory that a fixture holds as a tree.
fn tree(dir: &Path) -> PathBuf {
    let tree = dir.join("tree");
    fs::create_dir_all(tree.join("a/b")).unwrap();
    fs::write(tree.join("a/file"), "in a tree").unwrap();
    fs::set_permissions(tree.join("a/file"), fs::Permissions::from_mode(0o640)).unwrap();
    fs::hard_link(tree.join("a/file"), tree.join("a/b/same")).unwrap();
    symlink("../file", tree.join("a/b/link")).unwrap();
    tree
}

/// Writes the fixture of a release to `path`, using its programs.
fn write_fixture(release: Release, path: &Path) {
    let Some((old_cairnd, old_cairn)) = release.programs() else { return };
    let dir = TempDir::new().unwrap();
    prepared::configure(dir.path(), 1, 0, &[("n1", "raft.snapshot_every", "40")]);
    let cluster = Cluster::start_by(&old_cairnd, dir, 1, 0);
    let endpoint = cluster.node("n1").endpoint;
    let cairn = |words: &[&str]| Run::of(&mut run::cairn_by(&old_cairn, &endpoint, words)).expect(0);
    let scratch = cluster.scratch();
    let save = |name: &str, seed: u64, size: u64| {
        let file = files::random(&scratch, "bytes", size, seed);
        cairn(&["save", name, file.to_str().unwrap(), "--replicas", "0", "--label", "app=fixture"]);
    };
    save("app/state", 11, 3000);
    cairn(&["pin", "app/state", "--version", "1"]);
    (2..=5).for_each(|version| save("app/state", 10 + version, [3001, 3002, 3003, 1][version as usize - 2]));
    save("app/owned", 21, 700);
    cairn(&["release", "app/owned", "--epoch", "1"]);
    cairn(&["claim", "app/owned"]);
    save("app/owned", 22, 701);
    save("app/empty", 0, 0);
    save("app/gone", 31, 10);
    cairn(&["rm", "app/gone", "--yes"]);
    cairn(&["save", "app/tree", tree(&scratch).to_str().unwrap(), "--replicas", "0"]);
    let node = cluster.node("n1");
    until("there is a snapshot", || {
        cairn(&["claim", "app/empty"]);
        node.dir.join("snapshots/state").exists().then_some(())
    });
    // This change is in the log but not in the snapshot.
    cairn(&["pin", "app/owned", "--version", "1"]);
    stop_node(&cluster);

    LEFT_OUT.iter().for_each(|name| drop(fs::remove_file(node.dir.join(name))));
    reset_times(&node.dir);
    pack(&node.dir, &File::create(path).unwrap(), path, &mut |_| Ok(())).unwrap();
}

/// Sets all modification times to a whole second, which needs no extended records in the tar file.
fn reset_times(dir: &Path) {
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            reset_times(&path);
        } else {
            set_time(&path);
        }
    }
    set_time(dir);
}

fn set_time(path: &Path) {
    File::open(path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1_700_000_000)).unwrap();
}

/// Unpacks a fixture, checks it with `fsck` and starts a single-node cluster on it.
fn open_fixture(fixture: &Path) -> Cluster {
    let dir = TempDir::new().unwrap();
    let node = dir.path().join("n1");
    fs::create_dir(&node).unwrap();
    let folder: OwnedFd = File::open(&node).unwrap().into();
    unpack(&mut File::open(fixture).unwrap(), &folder, &node).unwrap();
    let checked = fsck(&node).expect(0).json();
    assert_eq!(checked["findings"], Value::Array(Vec::new()), "{}", fixture.display());
    prepared::configure(dir.path(), 1, 0, &[("n1", "raft.snapshot_every", "40")]);
    Cluster::start_in(dir, 1, 0)
}

/// `UPDATE_FIXTURE=1` writes the fixtures that are missing.
#[test]
fn data_directory_of_every_release_opens() {
    for release in RELEASES {
        let path = fixtures().join(format!("data-v{release}.tar"));
        if std::env::var_os("UPDATE_FIXTURE").is_some() && !path.exists() {
            write_fixture(release, &path);
        }
        assert!(path.exists(), "{release} has no fixture");
    }
    let all: Vec<_> = fs::read_dir(fixtures()).unwrap().map(|entry| entry.unwrap().path()).collect();
    let data: Vec<_> = all.iter().filter(|path| path.extension().is_some_and(|e| e == "tar")).collect();
    for fixture in data {
        let mut cluster = open_fixture(fixture);
        assert_contents(&cluster);
        // The node accepts new saves, and the data that it writes is valid too.
        let file = files::random(&cluster.scratch(), "more", 900, 99);
        let words = ["save".as_ref(), "app/state".as_ref(), file.as_os_str(), "--replicas".as_ref(), "0".as_ref()];
        assert_eq!(cluster.cairn("n1", words).expect(0).json()["version"], 6);
        stop_node(&cluster);
        fsck(&cluster.node("n1").dir).expect(0);
        cluster.revive("n1");
        let loaded = cluster.scratch().join("more.loaded");
        cluster.cairn("n1", ["load".as_ref(), "app/state".as_ref(), "--out".as_ref(), loaded.as_os_str()]).expect(0);
        files::same(&file, &loaded);
    }
}

fn assert_contents(cluster: &Cluster) {
    let scratch = cluster.scratch();
    let load = |name: &str, version: u64, out: &Path| {
        let version = version.to_string();
        cluster.cairn("n1", ["load", name, "--version", &version, "--out", out.to_str().unwrap()]).expect(0);
    };
    for (name, version, seed, size) in VERSIONS {
        let (wanted, out) = (files::random(&scratch, "wanted", size, seed), scratch.join("loaded"));
        load(name, version, &out);
        files::same(&wanted, &out);
        fs::remove_file(out).unwrap();
    }
    let out = scratch.join("loaded-tree");
    load("app/tree", 1, &out);
    // Compare names, bytes, modes and links, but not the times of links.
    let compared =
        Command::new("diff").arg("-r").arg("--no-dereference").arg(tree(&scratch)).arg(&out).status().unwrap();
    assert!(compared.success());
    assert_eq!(fs::metadata(out.join("a/file")).unwrap().permissions().mode() & 0o7777, 0o640);
    assert_eq!(fs::read_link(out.join("a/b/link")).unwrap(), Path::new("../file"));

    let versions = |name: &str| -> Vec<(u64, bool)> {
        let listed = cluster.cairn("n1", ["history", name]).expect(0).json();
        let one = |of: &Value| (of["version"].as_u64().unwrap(), of["pinned"].as_bool().unwrap());
        let mut all: Vec<_> = listed["versions"].as_array().unwrap().iter().map(one).collect();
        all.sort_unstable();
        all
    };
    assert_eq!(versions("app/state"), [(1, true), (4, false), (5, false)]);
    assert_eq!(versions("app/owned"), [(1, true), (2, false)]);
    let owned = cluster.show("n1", "app/owned");
    assert_eq!((&owned["owner"], &owned["epoch"], &owned["kind"]), (&"n1".into(), &2.into(), &"file".into()));
    assert_eq!(owned["labels"]["app"], "fixture");
    assert_eq!(cluster.show("n1", "app/tree")["kind"], "tree");
    cluster.cairn("n1", ["show", "app/gone"]).expect(3);
    let names: Vec<String> = cluster.cairn("n1", ["ls"]).expect(0).json()["segments"]
        .as_array()
        .unwrap()
        .iter()
        .map(|segment| segment["name"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(names, ["app/empty", "app/owned", "app/state", "app/tree"]);
}
