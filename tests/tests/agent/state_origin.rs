//! An agent resumes from the right state. It determines whether its local state is newer than the newest version,
//! older, or unrelated to the name.

use std::fs;
use std::path::PathBuf;

use cairn_tests::Cluster;
use cairn_tests::agent::{Agent, until_gone, words};
use cairn_tests::wait::until;
use rustix::process::Signal;

const FAST: [&str; 4] = ["--lease", "2s", "--replicas", "1"];
const OFTEN: [&str; 2] = ["--every", "200ms"];
/// A script that prints its initial state and runs until SIGTERM.
const IDLE: &str = r#"echo "begins with $(cat "$CAIRN_STATE" 2> /dev/null || echo nothing)"
    trap 'exit 0' TERM; while :; do sleep 0.05; done"#;

fn path(cluster: &Cluster, node: &str) -> PathBuf {
    let folder = cluster.scratch().join(node);
    fs::create_dir_all(&folder).unwrap();
    folder.join("state")
}

fn start(cluster: &Cluster, node: &str, more: &[&str], script: &str) -> Agent {
    let path = path(cluster, node);
    Agent::start(cluster.command(node, words("app", &path, &[&FAST[..], more].concat(), script)))
}

#[test]
fn killed_agent_continues_with_the_newer_state_on_its_disk() {
    let cluster = Cluster::start(2, 0);
    let script = r#"put() { echo "$1" > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; }
        put saved; until [ -e "$CAIRN_STATE.go" ]; do sleep 0.05; done
        put newer; echo "as $$"; while :; do sleep 0.05; done"#;
    let mut first = start(&cluster, "n1", &["--every", "never"], script);
    first.until("started");
    until("the state exists", || path(&cluster, "n1").exists().then_some(()));
    first.signal(Signal::USR1);
    first.until("saved");
    fs::write(path(&cluster, "n1").with_extension("go"), "").unwrap();
    let command = cairn_tests::agent::process(&first.until_output("as "));
    first.kill();
    until_gone(command);
    let again = start(&cluster, "n1", &[], IDLE);
    assert_eq!(again.until_output("begins with "), "newer");
    again.signal(Signal::TERM);
    again.end();

    // After another node has owned the name, that node's state wins and the local one is moved aside.
    let other = start(&cluster, "n2", &[], r#"echo other > "$CAIRN_STATE""#);
    other.end().expect(0);
    let back = start(&cluster, "n1", &[], IDLE);
    assert_eq!(back.until_output("begins with "), "other");
    assert_eq!(fs::read_to_string(path(&cluster, "n1").with_extension("replaced")).unwrap(), "newer\n");
}

#[test]
fn standby_leaves_an_unrelated_state_alone_until_it_takes_over() {
    let cluster = Cluster::start(2, 0);
    let script = r#"put() { echo "$1" > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; }
        put one; until [ -e "$CAIRN_STATE.go" ]; do sleep 0.05; done; put theirs; while :; do sleep 0.05; done"#;
    let mut owner = start(&cluster, "n1", &OFTEN, script);
    owner.until("saved");
    let mine = path(&cluster, "n2");
    fs::write(&mine, "mine").unwrap();
    let mut standby = start(&cluster, "n2", &["--standby"], IDLE);
    let message = standby.until("standing_by")["message"].to_string();
    assert!(message.contains("left as it is"), "{message}");
    fs::write(path(&cluster, "n1").with_extension("go"), "").unwrap();
    let version = owner.until("saved")["version"].as_u64();
    until("the next version is on the standby's node", || {
        let shown = cluster.show("n2", "app");
        (shown["head"].as_u64() == version && shown["holders"].to_string().contains("n2")).then_some(())
    });
    assert_eq!(fs::read_to_string(&mine).unwrap(), "mine");
    owner.kill();
    assert_eq!(standby.until_output("begins with "), "theirs");
    let kept = fs::read_to_string(mine.with_extension("replaced")).unwrap();
    assert_eq!(kept, "mine");
}

#[test]
fn agent_with_a_state_registers_the_name_before_those_without() {
    let cluster = Cluster::start(3, 0);
    let mine = path(&cluster, "n1");
    fs::write(&mine, "ten years of data").unwrap();
    // The agent that has the state starts last.
    let agents = ["n3", "n2", "n1"].map(|node| start(&cluster, node, &["--standby"], IDLE));
    let began = until("one agent has started its command", || {
        agents.iter().find_map(|agent| {
            agent.output().iter().find_map(|line| line.strip_prefix("begins with ").map(str::to_owned))
        })
    });
    assert_eq!(began, "ten years of data");
}

#[test]
fn edit_during_a_stop_is_saved_but_an_emptied_directory_is_loaded() {
    let cluster = Cluster::start(2, 0);
    let state = path(&cluster, "n1");
    let run = || start(&cluster, "n1", &[], r#"cat "$CAIRN_STATE/data""#).end().expect(0).text();
    fs::create_dir(&state).unwrap();
    fs::write(state.join(".lock"), "").unwrap();
    fs::write(state.join("data"), "one").unwrap();
    assert_eq!(run(), "one");

    fs::write(state.join("data"), "edited").unwrap();
    assert_eq!(run(), "edited");
    fs::remove_file(state.join("data")).unwrap();
    assert_eq!(run(), "edited");
}

#[test]
fn unchanged_state_is_saved_again_after_an_older_save_of_the_command() {
    let cluster = Cluster::start(2, 0);
    let state = path(&cluster, "n1");
    fs::write(&state, "newer").unwrap();
    let mut agent =
        start(&cluster, "n1", &[&OFTEN[..], &["--heartbeat", r#"echo >> "$CAIRN_STATE.beats""#]].concat(), IDLE);
    let epoch = agent.until("started")["epoch"].to_string();
    until("the agent is idle", || fs::read(state.with_extension("beats")).ok().filter(|beats| beats.len() > 2));

    let older = state.with_extension("older");
    fs::write(&older, "older").unwrap();
    cluster.cairn("n1", ["save", "app", older.to_str().unwrap(), "--epoch", &epoch]).expect(0);
    assert_eq!(agent.until("saved")["version"], 3);
}
