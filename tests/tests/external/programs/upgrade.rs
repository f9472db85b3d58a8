//! A cluster of an earlier release is upgraded while SQLite runs on it with `--sync`. Its old agent later takes over a commit log.

use std::path::Path;

use cairn_tests::agent::Agent;
use cairn_tests::cluster::gone;
use cairn_tests::released::{Release, V0_3_0, V0_4_0};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, bins, files, mounts, prepared, run};
use rustix::process::Signal;

use super::machine::Machine;
use super::{NAME, Owner, Program, SQLITE, Setup};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// A commit log is open during this upgrade.
#[test]
fn synced_database_keeps_every_row_through_an_upgrade_from_0_4_0_and_a_takeover_by_its_old_agent() {
    upgrade_and_take_over(V0_4_0);
}

/// This agent knows no commit logs.
#[test]
fn synced_database_keeps_every_row_through_an_upgrade_from_0_3_0_and_a_takeover_by_its_old_agent() {
    upgrade_and_take_over(V0_3_0);
}

fn upgrade_and_take_over(release: Release) {
    let can_run = mounts::can_use_fuse() && SQLITE.is_installed();
    let Some((old_cairnd, old_cairn)) = release.programs().filter(|_| can_run) else { return };
    let dir = tempfile::tempdir().unwrap();
    prepared::configure(dir.path(), 3, 0, &[]);
    let cluster = Cluster::start_by(&old_cairnd, dir, 3, 0);
    let mut setup = Setup { cluster, program: &SQLITE, flags: &[], account: None };
    let machine = |node| Machine { must_fsync: true, ..Machine::new(&setup.cluster, node, None) };
    let [first, second] = ["n1", "n2"].map(machine);

    SQLITE.prepare(&first);
    let (old, _) = Owner::take_over(setup.program, agent(&setup.cluster, &old_cairn, "n1", &first), first);
    upgrade(&mut setup.cluster, &old);

    let cluster = &setup.cluster;
    let mut standby = agent(cluster, &bins::cairn(), "n2", &second);
    standby.until("standing_by");
    let segments = || files::names(&cluster.node("n2").dir.join("segments"));
    let before_move = segments();
    cluster.cairn("n2", ["move", NAME, "--to", "n2", "--timeout", "90s"]).expect(0);
    let acknowledged = old.writer.end();
    let (mut new, records) = Owner::take_over(setup.program, standby, second);
    assert!((acknowledged..=acknowledged + 1).contains(&records), "{records} of {acknowledged} records");

    until("the new agent has a commit log", || {
        segments().into_iter().find(|name| name.ends_with(".0.commits") && !before_move.contains(name))
    });
    new.until_more_records();
    cluster.kill("n2");
    new.agent.kill();
    let acknowledged = new.writer.end();
    mounts::clear(&new.machine.state());
    until("the old agent takes over", || (old.agent.count("started") == 2).then_some(()));
    let records = until("the program replies", || SQLITE.check(&old.machine));
    assert!((acknowledged..=acknowledged + 1).contains(&records), "{records} of {acknowledged} records");
    old.agent.signal(Signal::TERM);
    old.agent.end().expect(0);
}

/// Restarts each node with this build, and raises the level. No write may fail meanwhile.
fn upgrade(cluster: &mut Cluster, owner: &Owner) {
    for node in NODES {
        owner.until_more_records();
        let pid = cluster.node(node).pid;
        cluster.signal(node, Signal::TERM);
        until("the node has exited", || gone(pid).then_some(()));
        cluster.revive_by(&bins::cairnd(), node);
        cluster.until_state(node, node, "up");
    }
    owner.until_more_records();
    assert_eq!(cluster.cairn("n1", ["cluster", "upgrade", "--now"]).expect(0).json()["finished"], true);
    owner.until_more_records();
}

/// Starts an agent with the program `cairn`.
fn agent(cluster: &Cluster, cairn: &Path, node: &str, machine: &Machine) -> Agent {
    let program = SQLITE.command(machine);
    let words = ["run", NAME, "--standby", "--sync", "--lease", "20s", "--state"];
    let mut run = run::cairn_by(cairn, &cluster.node(node).endpoint, words);
    run.arg(machine.state().join("")).arg("--").arg(program.get_program()).args(program.get_args());
    Agent::start(run)
}
