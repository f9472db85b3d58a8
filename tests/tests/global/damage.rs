//! Maintenance of global storage that has undeletable, missing or corrupt objects and backups, or that the cluster has
//! lost track of.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, store};
use rustix::process::Signal;

/// More objects than the sweep tries before it checks that the store is reachable.
const UNDELETABLE: u32 = 40;

/// Starts a single node that has reached its global storage.
fn start(settings: &[(&str, &str)]) -> Cluster {
    let cluster = store::with_folder(1, 0, &[], settings);
    store::until_reached(&cluster, "n1", 1);
    cluster
}

/// Saves the next version of `app`, waits for its upload and returns its key.
fn archive(cluster: &Cluster, version: u64) -> String {
    let file = files::random(&cluster.scratch(), "state", 1000, version);
    Run::of(cluster.command("n1", ["save", "app", "--replicas", "0", "--keep", "1"]).arg(file)).expect(0);
    store::until_archived(cluster, "n1", "app", version)
}

/// Waits for a complete metadata backup, and returns the oldest one.
fn oldest_backup(cluster: &Cluster) -> PathBuf {
    let tier = store::folder(cluster);
    let is_backup = |key: &String| key.contains("/backups/") && !key.contains('#');
    tier.join(until("a backup exists", || store::below(&tier).into_iter().find(is_backup)))
}

#[test]
fn undeletable_objects_do_not_block_the_sweep() {
    let cluster = start(&[("global.sweep_every", "1s")]);
    let tier = store::folder(&cluster);
    let first = archive(&cluster, 1);
    // The sweep deletes the manifest first, which fails if it is a directory.
    let (version, _) = first.rsplit_once('-').unwrap();
    let stuck: Vec<String> = (0..UNDELETABLE).map(|number| format!("{version}-{number:032x}")).collect();
    for key in &stuck {
        fs::create_dir(tier.join(key.replace("/objects/", "/manifests/"))).unwrap();
        fs::write(tier.join(key), "x").unwrap();
    }
    let second = archive(&cluster, 2);
    archive(&cluster, 3);
    until("the object after the undeletable ones is deleted", || (!tier.join(&second).exists()).then_some(()));
    assert!(stuck.iter().all(|key| tier.join(key).exists()));
}

#[test]
fn undeletable_backup_does_not_keep_newer_ones() {
    let cluster = start(&[("global.backup_every", "1s"), ("global.backups", "1")]);
    let stuck = oldest_backup(&cluster).with_file_name("0".repeat(20));
    // A mount point cannot be deleted. The node is stopped, so that it does not delete the file before the mount.
    cluster.signal("n1", Signal::STOP);
    fs::write(&stuck, "x").unwrap();
    let mount = Mount::unreadable(&stuck);
    cluster.signal("n1", Signal::CONT);
    let Some(_mount) = mount else { return };
    let backups = || fs::read_dir(stuck.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    let older: Vec<PathBuf> = backups().filter(|path| *path != stuck).collect();
    archive(&cluster, 1);
    until("the older backups are deleted", || older.iter().all(|path| !path.exists()).then_some(()));
    assert!(stuck.exists());
}

#[test]
fn corrupt_object_counts_as_a_checksum_failure_but_a_missing_one_does_not() {
    let cluster = start(&[("global.sweep_every", "1s")]);
    let tier = store::folder(&cluster);
    let failures = || store::metric(&cluster, "n1", "cairn_checksum_failures_total");
    let missing = archive(&cluster, 1);
    fs::remove_file(tier.join(&missing)).unwrap();
    let corrupt = store::until_archived_as(&cluster, "n1", "app", 1, |key| key != missing);
    assert_eq!(failures(), 0.0);
    fs::write(tier.join(&corrupt), "short").unwrap();
    store::until_archived_as(&cluster, "n1", "app", 1, |key| key != corrupt);
    assert!(failures() >= 1.0);
}

#[test]
fn fsck_global_reports_a_damaged_backup() {
    let mut cluster = start(&[("global.backup_every", "1s"), ("global.backups", "1000")]);
    let backup = oldest_backup(&cluster);
    cluster.crash_all();
    let config = cluster.node("n1").dir.join("cairnd.toml");
    let check = || {
        let mut command = Command::new(bins::cairnd());
        Run::of(command.args(["fsck", "-o", "json", "--global", "--config"]).arg(&config).stdin(Stdio::null()))
    };
    assert!(check().expect(0).json()["global"]["backups"].as_u64() >= Some(1));
    let good = fs::read(&backup).unwrap();
    let mut flipped = good.clone();
    *flipped.last_mut().unwrap() ^= 1;
    for damaged in [&flipped[..], &good[..good.len() - 1], &[]] {
        fs::write(&backup, damaged).unwrap();
        let report = check().expect(6).json();
        let bad: Vec<_> =
            report["findings"].as_array().unwrap().iter().filter(|found| found["bad"] == true).collect();
        assert!(bad.len() == 1 && backup.ends_with(bad[0]["path"].as_str().unwrap()), "{report}");
    }
}

#[test]
fn name_that_was_created_after_the_snapshot_of_a_rolled_back_cluster_stops_the_sweep() {
    let mut cluster = start(&[("global.sweep_every", "1s")]);
    let dir = cluster.node("n1").dir;
    let snapshot = cluster.scratch().join("snapshot");
    cluster.crash_all();
    Run::of(Command::new("cp").arg("-a").arg(&dir).arg(&snapshot)).expect(0);
    cluster.revive("n1");
    let key = archive(&cluster, 1);
    cluster.crash_all();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&snapshot, &dir).unwrap();
    cluster.revive("n1");
    store::until_unhealthy(&cluster, "n1", "1 versions that the cluster has lost");
    assert!(store::status(&cluster, "n1")["nodes"][0]["failure"].to_string().contains("is not swept"));
    fs::remove_file(store::folder(&cluster).join(key.replace("/objects/", "/manifests/"))).unwrap();
    store::until_healthy(&cluster, "n1");
}

#[test]
fn cluster_that_has_lost_its_url_is_unhealthy_and_keeps_the_archived_version() {
    let mut cluster = start(&[]);
    let key = archive(&cluster, 1);
    let config = cluster.node("n1").dir.join("cairnd.toml");
    let text = fs::read_to_string(&config).unwrap();
    cluster.crash_all();
    fs::write(&config, text.replace("global.url", "# global.url")).unwrap();
    cluster.revive("n1");
    store::until_unhealthy(&cluster, "n1", "no node has global storage");
    Run::of(
        cluster.command("n1", ["save", "app", "--replicas", "0", "--keep", "1", "--archive", "never"]).arg(&config),
    )
    .expect(0);
    assert_eq!(store::object(&cluster, "n1", "app", 1)["key"], key);
    store::until_healthy(&cluster, "n1");
}

#[test]
fn sweep_deletes_only_old_temporary_files_and_old_empty_directories() {
    let cluster = start(&[("global.sweep_every", "1s")]);
    let object = store::folder(&cluster).join(archive(&cluster, 1));
    let segment = object.parent().unwrap();
    let [old_file, new_file, foreign] = ["a#1", "a#2", "a#b"].map(|name| segment.join(name));
    let [old_dir, new_dir] = ["old", "new"].map(|name| segment.with_file_name(name));
    [&old_file, &new_file, &foreign].iter().for_each(|file| fs::write(file, "x").unwrap());
    [&old_dir, &new_dir].iter().for_each(|dir| fs::create_dir(dir).unwrap());
    for path in [segment, &object, &foreign, &old_file, &old_dir] {
        fs::File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    until("the leftovers are deleted", || (!old_file.exists() && !old_dir.exists()).then_some(()));
    assert!([&object, &foreign, &new_file, &new_dir].iter().all(|path| path.exists()));
}
