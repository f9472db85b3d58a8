//! A history replaces the copies that a machine or a cluster has lost, and a sealed backup replaces the cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_tests::bucket::Bucket;
use cairn_tests::store::{Tiered, below, until_healthy, until_reached, until_unhealthy, url_of};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files};
use serde_json::json;

fn node_with(bucket: &Bucket, key: &Path, backup_every: &str) -> Cluster {
    let key = key.to_str().unwrap();
    let settings = [("global.layout", "history"), ("global.key", key), ("global.backup_every", backup_every)];
    let url = url_of(&bucket.folder("store"));
    let cluster = Tiered { nodes: 1, storage: 0, settings: &settings, ..Tiered::at(&url) }.start();
    until_reached(&cluster, "n1", 1);
    cluster
}

fn cairn(cluster: &Cluster, line: &str) -> Run {
    cluster.cairn("n1", line.split_whitespace())
}

fn save(cluster: &Cluster, name: &str, text: &str, flags: &str) {
    let file = cluster.scratch().join("state");
    fs::write(&file, text).unwrap();
    cairn(cluster, &format!("save {name} {} --replicas 0 {flags}", file.display())).expect(0);
}

#[track_caller]
fn load(cluster: &Cluster, words: &str) -> String {
    cairn(cluster, &format!("load {words} --out -")).expect(0).text()
}

fn backups(bucket: &Bucket) -> Vec<PathBuf> {
    let store = bucket.folder("store");
    let is_backup = |key: &String| key.contains("/backups/") && !key.contains('#');
    below(&store).into_iter().filter(is_backup).map(|key| store.join(key)).collect()
}

fn other_key(bucket: &Bucket) -> PathBuf {
    let file = bucket.dir().join("other.key");
    fs::write(&file, bucket.cairn("global key").expect(0).stdout).unwrap();
    file
}

#[test]
fn new_cluster_restores_a_sealed_backup_with_later_uploads_and_continues_the_histories() {
    let bucket = Bucket::in_directory();
    let former = node_with(&bucket, &bucket.key_file(), "200ms");
    save(&former, "app", "one", "--ack global --pin");
    save(&former, "removed", "one", "--ack global");
    save(&former, "local", "one", "--archive never");
    let revision = former.show("n1", "local")["revision"].as_u64().unwrap();
    let is_recent =
        |path: &PathBuf| path.file_name().unwrap().to_str().unwrap()[..20].parse::<u64>().unwrap() >= revision;
    let backup = until("a backup has all names", || backups(&bucket).pop().filter(is_recent));
    let sealed = fs::read(&backup).unwrap();
    assert!(sealed.starts_with(b"CAIRNH"));
    save(&former, "app", "two", "--ack global");
    save(&former, "later", "one", "--ack global");
    cairn(&former, "rm removed --yes").expect(0);
    drop(former);
    backups(&bucket).iter().for_each(|path| fs::remove_file(path).unwrap());
    fs::write(&backup, sealed).unwrap();

    let download = format!("global backup {}", bucket.dir().join("metadata").display());
    let refused = cairn(&node_with(&bucket, &other_key(&bucket), "1h"), &download).expect(4);
    assert!(refused.stderr.contains("needs the encryption key"), "{refused:?}");
    let next = node_with(&bucket, &bucket.key_file(), "1h");
    let source = backup.iter().nth_back(2).unwrap().display();
    cairn(&next, &format!("{download} --cluster {source}")).expect(0);
    cairn(&next, &format!("meta restore {} --yes", bucket.dir().join("metadata").display())).expect(0);
    let recovery = cairn(&next, "cluster recovery").expect(0).text();
    assert!(recovery.contains("\"local\"") && !recovery.contains("\"app\""), "{recovery}");
    cairn(&next, "show removed").expect(3);
    assert_eq!(load(&next, "app"), "two");

    cairn(&next, "cluster recovery --end --yes").expect(0);
    until_unhealthy(&next, "n1", "no good copy is left: version 1 of local\"");
    cairn(&next, "rm local --yes").expect(0);
    // Only a repair fetches the pinned version and the later name.
    until_healthy(&next, "n1");
    assert_eq!(next.show("n1", "app")["versions"][0]["pinned"], json!(true));
    cairn(&next, "claim app").expect(0);
    save(&next, "app", "three", "--ack global");
    assert_eq!([load(&next, "app --from global"), super::load(&bucket, "--version 1")], ["three", "one"]);
}

#[test]
fn histories_alone_restore_a_cluster_that_has_no_backup() {
    let bucket = Bucket::in_directory();
    let former = node_with(&bucket, &bucket.key_file(), "1h");
    save(&former, "app", "one", "--ack global");
    let id = cairn(&former, "cluster status").expect(0).json()["cluster"].as_str().unwrap().to_owned();
    drop(former);
    // A bucket has no empty directories.
    let _ = fs::remove_dir_all(bucket.folder("store").join(id));
    let next = node_with(&bucket, &bucket.key_file(), "1h");
    cairn(&next, "global adopt --yes").expect(0);
    assert_eq!(load(&next, "app"), "one");
}

#[test]
fn fsck_needs_the_key_of_the_backups_and_finds_their_damage() {
    let bucket = Bucket::in_directory();
    let mut cluster = node_with(&bucket, &bucket.key_file(), "200ms");
    until("a backup exists", || backups(&bucket).pop());
    cluster.crash_all();
    let check = |key: &Path| {
        let mut command = Command::new(bins::cairnd());
        command.args(["fsck", "-o", "json", "--dir"]).arg(cluster.node("n1").dir).stdin(Stdio::null());
        Run::of(command.arg(format!("--global={}", url_of(&bucket.folder("store")))).env("CAIRN_GLOBAL_KEY", key))
    };
    assert!(check(&bucket.key_file()).expect(0).json()["global"]["backups"].as_u64() >= Some(1));
    assert!(check(&other_key(&bucket)).expect(2).stderr.contains("needs the encryption key"));
    assert!(check(&PathBuf::new()).expect(0).text().contains("the backup was not checked"));
    files::flip(&backups(&bucket)[0], 60);
    check(&bucket.key_file()).expect(6);
}
