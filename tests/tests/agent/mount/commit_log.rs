//! A program that syncs without a rest, so that its newest records are only in a commit log.

mod damage;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use cairn_tests::agent::Agent;
use cairn_tests::released::V0_3_0;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, mounts};
use rustix::process::Signal;

use super::{Machine, SYNC, until_logged};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const WRITER: &str = "for n in $(seq 100000); do echo $n >> log; sync log; echo record $n; done";

fn acknowledged(agent: &Agent) -> usize {
    agent.until_output("record ").parse().unwrap()
}

fn parts_on(cluster: &Cluster, node: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(cluster.node(node).dir.join("segments")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "commits")).collect()
}

/// Waits until `keeper` has a log, and the fsyncs far outnumber the new versions.
fn until_appending(cluster: &Cluster, agent: &Agent, keeper: &str) {
    let head = || cluster.cairn("n1", ["show", "app"]).json()["head"].as_u64();
    let until_more = |count| {
        let wanted = acknowledged(agent) + count;
        until("more records are acknowledged", || (acknowledged(agent) >= wanted).then_some(()));
    };
    until("the fsyncs go into a log", || {
        until_more(1);
        let before = head()?;
        until_more(20);
        (head()? < before + 10 && !parts_on(cluster, keeper).is_empty()).then_some(())
    });
    until_more(2);
}

/// Kills all machines so that none can close the log. Returns the number of acknowledged records.
fn lose_all(cluster: &Cluster, mut agent: Agent) -> usize {
    NODES.iter().for_each(|node| cluster.signal(node, Signal::STOP));
    NODES.iter().for_each(|node| cluster.kill(node));
    agent.kill();
    acknowledged(&agent)
}

#[track_caller]
fn assert_has(log: &str, count: usize) {
    let records: Vec<usize> = log.lines().map(|line| line.parse().unwrap()).collect();
    assert!(records.starts_with(&Vec::from_iter(1..=count)), "{} of {count} records", records.len());
}

#[test]
fn hung_keeper_is_dropped_and_later_keeps_the_log_again() {
    let Some((cluster, machine)) = Machine::apart(3) else { return };
    let agent = machine.start(&cluster, SYNC);
    machine.begin(WRITER);
    until_appending(&cluster, &agent, "n3");
    cluster.signal("n3", Signal::STOP);
    until_appending(&cluster, &agent, "n2");
    let count = acknowledged(&agent);
    assert_has(&machine.saved(&cluster, "log"), count);

    let old = parts_on(&cluster, "n3");
    cluster.signal("n3", Signal::CONT);
    until("the old log is deleted", || old.iter().all(|part| !part.exists()).then_some(()));
    until_appending(&cluster, &agent, "n3");
}

#[test]
fn pin_at_now_has_every_acknowledged_record() {
    let Some((cluster, machine)) = Machine::apart(3) else { return };
    let agent = machine.start(&cluster, &[SYNC, &["--keep", "100"]].concat());
    machine.begin(WRITER);
    until_appending(&cluster, &agent, "n2");
    let count = acknowledged(&agent);
    let version = cluster.cairn("n2", ["pin", "app", "--at", "now"]).expect(0).json()["version"].to_string();
    let out = machine.home.join("pinned");
    Run::of(cluster.command("n2", ["load", "app", "--version", &version, "--out"]).arg(&out)).expect(0);
    assert_has(&fs::read_to_string(out.join("log")).unwrap(), count);
}

#[test]
fn log_beside_a_witness_has_two_keepers_and_waits_for_the_second() {
    let Some(cluster) = mounts::can_use_fuse().then(crate::agent::witness::cluster) else { return };
    let machine = Machine::new(&cluster, "app", "n1");
    let agent = machine.start(&cluster, &[SYNC, &["--timeout", "10s"]].concat());
    machine.begin(WRITER);
    until_appending(&cluster, &agent, "n2");
    assert!(parts_on(&cluster, "s1").is_empty());
    until("the cluster is healthy", || (cluster.cairn("n1", ["cluster", "health"]).code == 0).then_some(()));
    cluster.kill("n2");
    until_logged(&agent, "--allow-single-copy");
}

#[test]
fn upgrade_under_a_writer_opens_a_log_from_which_a_standby_of_0_3_0_takes_over() {
    let Some((cairnd, cairn)) = V0_3_0.programs().filter(|_| mounts::can_use_fuse()) else { return };
    let mut cluster = Cluster::start_by(&cairnd, tempfile::tempdir().unwrap(), 3, 0);
    let [first, second] = ["n1", "n2"].map(|node| Machine::new(&cluster, "app", node));
    let mut owner = first.start(&cluster, SYNC);
    first.begin(WRITER);
    for node in NODES {
        let before = acknowledged(&owner);
        until("the writer continues", || (acknowledged(&owner) > before + 1).then_some(()));
        cluster.kill(node);
        cluster.revive(node);
    }
    until("the upgrade is finished", || {
        (cluster.cairn("n1", ["cluster", "upgrade", "--now"]).code == 0).then_some(())
    });
    let own = second.command(&cluster, &[SYNC, &["--standby"]].concat());
    let mut old = Command::new(cairn);
    old.args(own.get_args()).envs(own.get_envs().filter_map(|(key, value)| Some((key, value?))));
    let mut standby = Agent::start(old);
    standby.until("applied");
    until_appending(&cluster, &owner, "n2");

    let epoch = cluster.show("n1", "app")["epoch"].to_string();
    cluster.kill("n1");
    owner.kill();
    cluster.cairn("n2", ["release", "app", "--epoch", &epoch]).expect(0);
    second.execute(&standby, "cp log ../found");
    assert_has(&fs::read_to_string(second.home.join("disk/found")).unwrap(), acknowledged(&owner));
}

#[test]
fn export_and_recovery_on_one_keeper_have_every_record() {
    let Some((mut cluster, machine)) = Machine::apart(3) else { return };
    let agent = machine.start(&cluster, &[SYNC, &["--ack", "all"]].concat());
    machine.begin(WRITER);
    until_appending(&cluster, &agent, "n2");
    let count = lose_all(&cluster, agent);

    let (dir, tar) = (cluster.node("n2").dir, machine.home.join("exported"));
    let cairnd = |args: &[&str], path| Run::of(Command::new(bins::cairnd()).args(args).arg(path)).expect(0);
    cairnd(&["fsck", "--dir"], dir.clone());
    cairnd(&["export", "app", "--out", tar.to_str().unwrap(), "--dir"], dir.clone());
    assert_has(&Run::of(Command::new("tar").arg("-xOf").arg(tar)).expect(0).text(), count);

    let recovered = cairnd(&["recover", "--yes", "-o", "json", "--config"], dir.join("cairnd.toml")).json();
    cluster.revive("n2");
    cluster.cairn("n2", ["meta", "restore", recovered["backup"].as_str().unwrap(), "--yes"]).expect(0);
    let loaded = until("the newest version is adopted", || machine.load(&cluster));
    assert_has(&fs::read_to_string(loaded.join("log")).unwrap(), count);
}

#[test]
fn name_without_a_keeper_cannot_be_claimed_until_a_rollback() {
    let Some((mut cluster, machine)) = Machine::apart(3) else { return };
    let agent = machine.start(&cluster, SYNC);
    machine.begin(WRITER);
    until_appending(&cluster, &agent, "n2");
    lose_all(&cluster, agent);
    for node in NODES {
        parts_on(&cluster, node).into_iter().for_each(|part| fs::remove_file(part).unwrap());
        cluster.spawn_node(&bins::cairnd(), node);
    }
    NODES.iter().for_each(|node| cluster.until_state("n2", node, "up"));
    let shown = cluster.show("n2", "app");
    cluster.cairn("n2", ["release", "app", "--epoch", &shown["epoch"].to_string()]).expect(0);

    let rollback = format!("rollback app --version {}", shown["head"]);
    for request in ["claim app", "load app", "pin app --at now"] {
        let error = cluster.cairn("n2", request.split(' ').chain(["--timeout", "3s"])).expect(5).error().to_string();
        assert!(error.contains("n1: ") && error.contains(&rollback), "{error}");
    }
    cluster.cairn("n2", rollback.split(' ')).expect(0);
    cluster.cairn("n2", ["claim", "app"]).expect(0);
}

#[test]
fn fold_that_has_lost_most_files_pins_its_predecessor() {
    let Some((cluster, machine)) = Machine::apart(3) else { return };
    let agent = machine.start(&cluster, SYNC);
    let writer =
        "for n in $(seq 100000); do echo $n >> log; [ ! -e ../../go ] || rm -f file-*; sync .; echo record $n; done";
    machine.begin(&format!("seq 200 | split -l 1 - file-; {writer}"));
    until_appending(&cluster, &agent, "n2");
    fs::write(machine.home.join("go"), "").unwrap();
    let (version, cause) = until("a version is pinned", || crate::agent::safety_pins::pins(&cluster).pop());
    let out = machine.home.join("pinned");
    Run::of(cluster.command("n2", ["load", "app", "--version", &version.to_string(), "--out"]).arg(&out)).expect(0);
    assert_eq!((cause.as_str(), fs::read_dir(out).unwrap().count()), ("shrunk", 201));
}

#[test]
fn given_files_replace_the_state_of_an_open_log() {
    let Some((cluster, machine)) = Machine::apart(3) else { return };
    let mut agent = machine.start(&cluster, SYNC);
    agent.until("started");
    machine.begin(WRITER);
    until_appending(&cluster, &agent, "n2");
    let given = crate::agent::safety_pins::directory(&cluster, "backup", "given");
    Run::of(cluster.command("n3", ["rollback", "app", "--timeout", "2m", "--files"]).arg(given)).expect(0);
    agent.until("started");
    machine.execute(&agent, "test ! -e log; echo ' and more' >> data; sync data");
    machine.until_saved(&cluster, "data", "given and more\n");
}
