//! A node or a client that has an earlier version receives only the pages or the blocks that have changed.

use std::fs::{self, File};
use std::path::Path;

use cairn_tests::files::{self, BLOCK};
use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, prepared, store};
use serde_json::{Value, json};

use crate::data::holes::{load, remotely, save, transferred};

const PAGE: u64 = 4096;
const SIZE: u64 = 5 * BLOCK + 7;

/// Saves through n1, checks the copy on every replica, and returns the JSON output.
#[track_caller]
fn save_checked(cluster: &Cluster, file: &Path, replicas: &str) -> Value {
    let saved = save(cluster, "n1", "state", file, &["--replicas", replicas]);
    for replica in saved["replicas"].as_array().unwrap() {
        assert!(cluster.holds(replica["node"].as_str().unwrap(), &files::digest(file)), "{saved}");
    }
    saved
}

/// Corrupts the copy of the newest version, which is in `file`. A load makes it plain first, and no longer a possible base.
fn corrupt(cluster: &Cluster, node: &str, file: &Path) {
    cluster.cairn(node, ["load", "state"]).expect(0);
    files::flip(&cluster.copy_on(node, &files::digest(file)).unwrap(), 3 * BLOCK);
}

#[test]
fn save_sends_the_changed_pages_to_the_holder_of_the_previous_version() {
    let cluster = prepared::start(4, 0, &[]);
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    let first = save_checked(&cluster, &file, "1");
    assert_eq!(first["bytes_sent"], SIZE);
    let holder = first["replicas"][0]["node"].as_str().unwrap();
    let sent = || {
        let (before, saved) = (transferred(&cluster, "received"), save_checked(&cluster, &file, "1"));
        assert_eq!(saved["replicas"], first["replicas"]);
        assert_eq!(saved["bytes_sent"], transferred(&cluster, "received") - before);
        saved["bytes_sent"].as_u64().unwrap()
    };
    assert_eq!(sent(), 0);
    assert_eq!(store::metric(&cluster, holder, "cairn_reused_bytes_total") as u64, SIZE);
    files::flip(&file, 2 * BLOCK + 5);
    assert_eq!(sent(), PAGE);

    File::options().write(true).open(&file).unwrap().set_len(4 * BLOCK + 9).unwrap();
    assert_eq!(sent(), 0, "a shorter version");
    fs::write(&file, [fs::read(&file).unwrap(), vec![1; BLOCK as usize]].concat()).unwrap();
    assert_eq!(sent(), BLOCK + 9, "a longer version");
}

#[test]
fn damaged_or_missing_base_costs_a_full_transfer_and_is_reported() {
    let cluster = prepared::start(2, 0, &[]);
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    save_checked(&cluster, &file, "1");
    fs::remove_file(cluster.copy_on("n2", &files::digest(&file)).unwrap()).unwrap();
    files::flip(&file, 0);
    assert_eq!(save_checked(&cluster, &file, "1")["bytes_sent"], SIZE);

    corrupt(&cluster, "n2", &file);
    files::flip(&file, 1);
    assert_eq!(save_checked(&cluster, &file, "1")["bytes_sent"], BLOCK + SIZE);
    let quarantine = cluster.node("n2").dir.join("quarantine");
    until("the base is quarantined", || (!files::names(&quarantine).is_empty()).then_some(()));
}

#[test]
fn load_takes_unchanged_blocks_from_the_node_and_from_the_file_that_it_replaces() {
    let cluster = prepared::start(2, 0, &[]);
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    let next_version = || {
        files::flip(&file, BLOCK);
        files::flip(&file, BLOCK + transferred(&cluster, "sent") % 1000 + 1);
        save_checked(&cluster, &file, "0");
    };
    let sources = || {
        let (out, loaded) = load(&cluster, "n2", "state", &[]);
        files::same(&file, &out);
        loaded["sources"].clone()
    };
    next_version();
    assert_eq!(sources(), json!([{"node": "n1", "bytes": SIZE}]));
    next_version();
    assert_eq!(sources(), json!([{"node": "n1", "bytes": PAGE}, {"node": "n2", "bytes": SIZE - PAGE}]));

    corrupt(&cluster, "n2", &file);
    next_version();
    assert_eq!(sources(), json!([{"node": "n1", "bytes": SIZE - 2 * BLOCK}, {"node": "n2", "bytes": 2 * BLOCK}]));

    next_version();
    // The client compares whole blocks.
    let before = transferred(&cluster, "sent");
    remotely(&cluster, "n1", || files::same(&file, &load(&cluster, "n1", "state", &[]).0));
    until("the block is counted", || (transferred(&cluster, "sent") == before + BLOCK).then_some(()));
}

#[test]
fn unchanged_blocks_take_no_space_on_xfs() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = Mount::xfs(&dir.path().join("n2")) else { return };
    prepared::configure(dir.path(), 2, 0, &[]);
    let cluster = Cluster::start_in(dir, 2, 0);
    let file = files::random(&cluster.scratch(), "state", 16 * BLOCK, 1);
    save_checked(&cluster, &file, "1");
    // A copy that an application may hold takes no patch, so the next one is a whole file.
    cluster.cairn("n2", ["load", "state"]).expect(0);
    files::flip(&file, 9 * BLOCK);
    let before = disk.free();
    save_checked(&cluster, &file, "1");
    let used = before.saturating_sub(disk.free());
    assert!(used < 8 * BLOCK, "the second version takes {used} bytes");
    // The mount must go before its directory.
    drop(disk);
}
