//! Local files continue only on evidence that they descend from the newest version (R28).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::agent::{Agent, process, until_gone, words};
use cairn_tests::mounts::{Mount, can_use_fuse};
use cairn_tests::released::V0_4_0;
use cairn_tests::run::cairn_by;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run};
use rustix::process::Signal;
use serde_json::Value;

use super::safety_pins::pins;

const FLAGS: [&str; 6] = ["--lease", "10s", "--replicas", "1", "--every", "never"];
/// A script that prints its data, and runs until SIGTERM.
const IDLE: &str = r#"echo "as $$"; echo "begins with $(cat "$CAIRN_STATE/data" 2> /dev/null || echo nothing)"
    trap 'exit 0' TERM; while :; do sleep 0.05; done"#;

/// A machine with a disk of its own, which holds the state and its mark.
struct Machine {
    disk: PathBuf,
    state: PathBuf,
}

impl Machine {
    fn new(cluster: &Cluster, name: &str) -> Self {
        let disk = cluster.scratch().join(name);
        fs::create_dir_all(&disk).unwrap();
        Self { state: disk.join("state/"), disk }
    }

    fn with_data(cluster: &Cluster, name: &str, data: &str) -> Self {
        let machine = Self::new(cluster, name);
        fs::create_dir(&machine.state).unwrap();
        machine.write(data);
        machine
    }

    fn write(&self, data: &str) {
        fs::write(self.state.join("data"), data).unwrap();
    }

    fn command(&self, cluster: &Cluster, node: &str, more: &[&str]) -> Command {
        cluster.command(node, words("app", &self.state, &[&FLAGS, more].concat(), IDLE))
    }

    /// Starts an agent, and checks the data on which its command starts.
    #[track_caller]
    fn run(&self, cluster: &Cluster, node: &str, more: &[&str], expected: &str) -> Agent {
        running(self.command(cluster, node, more), expected)
    }

    fn save(&self, agent: &mut Agent, data: &str) {
        self.write(data);
        agent.signal(Signal::USR1);
        agent.until("saved");
    }

    fn moved_aside(&self) -> String {
        fs::read_to_string(self.disk.join("state.replaced/data")).unwrap()
    }
}

#[track_caller]
fn running(command: Command, expected: &str) -> Agent {
    let mut agent = Agent::start(command);
    assert_eq!(agent.until_output("begins with "), expected, "{:#?}", agent.all());
    agent.until("started");
    agent
}

fn crash(mut agent: Agent) {
    let command = process(&agent.until_output("as "));
    agent.kill();
    until_gone(command);
}

fn stop(agent: Agent) -> Run {
    agent.signal(Signal::TERM);
    agent.end()
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    Run::of(Command::new("cp").arg("-a").args([from, to])).expect(0);
}

fn until_warning(cluster: &Cluster, kind: &str) -> Value {
    until(&format!("the warning {kind}"), || {
        let apps = cluster.cairn("n1", ["apps"]).json();
        apps["apps"][0]["warnings"].as_array()?.iter().find(|warning| warning["type"] == kind).cloned()
    })
}

#[test]
fn disk_that_is_restored_from_a_backup_gets_the_newest_version() {
    let cluster = Cluster::start(2, 0);
    let (machine, backup) = (Machine::with_data(&cluster, "h1", "first"), cluster.scratch().join("backup"));
    let mut agent = machine.run(&cluster, "n1", &[], "first");
    machine.save(&mut agent, "yesterday");
    copy(&machine.disk, &backup);
    machine.save(&mut agent, "today");
    crash(agent);

    copy(&backup, &machine.disk);
    let _agent = machine.run(&cluster, "n1", &[], "today");
    assert_eq!(machine.moved_aside(), "yesterday");
}

#[test]
fn plain_copy_over_the_files_of_a_crash_gives_the_newest_version_a_safety_pin() {
    let cluster = Cluster::start(2, 0);
    let machine = Machine::with_data(&cluster, "h1", "yesterday");
    let mut agent = machine.run(&cluster, "n1", &[], "yesterday");
    machine.save(&mut agent, "today");
    crash(agent);
    let newest = cluster.show("n1", "app")["head"].as_u64().unwrap();

    machine.write("yesterday");
    crash(machine.run(&cluster, "n1", &[], "yesterday"));
    let mut agent = machine.run(&cluster, "n1", &[], "yesterday");
    machine.save(&mut agent, "continued");
    stop(agent).expect(0);
    let mut agent = machine.run(&cluster, "n1", &[], "continued");
    machine.save(&mut agent, "after a stop");
    assert_eq!(pins(&cluster), [(newest, "crashed".into())]);
}

#[test]
fn directory_that_is_emptied_after_a_crash_is_loaded() {
    for mode in ["--capture=auto"].into_iter().chain(can_use_fuse().then_some("--capture=mount")) {
        let cluster = Cluster::start(2, 0);
        let machine = Machine::new(&cluster, "h1");
        let mut agent = machine.run(&cluster, "n1", &[mode], "nothing");
        fs::write(machine.state.join(".lock"), "").unwrap();
        machine.save(&mut agent, "data");
        crash(agent);
        if mode == "--capture=mount" {
            Run::of(Command::new("umount").arg("--lazy").arg(machine.disk.join("state"))).expect(0);
        }
        fs::remove_file(machine.state.join("data")).unwrap();
        machine.run(&cluster, "n1", &[mode], "data");
    }
}

#[test]
fn files_of_another_cluster_neither_replace_a_version_nor_start_a_second_copy() {
    let (former, cluster) = (Cluster::start(2, 0), Cluster::start(2, 0));
    let machine = Machine::with_data(&cluster, "h1", "trial");
    let mut agent = machine.run(&former, "n1", &[], "trial");
    until("the mark names another node", || {
        machine.save(&mut agent, &format!("{:?}", std::time::Instant::now()));
        fs::read_to_string(machine.disk.join(".state.cairn")).unwrap().contains("127.0.0.1").then_some(())
    });
    machine.write("trial");
    crash(agent);
    let refused = Agent::start(machine.command(&cluster, "n1", &[])).end().expect(4);
    assert!(refused.error().to_string().contains("another cluster"), "{refused:?}");

    // Both clusters have now had the name in the same epoch.
    stop(Machine::with_data(&cluster, "h2", "real").run(&cluster, "n2", &[], "real")).expect(0);
    let _agent = machine.run(&cluster, "n1", &[], "real");
    assert_eq!(machine.moved_aside(), "trial");
}

#[test]
fn copy_of_a_standby_does_not_bring_a_removed_name_back_without_force() {
    let cluster = Cluster::start(2, 0);
    let (owner, standby) = (Machine::with_data(&cluster, "h1", "old"), Machine::new(&cluster, "h2"));
    let mut agent = owner.run(&cluster, "n1", &[], "old");
    let mut follower = Agent::start(standby.command(&cluster, "n2", &["--standby"]));
    follower.until("applied");
    stop(follower).expect(0);
    owner.save(&mut agent, "new");
    stop(agent).expect(0);
    cluster.cairn("n1", ["rm", "app", "--yes"]).expect(0);

    Agent::start(standby.command(&cluster, "n2", &["--standby"])).end().expect(3);
    let mut unit = standby.command(&cluster, "n2", &["--standby"]);
    unit.env("NOTIFY_SOCKET", cluster.scratch().join("notify"));
    let waiting = Agent::start(unit);
    assert!(until_warning(&cluster, "unused_files")["message"].to_string().contains("removed"));
    assert_eq!(stop(waiting).expect(0).text(), "");
    standby.run(&cluster, "n2", &["--standby", "--force"], "old");
}

#[test]
fn standby_reports_files_that_were_never_saved() {
    let cluster = Cluster::start(2, 0);
    let _owner = Machine::with_data(&cluster, "h1", "fresh").run(&cluster, "n1", &[], "fresh");
    let real = Machine::with_data(&cluster, "h2", "real");
    let _standby = Agent::start(real.command(&cluster, "n2", &["--standby"]));
    let warning = until_warning(&cluster, "unused_files");
    assert!(warning["message"].to_string().contains("cairn rollback app --files"), "{warning}");
    assert_eq!(warning["fails_health"], false);
}

#[test]
fn disk_that_is_mounted_late_is_neither_saved_nor_marked() {
    if !can_use_fuse() {
        return;
    }
    for mode in ["--capture=auto", "--sync"] {
        let cluster = Cluster::start(2, 0);
        let machine = Machine::with_data(&cluster, "h1", "first");
        let mut agent = machine.run(&cluster, "n1", &[mode], "first");
        machine.save(&mut agent, "confirmed");

        let _disk = Mount::small(&machine.disk, 1 << 20).unwrap();
        fs::create_dir(&machine.state).unwrap();
        machine.write("stale");
        assert_eq!(until_warning(&cluster, "covered_path")["fails_health"], true, "{mode}");
        let ended = stop(agent).expect(1);
        assert!(ended.error().to_string().contains("no longer leads"), "{mode}: {ended:?}");
        assert!(ended.error()["hint"].to_string().contains("undo that"), "{mode}: {ended:?}");
        assert_eq!(fs::read_dir(&machine.disk).unwrap().count(), 1, "{mode}: nothing is written beside the state");
        machine.run(&cluster, "n1", &[mode], "confirmed");
    }
}

#[test]
fn mount_over_the_mount_of_the_agent_fails_health() {
    if !can_use_fuse() {
        return;
    }
    let cluster = Cluster::start(2, 0);
    let machine = Machine::with_data(&cluster, "h1", "first");
    let agent = machine.run(&cluster, "n1", &["--sync"], "first");
    let cover = Mount::small(&machine.disk.join("state"), 1 << 20).unwrap();
    assert_eq!(until_warning(&cluster, "covered_path")["fails_health"], true);
    drop(cover);
    stop(agent).expect(0);
}

#[test]
fn damaged_mark_is_reported_and_the_files_are_kept() {
    let cluster = Cluster::start(2, 0);
    let machine = Machine::with_data(&cluster, "h1", "saved");
    let agent = machine.run(&cluster, "n1", &[], "saved");
    machine.write("unsaved");
    crash(agent);
    fs::write(machine.disk.join(".state.cairn"), r#"{"ancestry":{"cou"#).unwrap();
    let agent = machine.run(&cluster, "n1", &[], "saved");
    assert!(agent.all().iter().any(|line| line.to_string().contains("is damaged")), "{:#?}", agent.all());
    assert_eq!(machine.moved_aside(), "unsaved");
}

#[test]
fn agents_of_0_4_0_and_of_this_release_continue_the_files_of_each_other_and_take_over() {
    let Some(released) = V0_4_0.program("cairn") else { return };
    let cluster = Cluster::start(2, 0);
    let run_old = |machine: &Machine, node: &str, expected: &str| {
        running(
            cairn_by(&released, &cluster.node(node).endpoint, words("app", &machine.state, &FLAGS, IDLE)),
            expected,
        )
    };
    let (one, other) = (Machine::with_data(&cluster, "h1", "1"), Machine::new(&cluster, "h2"));
    let mut agent = one.run(&cluster, "n1", &[], "1");
    one.save(&mut agent, "2");
    one.write("unsaved 3");
    crash(agent);
    crash(run_old(&one, "n1", "unsaved 3"));
    // The mark has lost its ancestry, and the newest version still has a label.
    crash(one.run(&cluster, "n1", &[], "unsaved 3"));
    let mut agent = one.run(&cluster, "n1", &[], "unsaved 3");
    one.write("4");
    agent.signal(Signal::TERM);
    agent.until("released");
    let agent = run_old(&other, "n2", "4");
    other.write("5");
    stop(agent).expect(0);
    let agent = one.run(&cluster, "n1", &[], "5");
    one.write("unsaved 6");
    crash(agent);
    one.run(&cluster, "n1", &[], "unsaved 6");
}
