//! A cluster of each release is upgraded node by node while applications work, with the programs of that release.
//!
//! Without them (`CAIRN_RELEASED`) the tests say that they are skipped.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_client_protocol::api::call::CairnJsonClient;
use cairn_client_protocol::codec;
use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::wire::{self, Welcome};
use cairn_store::level::Level;
use cairn_store::meta::backup::BACKUP_KIND;
use cairn_store::record;
use cairn_tests::agent::Agent;
use cairn_tests::chance::Chance;
use cairn_tests::cluster::gone;
use cairn_tests::released::Release;
use cairn_tests::savers::{Ending, Saver, until_all_saved};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, ports, prepared, run, test_each_release, tied, walk};
use rustix::process::Signal;
use serde_json::{Value, json};

const EXECUTORS: [&str; 3] = ["n1", "n2", "n3"];
const NODES: [&str; 4] = ["n1", "n2", "n3", "s1"];
/// The version of this build.
const VERSION: &str = env!("CARGO_PKG_VERSION");

test_each_release!(
    a_cluster_is_upgraded_while_applications_work,
    an_upgrade_waits_for_a_member_that_is_down,
    a_follower_installs_a_snapshot_from_a_leader_of_the_other_release,
    a_save_warns_about_each_part_that_an_unfinished_upgrade_omits,
    the_default_configuration_is_accepted,
    the_runbook_upgrades_a_used_cluster_and_every_version_loads,
);

/// Returns the nodes in a random order, which a failing test prints. `CAIRN_UPGRADE_SEED` repeats it.
#[allow(clippy::print_stdout, reason = "the seed of a failed test")]
fn drawn_order() -> Vec<&'static str> {
    let given = std::env::var("CAIRN_UPGRADE_SEED").ok().map(|seed| seed.parse().unwrap());
    let seed = given.unwrap_or_else(|| uuid::Uuid::now_v7().as_u64_pair().1);
    let mut chance = Chance::new(seed);
    let mut order = NODES.to_vec();
    order.sort_by_cached_key(|_| chance.draw());
    println!("CAIRN_UPGRADE_SEED={seed}: {order:?}");
    order
}

/// Starts a cluster of a release with three executors and a storage-only node. The nodes in `snapshotting` write a snapshot
/// every 60 entries.
fn start_released(cairnd: &Path, snapshotting: &[&str]) -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    let often: Vec<_> = snapshotting.iter().map(|node| (*node, "raft.snapshot_every", "60")).collect();
    prepared::configure(dir.path(), 3, 1, &often);
    Cluster::start_by(cairnd, dir, 3, 1)
}

/// Restarts a node with the given program, as docs/operations.md describes.
fn change(cluster: &mut Cluster, node: &str, cairnd: &Path) {
    let other = if node == "n1" { "n2" } else { "n1" };
    until("the node may be stopped", || {
        (cluster.cairn(other, ["node", "check", node, "--maintenance"]).code == 0).then_some(())
    });
    stop(cluster, node);
    cluster.revive_by(cairnd, node);
}

fn stop(cluster: &Cluster, node: &str) {
    let pid = cluster.node(node).pid;
    cluster.signal(node, Signal::TERM);
    until("the node has exited", || gone(pid).then_some(()));
}

/// Waits until all nodes have the same replicated state: their backups differ only in the first record.
fn until_replicas_are_equal(cluster: &Cluster) {
    let file = cluster.scratch().join("replica");
    let state_of = |node: &str| {
        Run::of(cluster.command(node, ["meta", "backup", "--force"]).arg(&file)).expect(0);
        let backup = fs::read(&file).unwrap();
        let first = record::body_len(BACKUP_KIND, backup.first_chunk().unwrap()).unwrap();
        backup[record::HEADER_BYTES + first..].to_vec()
    };
    until("all nodes have the same state", || {
        let states = NODES.map(state_of);
        states.iter().all(|state| *state == states[0]).then_some(())
    });
}

fn upgrade(cluster: &Cluster, flags: &[&str]) -> Run {
    cluster.cairn("n1", ["cluster", "upgrade"].iter().chain(flags))
}

/// The files of a data directory, by their paths, with their digests. Locks, sockets and logs are left out.
fn data(dir: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![dir.to_owned()]);
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()) {
            let is_data = !path.extension().is_some_and(|end| end == "log" || end == "sock" || end == "pid");
            if path.is_dir() {
                folders.push(path);
            } else if is_data && !path.ends_with("lock") {
                let digest = files::digest_of(&path).unwrap();
                found.insert(path, digest);
            }
        }
    }
    found
}

fn a_cluster_is_upgraded_while_applications_work(release: Release) {
    let Some((old, old_cairn)) = release.programs() else { return };
    let (new, new_cairn) = (bins::cairnd(), bins::cairn());
    let mut cluster = start_released(&old, &NODES);
    if release.has_keys {
        assert_eq!(upgrade(&cluster, &[]).expect(0).json()["level"], release.level);
        assert_eq!(cluster.cairn("n1", ["access", "status"]).expect(0).json()["closed"], true);
    } else {
        let refused = upgrade(&cluster, &[]).expect(2);
        assert!(refused.stderr.contains("runs cairnd 0.1.0, which does not support this request"), "{refused:?}");
    }

    // An agent of that release keeps its lease all the time.
    let endpoints: Vec<String> = EXECUTORS.map(|node| cluster.node(node).endpoint).into();
    let state = cluster.scratch().join("agent-state");
    let mut command = run::cairn_by(&old_cairn, &endpoints.join(","), ["run", "app/agent", "--lease", "10s"]);
    command.args(["--every", "200ms", "--replicas", "1", "--state"]).arg(&state);
    command.args(["--", "sh", "-c", "while :; do date +%N > \"$CAIRN_STATE\"; sleep 0.1; done"]);
    let mut agent = Agent::start(command);
    let epoch = agent.until("claimed")["epoch"].clone();

    let savers = [("n1", &old_cairn), ("n2", &new_cairn), ("n3", &old_cairn)]
        .map(|(node, cairn)| Saver::by(cairn, &cluster, node, node, 2));
    let (scratch, ended) = (cluster.scratch(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let workers: Vec<_> = savers.iter().map(|saver| scope.spawn(|| saver.work(&scratch, &ended))).collect();
        let _ending = Ending(&ended);
        for (done, node) in drawn_order().into_iter().enumerate() {
            until_all_saved(&savers, &workers);
            change(&mut cluster, node, &new);
            if done == 1 {
                until_all_saved(&savers, &workers);
                change(&mut cluster, node, &old);
                until_all_saved(&savers, &workers);
                change(&mut cluster, node, &new);
            }
            if done < 3 {
                let early = Run::of(&mut cluster.command(node, ["cluster", "upgrade", "--now"])).expect(4);
                assert!(early.stderr.contains(&format!("still runs cairnd {release}")), "{early:?}");
                assert_apps_of_a_mixed_cluster(&cluster, node, release);
            }
        }
        until_all_saved(&savers, &workers);
        let ready = upgrade(&cluster, &[]).expect(0).json();
        assert_eq!((&ready["level"], &ready["finished"]), (&json!(release.level), &json!(false)), "{ready}");
        let done = upgrade(&cluster, &["--now"]).expect(0).json();
        assert_eq!((&done["level"], &done["finished"]), (&json!(Level::NEWEST), &json!(true)), "{done}");
        until_all_saved(&savers, &workers);
    });

    for saver in &savers {
        let shown = cluster.show("n2", &saver.name);
        assert_eq!(shown["head"], saver.saves.load(Ordering::Relaxed), "{shown}");
        assert_eq!(shown["epoch"], 1, "{shown}");
        for cairn in [&old_cairn, &new_cairn] {
            let out = cluster.scratch().join("loaded");
            let load = ["load", &saver.name, "--force", "--out"];
            Run::of(run::cairn_by(cairn, &cluster.node("n2").endpoint, load).arg(&out)).expect(0);
            files::same(&out, &saver.file);
        }
    }
    assert_eq!(cluster.show("n2", "app/agent")["epoch"], epoch);
    assert_eq!(agent.count("lost"), 0, "{:?}", agent.all());
    // Agents of 0.1.0 write no status file.
    if release.has_keys {
        let has_start = release.supports(Level::APPLICATIONS);
        let is_running = |app: &Value| app["state"] == "running" && app["since"].is_string() == has_start;
        until("s1 reports the old agent", || {
            is_running(&cluster.cairn("s1", ["apps"]).json()["apps"][0]).then_some(())
        });
    }

    drop(agent);
    until_replicas_are_equal(&cluster);

    let backup = cluster.scratch().join("backup");
    Run::of(run::cairn_by(&old_cairn, &cluster.node("n1").endpoint, ["meta", "backup"]).arg(&backup)).expect(0);
    an_old_program_refuses_the_data(&cluster, &old);
    cluster.revive("s1");
    until("the cluster is healthy", || (cluster.cairn("n1", ["cluster", "health"]).code == 0).then_some(()));
    an_old_node_cannot_join(&cluster, release, &old);
}

/// Only members that know the request for their status may get it.
fn assert_apps_of_a_mixed_cluster(cluster: &Cluster, node: &str, release: Release) {
    let silent = || cluster.cairn(node, ["apps"]).expect(0).json()["silent_nodes"].as_array().unwrap().len();
    if release.supports(Level::APPLICATIONS) {
        return until("the members of both releases report", || (silent() == 0).then_some(()));
    }
    assert!(silent() >= 2);
    let table = cluster.cairn(node, ["apps", "-o", "table"]).expect(0).text();
    assert!(table.contains("the upgrade has not finished"), "{table}");
}

/// After the raise the old program exits with the reason, and changes nothing.
fn an_old_program_refuses_the_data(cluster: &Cluster, old: &Path) {
    stop(cluster, "s1");
    let dir = cluster.dir().join("s1");
    let before = data(&dir);
    let mut start = Command::new(old);
    start.args(["start", "--config"]).arg(dir.join("cairnd.toml")).stdin(Stdio::null()).stdout(Stdio::null());
    let mut started = tied::spawn({
        start.stderr(Stdio::piped());
        start
    });
    let ended = until("the old program ends", || started.try_wait().unwrap());
    let mut stderr = String::new();
    std::io::Read::read_to_string(&mut started.stderr.take().unwrap(), &mut stderr).unwrap();
    assert!(!ended.success() && stderr.contains("a newer cairnd wrote it"), "{stderr}");
    assert_eq!(data(&dir), before, "{stderr}");
}

fn an_old_node_cannot_join(cluster: &Cluster, release: Release, old: &Path) {
    let scratch = cluster.scratch();
    prepared::configure(&scratch, 4, 0, &[]);
    let mut join = Command::new(old);
    join.args(["join", "--seed", &cluster.node("n1").endpoint, "--config"]).arg(scratch.join("n4/cairnd.toml"));
    if release.has_keys {
        let invited = cluster.cairn("n1", ["node", "invite"]).expect(0).json();
        join.args(["--token", invited["token"].as_str().unwrap()]);
    }
    let refused = Run::of(&mut join).expect(4);
    assert!(refused.stderr.contains(&format!("this cluster needs cairnd {VERSION} or newer")), "{refused:?}");
}

/// An unknown request or field does not close the connection.
#[test]
fn a_request_of_a_later_release_is_refused_with_the_program_that_the_node_runs() {
    let cluster = prepared::start_open(1, 0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut stream = tokio::net::TcpStream::connect(cluster.node("n1").endpoint).await.unwrap();
        First::Introduction(Introduction::client()).send(&mut stream).await.unwrap();
        assert_eq!(wire::receive::<Welcome>(&mut stream).await.unwrap(), Welcome(Ok(())));
        let client = CairnJsonClient::new(tarpc::client::Config::default(), codec::json(stream)).spawn();
        let ask = |name: &str, request| client.call(codec::context(), name.into(), request);
        let refused = ask("later", json!({ "a": 1 })).await.unwrap().unwrap_err();
        assert_eq!(
            refused.message,
            format!("node n1 runs cairnd {VERSION}, which does not know the request \"later\"")
        );
        let wrong = ask("show_upgrade", json!({ "wait": "long" })).await.unwrap().unwrap_err();
        assert!(wrong.message.contains("\"show_upgrade\" cannot be read"), "{wrong}");
        let more = json!({ "wait": { "secs": 5, "nanos": 0 }, "since": "a later release" });
        assert_eq!(ask("show_upgrade", more).await.unwrap().unwrap()["level"], Level::NEWEST.0);
    });
}

/// A member that does not answer could come back with its older program.
fn an_upgrade_waits_for_a_member_that_is_down(release: Release) {
    let Some(old) = release.program("cairnd") else { return };
    let mut cluster = start_released(&old, &NODES);
    for node in NODES {
        change(&mut cluster, node, &bins::cairnd());
    }
    stop(&cluster, "s1");
    let shown = upgrade(&cluster, &[]).expect(0).json();
    let of_s1 = |node: &Value| node["node"] == "s1" && node["version"].is_null();
    assert!(shown["nodes"].as_array().unwrap().iter().any(of_s1), "{shown}");
    let refused = upgrade(&cluster, &["--now"]).expect(4);
    assert!(refused.stderr.contains("node s1 does not answer"), "{refused:?}");
    assert_eq!(upgrade(&cluster, &[]).expect(0).json()["level"], release.level);

    // The member can return with its old program.
    cluster.revive_by(&old, "s1");
    cluster.until_state("n1", "s1", "up");
}

/// A release keeps 100,000 entries behind a snapshot. The new program purges the log for it: a test build can keep none.
fn a_follower_installs_a_snapshot_from_a_leader_of_the_other_release(release: Release) {
    const ROUNDS_MAX: usize = 8;
    let Some(old) = release.program("cairnd") else { return };
    let new = bins::cairnd();
    // `s1` writes no snapshot of its own in so few entries, so a new snapshot file there came from the leader.
    let mut cluster = start_released(&old, &EXECUTORS);
    let snapshot = cluster.dir().join("s1/snapshots/state");
    cluster.set_env(vec![("CAIRN_CRASH_KEPT".into(), "0".into())]);
    EXECUTORS.iter().for_each(|node| change(&mut cluster, node, &new));
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "1"]).arg(&file)).expect(0);

    // Returns whether `s1` caught up by a snapshot.
    let mut catch_up = |leader: &Path, follower: &Path| {
        stop(&cluster, "s1");
        let before = fs::read(&snapshot).ok();
        restart_executors(&mut cluster, &new);
        for _ in 0..150 {
            cluster.cairn("n1", ["claim", "app/state"]).expect(0);
        }
        restart_executors(&mut cluster, leader);
        cluster.revive_by(follower, "s1");
        until_replicas_are_equal(&cluster);
        fs::read(&snapshot).ok() != before
    };
    // A leader postpones the purge of entries that it is sending, so a follower sometimes gets entries instead.
    for (leader, follower) in [(&new, &old), (&old, &new)] {
        assert!((0..ROUNDS_MAX).any(|_| catch_up(leader, follower)), "{} sent no snapshot", leader.display());
    }
}

fn restart_executors(cluster: &mut Cluster, cairnd: &Path) {
    for node in EXECUTORS {
        stop(cluster, node);
        cluster.revive_by(cairnd, node);
    }
}

fn a_save_warns_about_each_part_that_an_unfinished_upgrade_omits(release: Release) {
    let Some(old) = release.program("cairnd") else { return };
    let dir = tempfile::tempdir().unwrap();
    prepared::configure(dir.path(), 1, 0, &[]);
    let mut cluster = Cluster::start_by(&old, dir, 1, 0);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    let warnings = |cluster: &Cluster| {
        let save = ["save", "job", "--replicas", "0", "--label", "step=1", "--base", "job"];
        let saved = Run::of(cluster.command("n1", save).arg(&file)).expect(0);
        ["the labels were", "attributes were not saved", "the base was not used"]
            .map(|part| saved.stderr.contains(part))
    };
    let omitted = [!release.has_keys, !release.has_keys, !release.supports(Level::PATCHES)];
    assert_eq!(warnings(&cluster), omitted);
    stop(&cluster, "n1");
    cluster.revive_by(&bins::cairnd(), "n1");
    assert_eq!(warnings(&cluster), omitted);
    upgrade(&cluster, &["--now"]).expect(0);
    assert_eq!(warnings(&cluster), [false; 3]);
}

fn the_default_configuration_is_accepted(release: Release) {
    let Some(old) = release.program("cairnd") else { return };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cairnd.toml");
    fs::write(&file, Run::of(Command::new(old).args(["config", "default"])).expect(0).text()).unwrap();
    let mut check = Command::new(bins::cairnd());
    check.args(["config", "check", "--set", "node.name=n1", "--set", "node.dir=.", "--config"]).arg(&file);
    Run::of(&mut check).expect(0);
}

/// The commands of the runbook upgrade a cluster that the released programs have made and used.
fn the_runbook_upgrades_a_used_cluster_and_every_version_loads(release: Release) {
    let Some(old) = release.program("cairnd") else { return };
    let directory = old.parent().unwrap().display().to_string();
    let variables = [("OLD", directory), ("BASE_PORT", ports::reserve(15).start.to_string())];
    let output = walk::run_installed(include_str!("upgrade.sh"), &variables).expect(0).text();
    for expected in ["The upgrade is finished", "every version loads"] {
        assert!(output.contains(expected), "{expected:?} is missing: {output}");
    }
}

#[test]
fn options_that_need_the_upgrade_say_so_before_any_work() {
    let Some((old, _)) = cairn_tests::released::V0_2_0.programs() else { return };
    let cluster = start_released(&old, &NODES);
    let state = format!("{}/state/", cluster.scratch().display());
    let run = |flag| cluster.cairn("n1", ["run", "app", "--timeout", "5s", "--state", &state, flag, "--", "true"]);
    if cairn_tests::mounts::can_use_fuse() {
        let mounted = run("--sync").expect(5);
        assert!(mounted.stderr.contains("cannot save until the upgrade from 0.2.0"), "{mounted:?}");
        cluster.cairn("n1", ["show", "app"]).expect(3);
    }
    let plain = run("--output=table");
    assert!(plain.stderr.contains("--fall-back have no effect until the upgrade"), "{plain:?}");
    let rule = cluster.cairn("n1", ["retain", "app", "--keep", "5"]).expect(4);
    assert!(rule.stderr.contains("needs a finished upgrade"), "{rule:?}");
}
