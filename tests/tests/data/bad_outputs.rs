//! A load that cannot write its output, or a save that cannot be stored, fails with a clear error and leaves no
//! partial file.

use std::fs;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, files};

static CLUSTER: Shared = Shared::new(3, 0);

const SIZE: u64 = 3 * files::BLOCK + 1;

fn saved(cluster: &Cluster, name: &str) -> PathBuf {
    let file = files::random(&cluster.scratch(), name, SIZE, 1);
    cluster.cairn("n1", ["save".as_ref(), name.as_ref(), file.as_os_str()]).expect(0);
    file
}

fn saved_on(cluster: &Cluster, node: &str, name: &str, more: &[&str]) {
    let file = files::random(&cluster.scratch(), name, SIZE, 1);
    Run::of(cluster.command(node, ["save", name]).arg(file).args(more)).expect(0);
}

fn load(cluster: &Cluster, name: &str, out: &Path, more: &[&str]) -> Run {
    let mut command = cluster.command("n2", ["load", name]);
    Run::of(command.args(more).arg("--out").arg(out))
}

#[test]
fn load_replaces_an_existing_output_only_with_force() {
    let cluster = CLUSTER.get();
    let file = saved(&cluster, "existing");
    let dir = cluster.scratch().join("existing.d");
    fs::create_dir(&dir).unwrap();
    let out = dir.join("out");
    fs::write(&out, "old").unwrap();
    let before = cluster.show("n1", "existing");
    let error = load(&cluster, "existing", &out, &["--claim"]).expect(2).error();
    assert_eq!((&error["code"], &error["outcome"]), (&"invalid".into(), &"none".into()));
    assert!(error["hint"].as_str().unwrap().contains("--force"));
    assert_eq!(fs::read(&out).unwrap(), b"old");
    assert_eq!(cluster.show("n1", "existing")["epoch"], before["epoch"], "a failed load must not claim the name");
    load(&cluster, "existing", &out, &["--force"]).expect(0);
    files::same(&file, &out);

    // A symbolic link is replaced only with `--force`, and its target is left unchanged.
    let (target, link) = (dir.join("target"), dir.join("link"));
    fs::write(&target, "target").unwrap();
    symlink(&target, &link).unwrap();
    load(&cluster, "existing", &link, &[]).expect(2);
    load(&cluster, "existing", &link, &["--force"]).expect(0);
    assert_eq!(fs::read(&target).unwrap(), b"target");
    files::same(&file, &link);
    assert!(link.symlink_metadata().unwrap().is_file());

    // A file never replaces a directory.
    let folder = dir.join("folder");
    fs::create_dir(&folder).unwrap();
    load(&cluster, "existing", &folder, &["--force"]).expect(2);
    assert_eq!(files::names(&dir), ["folder", "link", "out", "target"]);
}

#[test]
fn special_file_is_never_replaced() {
    let cluster = CLUSTER.get();
    saved(&cluster, "to-a-pipe");
    let pipe = cluster.scratch().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let path = pipe.to_str().unwrap();
    for args in [
        &["load", "to-a-pipe", "--force", "--out", path][..],
        &["follow", "to-a-pipe", "--out", path],
        &["meta", "backup", "--force", path],
    ] {
        let refused = cluster.cairn("n1", args).expect(2).error();
        assert!(refused["message"].as_str().unwrap().contains("neither a file nor a directory"), "{refused}");
    }
    assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());
}

#[test]
fn load_to_dev_null_discards_a_file_or_a_tree() {
    let cluster = CLUSTER.get();
    saved(&cluster, "null-file");
    let tree = cluster.scratch().join("null-tree");
    fs::create_dir(&tree).unwrap();
    files::random(&tree, "inside", 1000, 1);
    Run::of(cluster.command("n1", ["save", "null-tree"]).arg(&tree)).expect(0);
    let null = Path::new("/dev/null");
    for name in ["null-file", "null-tree"] {
        let loaded = load(&cluster, name, null, &[]).expect(0).json();
        assert_eq!(loaded["out"], "/dev/null");
        assert_eq!(loaded["digest"], files::digest(Path::new(loaded["path"].as_str().unwrap())));
    }
    let stale = load(&cluster, "null-file", null, &["--stale"]).expect(0).json();
    assert!(stale["path"].is_null(), "{stale}");
    let error = load(&cluster, "null-file", null, &["--link"]).expect(2).error();
    assert_eq!(error["message"], "--link cannot be used with /dev/null");
}

#[test]
fn missing_output_directory_is_reported_before_the_claim() {
    let cluster = CLUSTER.get();
    let file = saved(&cluster, "homeless");
    let missing = cluster.scratch().join("missing");
    let error = load(&cluster, "homeless", &missing.join("out"), &["--claim"]).expect(1).error();
    assert_eq!((&error["code"], &error["outcome"]), (&"io".into(), &"none".into()));
    assert!(error["message"].as_str().unwrap().contains("No such file"), "{error}");
    assert!(error["hint"].as_str().unwrap().contains("create the directory"), "{error}");
    assert!(!missing.exists());
    load(&cluster, "homeless", &file.join("out"), &[]).expect(1);
    assert_eq!(cluster.show("n1", "homeless")["epoch"], 1);
}

#[test]
fn load_to_a_full_disk_leaves_no_partial_file() {
    let cluster = CLUSTER.get();
    let file = saved(&cluster, "too-large");
    let dir = cluster.scratch().join("small");
    let Some(_disk) = Mount::small(&dir, 2 << 20) else { return };
    fs::write(dir.join("kept"), "kept").unwrap();
    let error = load(&cluster, "too-large", &dir.join("out"), &[]).expect(1).error();
    assert_eq!((&error["code"], &error["outcome"]), (&"io".into(), &"none".into()));
    assert!(error["message"].as_str().unwrap().contains("No space left"), "{error}");
    assert!(error["hint"].as_str().unwrap().contains("free some disk space"), "{error}");
    let error = load(&cluster, "too-large", &dir.join("kept"), &["--force"]).expect(1).error();
    assert_eq!(error["code"], "io");
    assert_eq!(files::names(&dir), ["kept"]);
    assert_eq!(fs::read(dir.join("kept")).unwrap(), b"kept", "the old file must be unchanged");
    // A small range fits.
    load(&cluster, "too-large", &dir.join("out"), &["--range", "5:1000"]).expect(0);
    assert_eq!(fs::read(dir.join("out")).unwrap(), fs::read(file).unwrap()[5..1005]);
}

#[test]
fn leader_with_a_full_disk_transfers_leadership() {
    const DISK: u64 = 160 << 20;
    const LEFT: u64 = 32 << 20;
    let names = ["n1", "n2", "n3"];
    // Dropped last: a directory cannot be removed while it contains a mount.
    let outer = tempfile::tempdir().unwrap();
    let dir = tempfile::tempdir_in(&outer).unwrap();
    let disks = names.map(|name| Mount::small(&dir.path().join(name), DISK));
    let Some(disks) = disks.into_iter().collect::<Option<Vec<_>>>() else { return };
    let cluster = Cluster::start_in(dir, 3, 0);
    let leader = cluster.leader("n1");
    let others: Vec<&str> = names.into_iter().filter(|name| *name != leader).collect();

    disks[names.iter().position(|name| *name == leader).unwrap()].fill("filler", LEFT);
    // Every node reports it immediately.
    for node in names {
        let health = cluster.cairn(node, ["cluster", "health"]).expect(1).json();
        let expected = format!("the disk of node {leader} is below its reserve");
        assert!(health["reasons"].to_string().contains(&expected), "{health}");
    }
    let now = until("another node is the leader", || Some(cluster.leader(others[0])).filter(|now| *now != leader));
    assert!(others.contains(&now.as_str()));
    saved_on(&cluster, others[0], "after", &["--replicas", "1"]);
    // Unmount before the parent directory is removed.
    drop(disks);
}

#[test]
fn node_with_a_full_disk_refuses_saves_while_other_nodes_keep_working() {
    const DISK: u64 = 192 << 20;
    const PIECE: u64 = 24 << 20;
    const LEFT: u64 = 40 << 20;
    // Dropped last: a directory cannot be removed while it contains a mount.
    let outer = tempfile::tempdir().unwrap();
    let dir = tempfile::tempdir_in(&outer).unwrap();
    // The fourth executor does not vote, so it never leads.
    let Some(disk) = Mount::small(&dir.path().join("n4"), DISK) else { return };
    let cluster = Cluster::start_in(dir, 4, 0);
    let piece = files::random(&cluster.scratch(), "piece", PIECE, 1);
    let save = |node: &str, name: &str, more: &[&str]| {
        let mut command = cluster.command(node, ["save", name]);
        Run::of(command.arg(&piece).args(more))
    };
    let mut kept = Vec::new();
    let refused = loop {
        let name = format!("piece-{}", kept.len());
        let run = save("n4", &name, &[]);
        if run.code != 0 {
            break (name, run);
        }
        kept.push(name);
        assert!(kept.len() < 8, "the disk should be full by now");
    };
    assert!(kept.len() >= 2, "the first saves should fit");
    let (name, run) = refused;
    let error = run.expect(7).error();
    assert_eq!(
        (&error["code"], &error["outcome"], &error["retryable"]),
        (&"durability".into(), &"none".into(), &false.into())
    );
    assert!(error["message"].as_str().unwrap().contains("no space"), "{error}");
    assert!(error["hint"].as_str().unwrap().contains("free space"), "{error}");
    cluster.cairn("n1", ["show", &name]).expect(3);
    assert_eq!(cluster.spooled("n4"), [""; 0]);

    // Another program uses most of the remaining space. The node is now below its reserve and refuses replicas too.
    disk.fill("filler", LEFT);
    // It still serves its own copies. Other nodes keep saving, and place no replicas on it.
    let out = cluster.scratch().join("out");
    let args = ["load".as_ref(), kept[0].as_ref(), "--out".as_ref(), out.as_os_str()];
    cluster.cairn("n4", args).expect(0);
    files::same(&piece, &out);
    let others = save("n1", "others", &[]).expect(0).json();
    let replicas = others["replicas"].as_array().unwrap();
    assert!(replicas.len() == 2 && replicas.iter().all(|r| r["node"] != "n4"), "{replicas:?}");
    assert_eq!(cluster.cairn("n4", ["load", "others"]).expect(5).error()["transient"], false);

    // Removing names frees space.
    for name in &kept {
        cluster.cairn("n4", ["rm", name, "--yes"]).expect(0);
    }
    let again = until("space is available again", || {
        let run = save("n4", "again", &[]);
        (run.code != 7).then_some(run)
    });
    assert_eq!(again.expect(0).json()["version"], 1);
    // Unmount before the parent directory is removed.
    drop(disk);
}

#[test]
fn load_refuses_to_replace_a_directory_that_contains_a_mount() {
    let cluster = CLUSTER.get();
    let state = cluster.scratch().join("mounted");
    fs::create_dir_all(state.join("inside")).unwrap();
    cluster.cairn("n1", ["save".as_ref(), "mounted".as_ref(), state.as_os_str()]).expect(0);
    let Some(_disk) = Mount::small(&state.join("inside"), 1 << 20) else { return };
    fs::write(state.join("inside/theirs"), "precious").unwrap();
    let before = cluster.show("n1", "mounted");
    // The load fails before it claims the name.
    let error = load(&cluster, "mounted", &state, &["--claim", "--force"]).expect(1).error();
    assert!(error["message"].as_str().unwrap().contains("is mounted at"), "{error}");
    assert_eq!(fs::read(state.join("inside/theirs")).unwrap(), b"precious");
    assert_eq!(cluster.show("n1", "mounted"), before);
}
