//! Small copies are durable in the journal before their files are.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use cairn_tests::cluster::gone;
use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, prepared};
use rustix::process::Signal;

use crate::data::holes::{load, save};

fn revive(cluster: &mut Cluster, node: &str, crash_point: Option<&str>) {
    cluster
        .set_env(crash_point.map(|point| ("CAIRN_CRASH_POINT".to_owned(), point.to_owned())).into_iter().collect());
    cluster.revive(node);
}

#[test]
fn acknowledged_copy_returns_from_a_torn_journal_even_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = Mount::small(&dir.path().join("n1"), 256 << 20) else { return };
    prepared::configure(dir.path(), 1, 0, &[]);
    let mut cluster = Cluster::start_in(dir, 1, 0);
    // The node dies before it removes the part, so the files can be lost as in a power cut.
    cluster.kill("n1");
    revive(&mut cluster, "n1", Some("journal.covered:1"));
    let file = files::random(&cluster.scratch(), "state", 70_000, 1);
    save(&cluster, "n1", "state", &file, &["--replicas", "0"]);
    until("the node has died", || gone(cluster.node("n1").pid).then_some(()));
    let (part, copy) = (cluster.journal("n1").remove(0), cluster.copies("n1").remove(0));
    let start = fs::read(&part).unwrap()[..500].to_vec();
    fs::File::options().append(true).open(&part).unwrap().write_all(&start).unwrap();

    // A full disk has no room for the replay, so the node keeps both the files and the part.
    let filler = disk.fill("filler", 0);
    let disk_of_n1 = cairn_store::disk::Disk::open(&cluster.node("n1").dir).unwrap();
    disk_of_n1.scan(&mut drop).unwrap();
    files::same(&file, &copy);
    assert!(part.exists());
    fs::remove_file(filler).unwrap();

    fs::remove_file(&copy).unwrap();
    fs::write(copy.with_extension("toc"), b"").unwrap();
    let fsck =
        Run::of(std::process::Command::new(bins::cairnd()).arg("fsck").arg("--dir").arg(cluster.node("n1").dir));
    assert!(String::from_utf8_lossy(&fsck.expect(0).stdout).contains("write the copy again from the journal"));
    revive(&mut cluster, "n1", None);
    files::same(&file, &load(&cluster, "n1", "state", &[]).0);
    assert_eq!(cluster.journal("n1"), [] as [PathBuf; 0]);
    // The mount must go before its directory.
    drop(disk);
}

#[test]
fn journal_is_empty_on_an_idle_node_and_after_a_shutdown() {
    let cluster = prepared::start(2, 0, &[]);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    assert_eq!(save(&cluster, "n1", "state", &file, &["--replicas", "1"])["bytes_sent"], 1000);
    cluster.until_journals_are_empty();

    save(&cluster, "n1", "state", &file, &["--replicas", "1"]);
    cluster.signal("n2", Signal::TERM);
    until("the node has exited", || gone(cluster.node("n2").pid).then_some(()));
    assert_eq!((cluster.journal("n2").len(), cluster.copies("n2").len()), (0, 2));
}
