//! A version that differs little from the previous one travels and is stored as a patch.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_client::{Client, ErrorKind, LoadOptions, Patch, SaveOptions, Source};
use cairn_client_requests::connection;
use cairn_client_requests::standby::Standby;
use cairn_tests::files::{self, BLOCK};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, prepared, store};

use crate::data::holes::{load, save};

const PAGE: u64 = 4096;
const SIZE: u64 = 6 * BLOCK + 7;

/// Returns the files of the stacks on a node that have this extension.
fn stack_files(cluster: &Cluster, node: &str, extension: &str) -> Vec<PathBuf> {
    let folder = cluster.node(node).dir.join("segments");
    files::names(&folder).into_iter().filter(|name| name.ends_with(extension)).map(|name| folder.join(name)).collect()
}

/// Saves a file, and then a version with one changed byte, on n1, n2 and n3.
fn two_versions(cluster: &Cluster) -> PathBuf {
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    save(cluster, "n1", "state", &file, &[]);
    files::flip(&file, 2 * BLOCK + 5);
    assert_eq!(save(cluster, "n1", "state", &file, &[])["bytes_sent"], 2 * PAGE);
    file
}

#[test]
fn application_saves_only_its_changed_ranges() {
    let (cluster, runtime) = (prepared::start(3, 0, &[]), tokio::runtime::Runtime::new().unwrap());
    let [here, there] = ["n1", "n2"].map(|node| Client::new([cluster.node(node).endpoint]));
    let mut state = fs::read(files::random(&cluster.scratch(), "state", SIZE, 1)).unwrap();
    let save = |source| runtime.block_on(here.save("state", source));
    let loaded = || runtime.block_on(there.load_bytes("state", LoadOptions::new())).unwrap().1;
    let first = save(Source::bytes(state.clone())).unwrap();

    let patch = Patch::new(first.digest(), SIZE + 3).write(5, "new").zero(BLOCK..3 * BLOCK).write(SIZE + 2, "!");
    let second = save(Source::patch(patch.clone())).unwrap();
    state[5..8].copy_from_slice(b"new");
    state[BLOCK as usize..3 * BLOCK as usize].fill(0);
    state.extend(b"\0\0!");
    assert!(loaded() == state);
    assert_eq!(store::metric(&cluster, "n2", "cairn_patches_total"), 1.0);

    let refusal = |patch| save(Source::patch(patch)).unwrap_err().kind();
    assert_eq!(refusal(patch), ErrorKind::Conflict, "its parent is not the newest version");
    assert_eq!(refusal(Patch::new(second.digest(), 9).write(4, "ab").write(5, "c")), ErrorKind::Invalid);
    assert_eq!(refusal(Patch::new(second.digest(), 9).write(4, "a").write(2, "b")), ErrorKind::Invalid);
    assert_eq!(refusal(Patch::new(second.digest(), 9).write(8, "ab")), ErrorKind::Invalid);
    assert_eq!(refusal(Patch::new(second.digest(), 9).write(u64::MAX - 1, "ab")), ErrorKind::Invalid);
    assert_eq!(refusal(Patch::new(second.digest(), u64::MAX)), ErrorKind::Invalid);
    let unknown = runtime.block_on(here.save("unknown", Source::patch(Patch::new(second.digest(), 9))));
    assert_eq!(unknown.unwrap_err().kind(), ErrorKind::Conflict);
    cluster.cairn("n1", ["show", "unknown"]).expect(3);

    let empty = save(Source::patch(Patch::new(second.digest(), 0))).unwrap();
    assert_eq!(loaded(), b"");
    let small = save(Source::patch(Patch::new(empty.digest(), 2).write(1, "x"))).unwrap();
    assert_eq!(loaded(), b"\0x");
    save(Source::patch(Patch::new(small.digest(), 2 * BLOCK).write(0, "y"))).unwrap();
    assert!(loaded() == [b"yx".as_slice(), &vec![0; 2 * BLOCK as usize - 2]].concat());
}

#[test]
fn patch_of_a_lost_copy_takes_its_parent_from_a_holder_or_fails() {
    let (cluster, runtime) = (prepared::start(3, 0, &[]), tokio::runtime::Runtime::new().unwrap());
    let client = Client::new([cluster.node("n1").endpoint]);
    let flip: fn(&Path) = |copy| files::flip(copy, 9);
    let remove: fn(&Path) = |copy| fs::remove_file(copy).unwrap();
    let cases = [
        (100, flip, 2),
        (101, remove, 2),
        (2 * BLOCK, flip, 2),
        (2 * BLOCK + 1, remove, 2),
        (2 * BLOCK + 2, flip, 0),
    ];
    for (size, lose, replicas) in cases {
        let (name, file) = (format!("state-{size}"), files::random(&cluster.scratch(), "state", size, size));
        let save = |source| runtime.block_on(client.save_with(&name, source, SaveOptions::new().replicas(replicas)));
        let first = save(Source::bytes(fs::read(&file).unwrap())).unwrap();
        cluster.until_journals_are_empty();
        lose(&cluster.copy_on("n1", &files::digest(&file)).unwrap());
        let patched = save(Source::patch(Patch::new(first.digest(), size).write(0, "new")));
        if replicas == 0 {
            assert_eq!(patched.unwrap_err().kind(), ErrorKind::Corrupt);
            assert_eq!(cluster.show("n1", &name)["head"], 1);
            continue;
        }
        fs::write(&file, [b"new", &fs::read(&file).unwrap()[3..]].concat()).unwrap();
        assert_eq!(patched.unwrap().digest().to_string(), files::digest(&file));
        files::same(&file, &load(&cluster, "n1", &name, &[]).0);
    }
}

#[test]
fn save_with_a_base_sends_its_holder_only_the_changes() {
    let (cluster, runtime) = (prepared::start(4, 0, &[]), tokio::runtime::Runtime::new().unwrap());
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    let first = save(&cluster, "n1", "step-1", &file, &["--replicas", "1"]);
    let holder = first["replicas"][0]["node"].as_str().unwrap();
    let sent = |node: &str, name: &str, base: &[&str]| {
        files::flip(&file, 2 * BLOCK + 5);
        let saved = save(&cluster, node, name, &file, &[&["--replicas", "1", "--base"], base].concat());
        files::same(&file, &load(&cluster, saved["replicas"][0]["node"].as_str().unwrap(), name, &[]).0);
        saved["bytes_sent"].as_u64().unwrap()
    };
    assert_eq!(sent("n1", "step-2", &["step-1"]), PAGE);
    assert_eq!(sent("n1", "step-3", &["step-2", "--base-version", "1"]), PAGE);
    // An owner without a copy of the base cannot compare pages.
    let other = ["n2", "n3"].into_iter().find(|node| *node != holder).unwrap();
    assert_eq!(sent(other, "step-4", &["step-3"]), BLOCK);
    assert_eq!(sent("n1", "step-5", &["step-3", "--base-version", "2"]), SIZE);
    assert_eq!(sent("n1", "step-6", &["absent"]), SIZE);
    for (base, is_noted) in [("absent", true), ("step-1", false)] {
        let saved = Run::of(cluster.command("n1", ["save", "-o", "table", "--base", base, "noted"]).arg(&file));
        assert_eq!(saved.expect(0).stderr.contains("does not exist"), is_noted);
    }

    let client = Client::new([cluster.node("n1").endpoint]);
    let (base, mut bytes) = runtime.block_on(client.load_bytes("step-3", LoadOptions::new())).unwrap();
    let patch = |name| {
        let patch = Source::patch(Patch::new(base.digest(), SIZE).write(0, "new"));
        runtime.block_on(client.save_with(name, patch, SaveOptions::new().replicas(1).base("step-3", None)))
    };
    patch("step-7").unwrap();
    cluster.cairn("n1", ["rm", "--yes", "step-1", "step-2", "step-3"]).expect(0);
    assert_eq!(patch("step-8").unwrap_err().kind(), ErrorKind::Conflict);
    bytes[..3].copy_from_slice(b"new");
    assert!(fs::read(load(&cluster, holder, "step-7", &[]).0).unwrap() == bytes);
}

#[test]
fn patched_copy_gets_a_file_only_for_a_load_that_needs_one() {
    let cluster = prepared::start(3, 0, &[]);
    let file = two_versions(&cluster);
    let (out, copied) = load(&cluster, "n2", "state", &[]);
    files::same(&file, &out);
    assert_eq!(copied["path"], copied["out"]);
    files::same(&file, &load(&cluster, "n2", "state", &["--stale"]).0);
    files::same(&file, &load(&cluster, "n1", "state", &["--on", "n2"]).0);
    cluster.cairn("n2", ["load", "state", "--peek"]).expect(0);
    let (runtime, client) = (tokio::runtime::Runtime::new().unwrap(), cluster.node("n2").endpoint);
    let client = connection::Client::new(vec![client], Duration::from_secs(30));
    assert!(
        runtime.block_on(Standby::new(client, "state".parse().unwrap(), None).next()).unwrap().unwrap().is_fresh()
    );
    assert_eq!(cluster.copies("n2"), [] as [PathBuf; 0]);

    let kept = cluster.cairn("n2", ["load", "state"]).expect(0).json();
    let kept = Path::new(kept["path"].as_str().unwrap());
    files::same(&file, kept);
    // An application that writes to that file damages no later version.
    files::flip(kept, 4 * BLOCK);
    files::flip(&file, 0);
    save(&cluster, "n1", "state", &file, &[]);
    assert!(cluster.holds("n2", &files::digest(&file)));
}

#[test]
fn compaction_keeps_the_space_of_a_state_that_is_overwritten() {
    let cluster = prepared::start(3, 0, &[]);
    let file = two_versions(&cluster);
    let first = stack_files(&cluster, "n2", ".base");
    let mut bytes = fs::read(&file).unwrap();
    for round in 0..4 {
        bytes[round * BLOCK as usize..][..BLOCK as usize].fill(round as u8 + 1);
        fs::write(&file, &bytes).unwrap();
        assert_eq!(save(&cluster, "n1", "state", &file, &["--keep", "1"])["bytes_sent"], 2 * BLOCK);
    }
    for node in ["n1", "n2", "n3"] {
        until("the stack is compacted", || {
            (store::metric(&cluster, node, "cairn_compactions_total") > 0.0).then_some(())
        });
    }
    until("the old stack is removed", || (!first[0].exists()).then_some(()));
    files::same(&file, &load(&cluster, "n2", "state", &[]).0);
}

#[test]
fn compaction_carries_a_pinned_version_that_differs_little() {
    let cluster = prepared::start(3, 0, &[]);
    let file = two_versions(&cluster);
    let pinned = files::digest(&file);
    Run::of(&mut cluster.command("n1", ["pin", "state", "--version", "2"])).expect(0);
    let first = stack_files(&cluster, "n2", ".base");
    let mut bytes = fs::read(&file).unwrap();
    for round in 1..=30 {
        bytes[..BLOCK as usize / 8].fill(round);
        fs::write(&file, &bytes).unwrap();
        save(&cluster, "n1", "state", &file, &[]);
    }
    until("the old stack is removed", || (!first[0].exists()).then_some(()));
    assert_eq!(files::digest(&load(&cluster, "n2", "state", &["--version", "2"]).0), pinned);
}

#[test]
fn flipped_bit_in_a_base_is_reported_for_all_its_copies() {
    let cluster = prepared::start(3, 0, &[]);
    let file = two_versions(&cluster);
    files::flip(&stack_files(&cluster, "n2", ".base")[0], 4 * BLOCK);
    files::same(&file, &load(&cluster, "n2", "state", &[]).0);
    let first = files::digest(&files::random(&cluster.scratch(), "first", SIZE, 1));
    until("repair replaces the first version too", || cluster.holds("n2", &first).then_some(()));
}

#[test]
fn stopped_node_checks_and_exports_its_patched_copies() {
    let cluster = prepared::start(3, 0, &[]);
    let file = two_versions(&cluster);
    cluster.kill("n2");
    let cairnd = |args: &[&str]| {
        let mut command = Command::new(bins::cairnd());
        Run::of(
            command
                .args(["-o", "json"])
                .args(args)
                .arg("--dir")
                .arg(cluster.node("n2").dir)
                .current_dir(cluster.scratch()),
        )
    };
    assert_eq!(cairnd(&["fsck"]).expect(0).json()["copies"], 2);
    assert_eq!(cairnd(&["export", "state", "--out", "exported"]).expect(0).json()["version"], 2);
    files::same(&file, &cluster.scratch().join("exported"));
    cairnd(&["export", "state", "--out", "exported"]).expect(4);
    cairnd(&["export", "state", "--out", "-"]).expect(2);
    cairnd(&["export", "state", "--version", "3", "--out", "absent"]).expect(3);

    files::flip(&stack_files(&cluster, "n2", ".patches")[0], PAGE + 9);
    cairnd(&["fsck"]).expect(6);
    cairnd(&["export", "state", "--out", "damaged"]).expect(6);
    assert!(!cluster.scratch().join("damaged").exists());
    cairnd(&["export", "state", "--version", "1", "--out", "first"]).expect(0);

    let damaged = || {
        let checked = cairnd(&["fsck"]).expect(6).json();
        checked["findings"].as_array().unwrap().iter().filter(|finding| finding["bad"] == true).count()
    };
    assert_eq!(damaged(), 1);
    files::flip(&stack_files(&cluster, "n2", ".patches")[0], PAGE + 9);
    files::flip(&stack_files(&cluster, "n2", ".base")[0], 4 * BLOCK);
    assert_eq!(damaged(), 2);
}
