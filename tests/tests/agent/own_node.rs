//! An agent whose own node is down, full or hung saves through another node, and hands the name to a standby.

use std::fs;
use std::path::Path;

use cairn_tests::agent::{Agent, COUNTER, words};
use cairn_tests::lines::{cairn, start};
use cairn_tests::mounts::{Mount, can_use_fuse};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, prepared};
use rustix::process::Signal;

/// Counts in a file that stays open. Each step changes too many bytes for a cut to be saved from memory.
const LARGE_COUNTER: &str = r#"
    cd "$CAIRN_STATE"; exec 3<> count
    n=$(cat count); echo "begins at ${n:=0} in epoch $CAIRN_EPOCH"
    trap 'echo "ends at $(cat count)"; exit 0' TERM
    while :; do
        n=$((n + 1)); echo $n 1<> count; yes $n | head -c 1000000 1<> bulk; sync count; sleep 0.1
    done
"#;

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
    first.signal(Signal::TERM);
    let run = first.end();
    assert!(run.stderr.contains("waiting for its replacement"), "{run:?}");
}

#[test]
fn state_that_outgrows_its_node_moves_to_the_standby() {
    let cluster = prepared::start(3, 0, &[("n1", "node.capacity", "1MiB")]);
    assert_moves_with(&cluster, 2_000_000);
}

/// Asserts that a command which writes this many bytes on n1 finds them on n2.
fn assert_moves_with(cluster: &Cluster, bytes: u32) {
    let grow = format!(
        r#"yes | head -c {bytes} > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; exec sleep 600"#
    );
    let mut first = start(cluster, "n1", "app", &["--hand-over-after", "1s"], &grow);
    first.until("started");
    let second = start(cluster, "n2", "app", &[], r#"echo "finds $(wc -c < "$CAIRN_STATE")"; exec sleep 600"#);
    assert_eq!(second.until_output("finds "), bytes.to_string());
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

/// Starts a cluster in which n1 has a disk of its own.
fn with_disk(mount: impl FnOnce(&Path) -> Option<Mount>) -> Option<(Cluster, Mount)> {
    let dir = tempfile::tempdir().unwrap();
    let disk = mount(&dir.path().join("n1"))?;
    prepared::configure(dir.path(), 3, 0, &[]);
    Some((Cluster::start_in(dir, 3, 0), disk))
}

fn ext4(at: &Path) -> Option<Mount> {
    Mount::formatted(at, "mkfs.ext4", &[])
}

/// Starts an owner on n1 and a standby on n2, for a name that is saved with these flags.
fn large_counters(cluster: &Cluster, (name, capture): (&str, &[&str])) -> [Agent; 2] {
    let flags = [&["--lease", "30s", "--grace", "1m", "--hand-over-after", "1s"], capture].concat();
    ["n1", "n2"].map(|node| {
        fs::create_dir(cluster.scratch().join(format!("{name}-on-{node}"))).unwrap();
        let agent = start(cluster, node, name, &flags, LARGE_COUNTER);
        until("there is a version", || cairn(cluster, node, &format!("show {name}")).json()["head"].as_u64());
        agent
    })
}

#[test]
fn nothing_is_lost_with_a_node_whose_disk_hangs() {
    let Some((cluster, disk)) = with_disk(ext4).filter(|_| can_use_fuse()) else { return };
    let captures: [(_, &[_]); 3] =
        [("pause", &["--capture", "pause"]), ("mount", &["--capture", "mount"]), ("sync", &["--sync"])];
    let mut pairs = Vec::from(captures.map(|capture| large_counters(&cluster, capture)));
    pairs.push(owner_and_standby(&cluster, &["--snapshot", r#"cp "$CAIRN_STATE" "$CAIRN_SNAPSHOT""#]).into());
    let frozen = disk.freeze();
    pairs.iter().for_each(|[first, second]| assert_continues(first, second));
    drop(frozen);
    for agent in pairs.into_iter().flatten() {
        agent.signal(Signal::TERM);
        agent.end().expect(0);
    }
}

#[test]
fn standby_takes_over_if_the_disk_of_both_the_node_and_the_state_hangs() {
    let Some((cluster, disk)) = with_disk(ext4) else { return };
    let state = cluster.node("n1").dir.join("app");
    let mut first = Agent::start(cluster.command("n1", words("app", &state, &["--lease", "15s"], COUNTER)));
    first.until("saved");
    let second = start(&cluster, "n2", "app", &[], COUNTER);
    let _frozen = disk.freeze();
    second.until_output("begins at ");
}

#[test]
fn state_that_outgrows_the_spool_moves_to_the_standby() {
    let Some((cluster, disk)) = with_disk(|at| Mount::small(at, 256 << 20)) else { return };
    disk.fill("filler", 8 << 20);
    assert_moves_with(&cluster, 16_000_000);
}

#[test]
fn state_that_fits_only_into_the_reserve_moves_to_the_standby() {
    let Some((cluster, disk)) = with_disk(|at| Mount::small(at, 256 << 20)) else { return };
    disk.fill("filler", 12 << 20);
    assert_moves_with(&cluster, 2_000_000);
}
