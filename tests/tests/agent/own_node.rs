//! An agent whose own node is down or full saves through another node, and hands the name to a standby.

use std::fs;

use cairn_tests::agent::{Agent, COUNTER};
use cairn_tests::lines::{cairn, start};
use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, prepared};

/// Starts the counter on n1, with only that endpoint, and a standby on n2.
fn owner_and_standby(cluster: &Cluster, more: &[&str]) -> (Agent, Agent) {
    let flags = ["--lease", "30s", "--hand-over-after", "1s"];
    let mut owner = start(cluster, "n1", "app", &[&flags, more].concat(), COUNTER);
    owner.until("saved");
    (owner, start(cluster, "n2", "app", &[], COUNTER))
}

fn assert_continues(from: &Agent, to: &Agent) {
    let last = from.until_output("ends at ");
    to.until_output(&format!("begins at {last} in epoch"));
}

#[test]
fn nothing_is_lost_with_the_node_and_the_agent_stands_by_on_its_replacement() {
    let mut cluster = Cluster::start(3, 0);
    let beat = cluster.scratch().join("beat");
    let (mut first, second) =
        owner_and_standby(&cluster, &["--heartbeat", &format!("echo $CAIRN_SAVED > {}", beat.display())]);
    until("the heartbeat names a version", || fs::read_to_string(&beat).ok()?.trim().parse::<u64>().ok());

    cluster.kill("n1");
    let dir = cluster.node("n1").dir;
    let config = dir.join("cairnd.toml");
    let lost = cluster.scratch().join("lost");
    fs::rename(&dir, &lost).unwrap();
    assert_continues(&first, &second);

    cairn(&cluster, "n2", "node remove n1 --yes --force").expect(0);
    fs::create_dir(&dir).unwrap();
    fs::copy(lost.join("cairnd.toml"), &config).unwrap();
    let mut join = std::process::Command::new(cairn_tests::bins::cairnd());
    Run::of(join.args(["join", "--seed", &cluster.node("n2").endpoint, "--config"]).arg(&config)).expect(0);
    cluster.revive("n1");
    first.until("standing_by");
    cluster.until_state("n2", "n1", "up");
    cairn(&cluster, "n2", "move app --to n1").expect(0);
    assert_continues(&second, &first);
}

#[test]
fn state_that_outgrows_its_node_moves_to_the_standby() {
    let cluster = prepared::start(3, 0, &[("n1", "node.capacity", "1MiB")]);
    let grow = r#"yes | head -c 2000000 > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; exec sleep 600"#;
    let mut first = start(&cluster, "n1", "app", &["--hand-over-after", "1s"], grow);
    first.until("started");
    let second = start(&cluster, "n2", "app", &[], r#"echo "finds $(wc -c < "$CAIRN_STATE")"; exec sleep 600"#);
    assert_eq!(second.until_output("finds "), "2000000");
}

#[test]
fn nothing_is_lost_with_a_node_whose_spool_has_become_read_only() {
    let cluster = Cluster::start(3, 0);
    let (first, second) = owner_and_standby(&cluster, &[]);
    let spool = cluster.node("n1").dir.join("spool");
    let Some(_read_only) = Mount::read_only(&spool, &spool) else { return };
    cluster.kill("n1");
    assert_continues(&first, &second);
}
