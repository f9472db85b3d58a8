//! The core guarantee: a saved state survives the loss of any node at any time.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use cairn_tests::{Cluster, Run, files};
use rustix::process::Signal;
use serde_json::Value;

/// Serialises these tests to limit the load. Each one kills nodes in a cluster of its own.
static SERIAL: Mutex<()> = Mutex::new(());

const EXECUTORS: [&str; 3] = ["n1", "n2", "n3"];

/// Returns an executor that is not in `names`.
fn other_than(names: &[&str]) -> &'static str {
    EXECUTORS.into_iter().find(|name| !names.contains(name)).unwrap()
}

fn save(cluster: &Cluster, node: &str, name: &str, file: &Path) -> Value {
    cluster.cairn(node, ["save".as_ref(), name.as_ref(), file.as_os_str()]).expect(0).json()
}

/// Loads and claims `name` on `node`, into a new file.
fn take_over(cluster: &Cluster, node: &str, name: &str) -> (Value, PathBuf) {
    let out = cluster.scratch().join(format!("{node}-{}", name.replace('/', "-")));
    let args = ["load".as_ref(), name.as_ref(), "--claim".as_ref(), "--out".as_ref(), out.as_os_str()];
    (cluster.cairn(node, args).expect(0).json(), out)
}

/// Saves a database through `owner`, kills `victim` and resumes on `heir`. If the owner was killed, it then restarts.
fn check_takeover(cluster: &mut Cluster, owner: &str, victim: &str, successor: &str) {
    let database = files::sqlite(&cluster.scratch(), "bank.db", 20_000);
    let saved = save(cluster, owner, "bank/main", &database);
    assert_eq!((&saved["version"], &saved["epoch"], &saved["owner"]), (&1.into(), &1.into(), &owner.into()));

    cluster.kill(victim);
    let (loaded, resumed) = take_over(cluster, successor, "bank/main");
    assert_eq!(
        (&loaded["claimed"], &loaded["owner"], &loaded["epoch"]),
        (&true.into(), &successor.into(), &2.into())
    );
    assert_eq!(loaded["digest"], files::digest(&database));
    files::same(&database, &resumed);
    assert_eq!(files::sqlite_check(&resumed), ("ok".into(), 20_000));

    // The application continues with the same number of replicas.
    let next = files::sqlite(&cluster.scratch(), "next.db", 20_001);
    let saved = save(cluster, successor, "bank/main", &next);
    assert_eq!((&saved["version"], &saved["epoch"]), (&2.into(), &2.into()));
    assert_eq!(saved["replicas"].as_array().unwrap().len(), 2);

    // The former owner can no longer save, and loads the newer version.
    if victim == owner {
        cluster.revive(victim);
        let args = ["save".as_ref(), "bank/main".as_ref(), database.as_os_str()];
        let refused = cluster.cairn(victim, args).expect(4).error();
        assert_eq!((&refused["code"], &refused["outcome"]), (&"conflict".into(), &"none".into()));
        let (loaded, back) = take_over(cluster, victim, "bank/main");
        assert_eq!((&loaded["version"], &loaded["epoch"]), (&2.into(), &3.into()));
        files::same(&next, &back);
    }
}

#[test]
fn takeover_succeeds_after_the_owner_is_killed() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let mut cluster = Cluster::start(3, 1);
    let leader = cluster.leader("n1");
    let owner = other_than(&[&leader]);
    check_takeover(&mut cluster, owner, owner, other_than(&[&leader, owner]));
}

#[test]
fn takeover_succeeds_after_the_leader_is_killed() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let mut cluster = Cluster::start(3, 1);
    let leader = cluster.leader("n1");
    let owner = other_than(&[&leader]);
    check_takeover(&mut cluster, owner, &leader, other_than(&[&leader, owner]));
    let successor = other_than(&[&leader, owner]);
    assert_ne!(cluster.leader(successor), leader, "another node must be the leader");
}

#[test]
fn takeover_succeeds_after_an_owner_that_is_also_leader_is_killed() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let mut cluster = Cluster::start(3, 1);
    let leader = cluster.leader("n1");
    check_takeover(&mut cluster, &leader, &leader, other_than(&[&leader]));
}

/// Returns the `.seg` file that a process has open.
fn open_segment(pid: i32) -> Option<PathBuf> {
    fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().find_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        target.extension().is_some_and(|e| e == "seg").then_some(target)
    })
}

/// Returns the number of bytes that a process has written, mostly to files.
fn written(pid: i32) -> u64 {
    let counts = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    counts.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

#[test]
fn load_resumes_from_another_holder_when_its_source_is_killed() {
    const SIZE: u64 = 256 << 20;
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let mut cluster = Cluster::start(3, 1);
    let file = files::random(&cluster.scratch(), "large", SIZE, 1);
    // On a busy machine the load may finish before it is suspended. Retry with another name in that case.
    let resumed = (1..=5).any(|attempt| kill_a_source(&mut cluster, &file, SIZE, &format!("large-{attempt}")));
    assert!(resumed, "the load always finished before it could be suspended");
}

/// Number of bytes written after which a load is certain to have verified some blocks.
const STARTED_BYTES: u64 = 8 << 20;

/// Kills the source of a running load and asserts that the load resumes. Returns false if the load was too fast.
fn kill_a_source(cluster: &mut Cluster, file: &Path, size: u64, name: &str) -> bool {
    let args = ["save".as_ref(), name.as_ref(), file.as_os_str(), "--replicas".as_ref(), "1".as_ref()];
    let saved = cluster.cairn("n1", args).expect(0).json();
    let holder = saved["replicas"][0]["node"].as_str().unwrap().to_owned();
    let loader = other_than(&["n1", &holder]);
    let pid = cluster.node(loader).pid;
    let before = written(pid);

    let out = cluster.scratch().join(format!("{name}.out"));
    let mut command = cluster.command(loader, ["load".as_ref(), name.as_ref(), "--out".as_ref(), out.as_os_str()]);
    let load = std::thread::spawn(move || Run::of(&mut command));
    // Suspend the loading node while it writes. The transfer then stalls on full socket buffers, and the source keeps
    // its copy open.
    while written(pid) - before < STARTED_BYTES && !load.is_finished() {
        std::hint::spin_loop();
    }
    cluster.signal(loader, Signal::STOP);
    let caught = open_segment(pid).filter(|_| (STARTED_BYTES..size - (64 << 20)).contains(&(written(pid) - before)));
    let source = ["n1", &holder].into_iter().find(|name| {
        let open = open_segment(cluster.node(name).pid);
        open.is_some_and(|path| fs::metadata(path).is_ok_and(|m| m.size() == size))
    });
    let Some((path, source)) = caught.zip(source.map(str::to_owned)) else {
        cluster.signal(loader, Signal::CONT);
        load.join().unwrap().expect(0);
        fs::remove_file(out).unwrap();
        cluster.cairn("n1", ["rm", name, "--yes"]).expect(0);
        return false;
    };
    let inode = fs::metadata(&path).unwrap().ino();
    cluster.kill(&source);
    cluster.signal(loader, Signal::CONT);

    let loaded = load.join().unwrap().expect(0).json();
    files::same(file, &out);
    let sources = loaded["sources"].as_array().unwrap();
    let bytes_from = |node: &str| {
        let of = sources.iter().filter(|s| s["node"] == node).map(|s| s["bytes"].as_u64().unwrap());
        of.sum::<u64>()
    };
    let other = if source == "n1" { &holder } else { "n1" };
    assert_eq!(sources.len(), 2, "{sources:?}");
    assert!(bytes_from(&source) >= files::BLOCK, "{sources:?}");
    assert_eq!(bytes_from(&source) + bytes_from(other), size, "no byte may be sent twice: {sources:?}");
    let path = loaded["path"].as_str().unwrap();
    assert_eq!(fs::metadata(path).unwrap().ino(), inode, "the load must resume in the same file");
    true
}
