//! A process outside the command writes the state, as a container does.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use cairn_tests::agent::{Agent, words};
use cairn_tests::lines::{assert_refused, cairn};
use cairn_tests::{Cluster, Run, Shared, confined, mounts};
use rustix::process::Signal;

static CLUSTER: Shared = Shared::new(2, 0);

/// Starts an owner on n1, whose command dies of SIGTERM, and a standby on n2.
fn start(cluster: &Cluster, name: &str, capture: &str) -> [Agent; 2] {
    start_script(cluster, name, capture, "exec sleep 1000")
}

fn start_script(cluster: &Cluster, name: &str, capture: &str, script: &str) -> [Agent; 2] {
    let state = |node: &str| cluster.scratch().join(format!("{name}-on-{node}/"));
    let flags = ["--standby", "--replicas", "1", "--lease", "5m", "--capture", capture];
    fs::create_dir(state("n1")).unwrap();
    fs::write(state("n1").join("data"), "1").unwrap();
    [("n1", "started"), ("n2", "standing_by")].map(|(node, event)| {
        let mut agent = Agent::start(cluster.command(node, words(name, &state(node), &flags, script)));
        agent.until(event);
        agent
    })
}

fn open(cluster: &Cluster, name: &str) -> File {
    File::options().write(true).open(cluster.scratch().join(format!("{name}-on-n1/data"))).unwrap()
}

#[test]
fn process_that_may_be_the_program_fails_a_move_and_a_stop() {
    let cluster = CLUSTER.get();
    let [mut owner, _standby] = start(&cluster, "left", "auto");
    // It ends with its input, which `wait` closes.
    let hold = || Command::new("cat").stdin(Stdio::piped()).stdout(open(&cluster, "left")).spawn().unwrap();
    let mut holder = hold();
    assert_refused(cairn(&cluster, "n1", "move left --to n2"), 4, "restarts once that process has ended");
    holder.wait().unwrap();
    owner.until("started");

    let mut holder = hold();
    owner.signal(Signal::TERM);
    assert_refused(owner.end(), 1, &format!("process {} (cat)", holder.id()));
    holder.wait().unwrap();
    assert_refused(cairn(&cluster, "n2", "claim left"), 4, "n1");
}

#[test]
fn idle_bystander_fails_neither_a_move_nor_a_stop() {
    let cluster = CLUSTER.get();
    for capture in ["auto"].into_iter().chain(mounts::can_use_fuse().then_some("mount")) {
        let [_first, mut second] = start(&cluster, capture, capture);
        let _file = open(&cluster, capture);
        cairn(&cluster, "n1", &format!("move {capture} --to n2")).expect(0);
        second.until("started");
        let path = cluster.scratch().join(format!("{capture}-on-n2/data"));
        let _file = File::options().write(true).open(path).unwrap();
        second.signal(Signal::TERM);
        second.end().expect(0);
    }
}

#[test]
fn bystander_that_keeps_writing_fails_a_move_while_the_command_keeps_running() {
    let cluster = CLUSTER.get();
    for (name, interval_ms, stays_open) in [("busy", 5, true), ("slow", 300, true), ("closing", 300, false)] {
        // The agent must see that the command writes its files itself, and not through a daemon.
        let script = r#"exec 3> "$CAIRN_STATE/log"; echo opened it; exec sleep 1000"#;
        let [mut owner, _standby] = start_script(&cluster, name, "pause", script);
        owner.until_output("opened ");
        owner.signal(Signal::USR1);
        owner.until("saved");
        let _file = stays_open.then(|| open(&cluster, name));
        let write = || open(&cluster, name).write_all(b"x").unwrap();
        write();
        let moved = thread::scope(|scope| {
            let moving = scope.spawn(|| cairn(&cluster, "n1", &format!("move {name} --to n2")));
            while !moving.is_finished() {
                write();
                thread::sleep(Duration::from_millis(interval_ms));
            }
            moving.join().unwrap()
        });
        assert_refused(moved, 4, "keeps writing");
        assert_eq!((owner.count("stopping"), owner.count("started")), (0, 1), "{:?}", owner.all());
    }
}

#[test]
fn log_of_the_agent_has_no_other_writer() {
    let cluster = CLUSTER.get();
    let state = cluster.scratch().join("logged");
    fs::create_dir(&state).unwrap();
    let agent = cluster.command("n1", words("logged", &state, &["--replicas", "1", "--lease", "5m"], "true"));
    let log = state.join("log");
    let pipeline = ["sh", "-c", r#""$@" 2>&1 | tee "$0""#, log.to_str().unwrap()];
    let text = Run::of(&mut confined::wrapped(&pipeline, &agent)).text();
    assert!(text.contains("the lease was released") && !text.contains("(tee)"), "{text}");
}
