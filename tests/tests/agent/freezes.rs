//! `--on-outage freeze`: a frozen command continues under the same ownership, and otherwise never runs again.

use std::fs;

use cairn_store::proc::Process;
use cairn_tests::agent::{Agent, process, until_gone, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, http};
use rustix::process::{Pid, Signal, kill_process};

/// Starts a daemon that survives its parent and a hang-up, and that notes each time that it is resumed.
const SCRIPT: &str = r#"
    echo 1 > "$CAIRN_STATE"
    setsid sh -c 'trap "" HUP; trap ": > $CAIRN_STATE.resumed" CONT; echo "daemon $$"; while :; do sleep 1d & wait; done' &
    wait
"#;

fn start(cluster: &Cluster, node: &str, name: &str) -> Agent {
    let flags = ["--standby", "--on-outage", "freeze", "--lease", "8s", "--capture", "closed", "--every", "1s"];
    Agent::start(
        cluster.command(node, words(name, &cluster.scratch().join(format!("{node}-{name}")), &flags, SCRIPT)),
    )
}

fn daemon_of(agent: &Agent) -> Pid {
    process(&agent.until_output("daemon "))
}

fn has_resumed(cluster: &Cluster, name: &str) -> bool {
    cluster.scratch().join(format!("n1-{name}.resumed")).exists()
}

/// Suspends the agent until the cluster has ended its lease.
fn let_lease_expire(cluster: &Cluster, agent: &Agent, name: &str) -> Pid {
    let daemon = daemon_of(agent);
    until("there is a version", || cluster.show("n1", name)["head"].as_u64());
    agent.signal(Signal::STOP);
    until("the lease expires", || cluster.show("n1", name)["lease"].is_null().then_some(()));
    assert_eq!(Process::of(daemon.as_raw_nonzero()).stat().map(|stat| stat.state), Some(b'T'));
    assert_eq!(http::get(&cluster.node("n1").http, &format!("/primary/{name}")).unwrap().0, 503);
    let _ = fs::remove_file(cluster.scratch().join(format!("n1-{name}.resumed")));
    daemon
}

#[test]
fn frozen_command_continues_in_its_epoch_and_dies_after_a_takeover() {
    let cluster = Cluster::start(2, 0);
    let mut agent = start(&cluster, "n1", "app");
    let epoch = agent.until("started")["epoch"].clone();
    let_lease_expire(&cluster, &agent, "app");
    agent.signal(Signal::CONT);
    until("the command continues", || has_resumed(&cluster, "app").then_some(()));
    assert_eq!((&cluster.show("n1", "app")["epoch"], agent.count("started")), (&epoch, 1));

    let daemon = let_lease_expire(&cluster, &agent, "app");
    let mut successor = start(&cluster, "n2", "app");
    successor.until("started");
    agent.signal(Signal::CONT);
    until_gone(daemon);
    agent.until("standing_by");
    assert!(!has_resumed(&cluster, "app"));
}

#[test]
fn frozen_command_dies_with_its_guard_and_if_another_process_resumes_it() {
    let cluster = Cluster::start(1, 0);
    let agents = ["orphaned", "resumed"].map(|name| start(&cluster, "n1", name));
    let daemon = let_lease_expire(&cluster, &agents[0], "orphaned");
    kill_process(agents[0].guard(), Signal::KILL).unwrap();
    until_gone(daemon);
    assert!(!has_resumed(&cluster, "orphaned"));

    let daemon = let_lease_expire(&cluster, &agents[1], "resumed");
    kill_process(daemon, Signal::CONT).unwrap();
    until_gone(daemon);
}
