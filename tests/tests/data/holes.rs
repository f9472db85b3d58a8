//! The holes of a single file stay holes on the wire and on every disk.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_protocol::wire::ranges::SPAN_SKIPPED_BYTES;
use cairn_client_requests::connection::dial::SocketConnect;
use cairn_client_requests::fetch::{Fetch, Wanted};
use cairn_store::disk::Holes;
use cairn_store::id::RequestId;
use cairn_tests::files::BLOCK;
use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, prepared, released, run, store};
use serde_json::{Value, json};

/// Size of a file of three spans.
const SIZE: u64 = 2 * SPAN_SKIPPED_BYTES + 12 * BLOCK + 5;
/// Offset and length of the data in such a file. The second range crosses a block boundary, and the third is long enough
/// for direct IO. The file ends in a hole.
const DATA: [(u64, u64); 3] = [(0, 4), (BLOCK - 10, 20), (70 * BLOCK + 8192, 5 * BLOCK)];
/// Upper bound of the space that this data takes, in bytes.
const SPACE_MAX: u64 = 6 * BLOCK;

fn sparse(cluster: &Cluster, name: &str, size: u64, data: &[(u64, u64)]) -> PathBuf {
    let path = cluster.scratch().join(name);
    let file = File::create(&path).unwrap();
    file.set_len(size).unwrap();
    for (at, length) in data {
        let bytes = fs::read(files::random(&cluster.scratch(), "piece", *length, *at)).unwrap();
        file.write_all_at(&bytes, *at).unwrap();
    }
    path
}

fn holes(path: &Path) -> Holes {
    let file = File::open(path).unwrap();
    Holes::of(&file, file.metadata().unwrap().len())
}

#[track_caller]
fn assert_sparse(path: &Path) {
    let space = fs::metadata(path).unwrap().blocks() * 512;
    assert!(space <= SPACE_MAX, "{} takes {space} bytes", path.display());
}

/// Asserts that two files have the same bytes and the same holes.
#[track_caller]
fn assert_alike(original: &Path, copy: &Path) {
    files::same(original, copy);
    assert_eq!(holes(original), holes(copy), "{}", copy.display());
    assert_sparse(copy);
}

#[track_caller]
pub(crate) fn save(cluster: &Cluster, node: &str, name: &str, file: &Path, more: &[&str]) -> Value {
    Run::of(cluster.command(node, ["save", name]).arg(file).args(more)).expect(0).json()
}

/// Loads into a new file. Returns its path and the JSON output.
#[track_caller]
pub(crate) fn load(cluster: &Cluster, node: &str, name: &str, more: &[&str]) -> (PathBuf, Value) {
    let out = cluster.scratch().join("out");
    let loaded = Run::of(cluster.command(node, ["load", name, "--force", "--out"]).arg(&out).args(more)).expect(0);
    (out, loaded.json())
}

/// Runs `work` without the spool's marker, so that clients load from `node` over the network.
pub(crate) fn remotely<T>(cluster: &Cluster, node: &str, work: impl FnOnce() -> T) -> T {
    let mark = cluster.node(node).dir.join("spool/.node");
    let hidden = mark.with_extension("hidden");
    fs::rename(&mark, &hidden).unwrap();
    let done = work();
    fs::rename(&hidden, &mark).unwrap();
    done
}

pub(crate) fn transferred(cluster: &Cluster, direction: &str) -> u64 {
    let name = format!("cairn_transfer_bytes_total{{direction=\"{direction}\"}}");
    cluster.nodes().iter().map(|node| store::metric(cluster, &node.name, &name) as u64).sum()
}

/// Returns the one of n2 and n3 that is not the replica of a save.
fn other_than_replica(saved: &Value) -> &'static str {
    if saved["replicas"][0]["node"] == "n2" { "n3" } else { "n2" }
}

fn check_round_trips(cluster: &Cluster) {
    let cases: [(_, _, &[_]); 4] = [
        ("mixed", SIZE, &DATA),
        ("one-hole", SPAN_SKIPPED_BYTES + 1, &[]),
        ("ends-in-data", 3 * BLOCK + 5, &[(3 * BLOCK, 5)]),
        ("one-block", BLOCK / 2, &[(70_000, 1)]),
    ];
    for (name, size, data) in cases {
        let file = sparse(cluster, name, size, data);
        assert!(!holes(&file).is_empty(), "the file system of the test has no holes");
        let saved = save(cluster, "n1", name, &file, &["--replicas", "1"]);
        let digest = files::digest(&file);
        assert_eq!(saved["digest"], digest);
        let loader = other_than_replica(&saved);
        assert_alike(&file, &load(cluster, loader, name, &[]).0);
        for node in ["n1", "n2", "n3"] {
            assert_alike(&file, &cluster.copy_on(node, &digest).unwrap());
        }
        assert_alike(&file, &remotely(cluster, loader, || load(cluster, loader, name, &[]).0));
    }
    // Each file was pushed, pulled by a node, and pulled by a client.
    assert!(transferred(cluster, "sent") <= 3 * SPACE_MAX);
    assert!((10 * BLOCK..=2 * SPACE_MAX).contains(&transferred(cluster, "received")));
}

#[test]
fn holes_are_neither_sent_nor_stored_in_a_closed_cluster() {
    check_round_trips(&prepared::start(3, 0, &[]));
}

#[test]
fn holes_are_neither_sent_nor_stored_in_an_open_cluster() {
    let cluster = prepared::start_open(3, 0);
    check_round_trips(&cluster);
    assert!(store::metric(&cluster, "n1", "cairn_sendfile_bytes_total") as u64 >= 5 * BLOCK);
}

#[test]
fn written_zeros_keep_their_space_and_a_range_keeps_its_holes() {
    let cluster = prepared::start(2, 0, &[]);
    let zeros = cluster.scratch().join("zeros");
    fs::write(&zeros, vec![0; 2 * BLOCK as usize]).unwrap();
    let file = sparse(&cluster, "file", SIZE, &DATA);
    save(&cluster, "n1", "zeros", &zeros, &["--replicas", "1"]);
    save(&cluster, "n1", "file", &file, &["--replicas", "1"]);
    let (offset, length) = (BLOCK - 3, 80 * BLOCK);
    let mut expected = vec![0; length as usize];
    File::open(&file).unwrap().read_exact_at(&mut expected, offset).unwrap();
    let check = || {
        assert_alike(&zeros, &load(&cluster, "n2", "zeros", &[]).0);
        let (out, _) = load(&cluster, "n2", "file", &["--range", &format!("{offset}:{length}")]);
        assert!(fs::read(&out).unwrap() == expected);
        assert_sparse(&out);
    };
    check();
    remotely(&cluster, "n2", check);
}

#[test]
fn repair_and_recall_make_sparse_copies_and_the_object_is_plain() {
    let cluster = store::with_folder(3, 0, &[], &[]);
    store::until_reached(&cluster, "n1", 3);
    let file = sparse(&cluster, "file", 80 * BLOCK + 5, &DATA);
    let saved = save(&cluster, "n1", "file", &file, &["--replicas", "1", "--ack", "global"]);
    let object = store::object(&cluster, "n1", "file", 1);
    files::same(&file, &store::folder(&cluster).join(object["key"].as_str().unwrap()));

    cluster.cairn("n1", ["node", "drain", "--yes", saved["replicas"][0]["node"].as_str().unwrap()]).expect(0);
    let (target, digest) = (other_than_replica(&saved), files::digest(&file));
    let durable = (target.to_owned(), "durable".to_owned());
    until("the copy is repaired", || cluster.holders("n1", "file").contains(&durable).then_some(()));
    assert_alike(&file, &cluster.copy_on(target, &digest).unwrap());

    let (out, _) = load(&cluster, target, "file", &["--from", "global"]);
    assert!(transferred(&cluster, "recalled") >= 80 * BLOCK);
    files::same(&file, &out);
    assert_sparse(&out);
}

#[test]
fn load_continues_at_another_holder_after_a_hole_that_should_be_data() {
    // n3 prefers n1, which is in its zone. The replica goes to the other zone.
    let cluster = prepared::start(3, 0, &[("n3", "node.zone", "zone-of-n1")]);
    let file = sparse(&cluster, "file", SIZE, &DATA);
    assert_eq!(other_than_replica(&save(&cluster, "n1", "file", &file, &["--replicas", "1"])), "n3");
    let copy = cluster.copy_on("n1", &files::digest(&file)).unwrap();
    // This also makes the copy writable.
    files::flip(&copy, 72 * BLOCK);
    let flags = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(File::options().write(true).open(&copy).unwrap(), flags, 72 * BLOCK, BLOCK).unwrap();

    let (out, loaded) = load(&cluster, "n3", "file", &[]);
    let sources = json!([{"node": "n1", "bytes": 72 * BLOCK}, {"node": "n2", "bytes": SIZE - 72 * BLOCK}]);
    assert_eq!(loaded["sources"], sources);
    assert_alike(&file, &out);
}

#[tokio::test]
async fn client_resumes_a_fetch_inside_a_hole() {
    let cluster = prepared::start_open(1, 0);
    let file = sparse(&cluster, "file", SIZE, &DATA);
    save(&cluster, "n1", "file", &file, &["--replicas", "0"]);
    let digest = files::digest(&file);
    let copy = cluster.copy_on("n1", &digest).unwrap().file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let wanted =
        Wanted { request: RequestId(uuid::Uuid::now_v7()), copy, size: SIZE, digest: digest.parse().unwrap() };
    let address = cluster.node("n1").data;
    let mut fetch = Fetch::open(&SocketConnect, &address, wanted, 3, Duration::from_secs(60)).await.unwrap();
    let mut at = 3 * BLOCK;
    // A fetch verifies each block that it returns.
    while let Some(block) = fetch.next().await.unwrap() {
        at += block.len() as u64;
    }
    assert_eq!(at, SIZE);
    assert!(transferred(&cluster, "sent") <= 5 * BLOCK);
}

#[test]
fn holes_need_no_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = Mount::small(&dir.path().join("n2"), 128 * BLOCK) else { return };
    prepared::configure(dir.path(), 2, 0, &[("n2", "node.capacity", "1GiB")]);
    let cluster = Cluster::start_in(dir, 2, 0);
    let file = sparse(&cluster, "file", SIZE, &DATA);
    save(&cluster, "n1", "pushed", &file, &["--replicas", "1"]);
    save(&cluster, "n1", "pulled", &file, &["--replicas", "0"]);
    save(&cluster, "n2", "spooled", &file, &["--replicas", "0"]);
    let out = cluster.node("n2").dir.join("spool/out");
    let check = || {
        Run::of(cluster.command("n2", ["load", "pulled", "--force", "--out"]).arg(&out)).expect(0);
        files::same(&file, &out);
    };
    check();
    remotely(&cluster, "n2", check);
    cluster.copies("n2").iter().for_each(|copy| assert_sparse(copy));
    // The mount must go before its directory.
    drop(disk);
}

#[test]
fn sparse_files_pass_between_programs_of_both_releases() {
    let Some((old_cairnd, old_cairn)) = released::V0_1_0.programs() else { return };
    let dir = tempfile::tempdir().unwrap();
    prepared::configure(dir.path(), 3, 0, &[]);
    let mut cluster = Cluster::start_by(&old_cairnd, dir, 3, 0);
    cluster.kill("n2");
    cluster.revive_by(&bins::cairnd(), "n2");
    cluster.until_state("n1", "n2", "up");
    let file = sparse(&cluster, "file", 8 * BLOCK + 5, &DATA[..2]);
    for (owner, other) in [("n1", "n2"), ("n2", "n1")] {
        for (name, replicas) in [(format!("pushed-by-{owner}"), "2"), (format!("pulled-from-{owner}"), "0")] {
            save(&cluster, owner, &name, &file, &["--replicas", replicas]);
            let (out, _) = remotely(&cluster, other, || load(&cluster, other, &name, &[]));
            files::same(&file, &out);
            assert_sparse(&out);
        }
    }
    cluster.copies("n2").iter().for_each(|copy| assert_sparse(copy));

    let out = cluster.scratch().join("by-old");
    let mut old_load = run::cairn_by(&old_cairn, &cluster.node("n2").endpoint, ["load", "pushed-by-n2", "--out"]);
    remotely(&cluster, "n2", || Run::of(old_load.arg(&out)).expect(0));
    files::same(&file, &out);
}
