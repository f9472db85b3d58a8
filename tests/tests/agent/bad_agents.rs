//! An agent rejects invalid input before it claims a name, and prints a hint.

use std::fs;

use cairn_tests::agent::{Agent, words};
use cairn_tests::{Cluster, Run, run};
use rustix::process::Signal;
use serde_json::json;

const IDLE: &str = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.1; done";

#[test]
fn invalid_run_arguments_are_rejected_before_the_name_is_claimed() {
    let cluster = Cluster::start(3, 1);
    let dir = cluster.scratch();
    let state = dir.join("state");
    let plain = dir.join("plain");
    fs::write(&plain, "no program").unwrap();
    let plain = plain.to_str().unwrap();
    for (program, expected) in [
        ("no-such-program", "cannot find the program"),
        ("/no/such/program", "cannot find the program"),
        (plain, "not executable"),
    ] {
        let args = ["run", "app", "--state", state.to_str().unwrap(), "--", program];
        let error = cluster.cairn("n1", args).expect(2).error();
        assert!(error["message"].as_str().unwrap().contains(expected), "{error}");
    }
    let link = dir.join("link");
    std::os::unix::fs::symlink(&state, &link).unwrap();
    for (path, code) in [("/dev/null", 2), ("/", 2), ("/no/such/folder/state", 1), (link.to_str().unwrap(), 2)] {
        let error = cluster.cairn("n1", ["run", "app", "--state", path, "--", "true"]).expect(code).error();
        assert!(error["hint"].is_string(), "{path}: {error}");
    }
    for flags in [
        ["--lease", "0s"],
        ["--lease", "1y"],
        ["--every", "0s"],
        ["--every", "soon"],
        ["--replicas", "-1"],
        ["--restarts", "x"],
    ] {
        let args = [&["run", "app", "--state", state.to_str().unwrap()][..], &flags, &["--", "true"]].concat();
        assert_eq!(cluster.cairn("n1", args).expect(2).error()["code"], "invalid", "{flags:?}");
    }
    cluster.cairn("n1", ["run", "app", "--state", "state"]).expect(2);
    cluster.cairn("n1", ["run", "../app", "--state", "state", "--", "true"]).expect(2);
    let error = Run::of(&mut cluster.command("s1", words("app", &state, &[], IDLE))).expect(4).error();
    assert!(error["message"].as_str().unwrap().contains("storage-only"), "{error}");
    assert_eq!(cluster.cairn("n1", ["ls"]).expect(0).json()["segments"], json!([]), "no name may be registered");
}

#[test]
fn second_agent_for_the_same_name_or_path_is_refused() {
    let cluster = Cluster::start(3, 0);
    let state = cluster.scratch().join("state");
    let mut agent = Agent::start(cluster.command("n1", words("app", &state, &[], IDLE)));
    agent.until("started");
    for more in [&[][..], &["--standby"]] {
        let error = Run::of(&mut cluster.command("n1", words("app", &state, more, IDLE))).expect(4).error();
        assert!(error["message"].as_str().unwrap().contains("another agent is already running app on n1"), "{error}");
    }
    // A state path is exclusive too, across all nodes of the machine.
    let error = Run::of(&mut cluster.command("n2", words("app/other", &state, &[], IDLE))).expect(4).error();
    assert!(error["message"].as_str().unwrap().contains("another agent is already using the state"), "{error}");
    let other = cluster.scratch().join("other");
    let error = Run::of(&mut cluster.command("n2", words("app", &other, &[], IDLE))).expect(4).error();
    assert!(error["message"].as_str().unwrap().contains("owned by node n1 under a lease"), "{error}");
    assert!(error["hint"].as_str().unwrap().contains("--standby"), "{error}");
    // A waiting standby holds no lease, so stopping it does not affect the owner.
    let mut standby = Agent::start(cluster.command("n2", words("app", &other, &["--standby"], IDLE)));
    standby.until("standing_by");
    standby.signal(Signal::TERM);
    standby.end().expect(0);
    assert_eq!(cluster.show("n3", "app")["owner"], "n1");
    agent.signal(Signal::TERM);
    agent.end().expect(0);
}

#[test]
fn command_that_ignores_sigterm_is_killed_after_the_grace_period() {
    let cluster = Cluster::start(1, 0);
    let state = cluster.scratch().join("state");
    let more = ["--replicas", "0", "--grace", "300ms"];
    let ignores_sigterm = "trap '' TERM INT; echo one > \"$CAIRN_STATE\"; echo ready; while :; do sleep 0.1; done";
    let agent = Agent::start(cluster.command("n1", words("app", &state, &more, ignores_sigterm)));
    agent.until_output("ready");
    agent.signal(Signal::INT);
    let ended = agent.end().expect(1);
    assert!(ended.stderr.contains("did not stop in time"), "{ended:?}");
    assert!(
        cluster.show("n1", "app")["head"].is_null(),
        "the state of a killed command may be incomplete and must not be saved"
    );
}

#[test]
fn agent_exits_when_its_name_is_removed() {
    let cluster = Cluster::start(3, 0);
    let state = cluster.scratch().join("state");
    let script = format!("echo one > \"$CAIRN_STATE\"; {IDLE}");
    let mut agent =
        Agent::start(cluster.command("n1", words("app", &state, &["--every", "100ms", "--lease", "4s"], &script)));
    agent.until("saved");
    cluster.cairn("n2", ["rm", "app", "--yes"]).expect(4);
    // The agent's own node may release the name while the agent runs.
    let epoch = cluster.show("n1", "app")["epoch"].to_string();
    cluster.cairn("n1", ["release", "app", "--epoch", &epoch]).expect(0);
    cluster.cairn("n1", ["rm", "app", "--yes"]).expect(0);
    let ended = agent.end();
    assert!(matches!(ended.code, 3 | 4), "{ended:?}");
    assert!(ended.error()["message"].as_str().unwrap().contains("lost"), "{ended:?}");
}

#[test]
fn agent_times_out_without_a_node_and_waits_for_a_quorum() {
    let mut cluster = Cluster::start(3, 0);
    let state = cluster.scratch().join("state");
    let nobody = format!("unix:{}", cluster.scratch().join("nobody").display());
    let mut command = run::cairn(&nobody, ["--timeout", "300ms"]);
    command.args(words("app", &state, &[], IDLE));
    let error = Run::of(&mut command).expect(5).error();
    assert!(error["hint"].as_str().unwrap().contains("cairnd is running"), "{error}");
    let mut command = std::process::Command::new(cairn_tests::bins::cairn());
    command.args(["--endpoint", &nobody, "--timeout", "2s"]).args(words("app", &state, &[], IDLE));
    let shown = Run::of(&mut command).expect(5).stderr;
    assert!(shown.starts_with("cairn run app: waiting for the node: cannot reach"), "{shown}");
    cluster.kill("n2");
    cluster.kill("n3");
    let mut agent = Agent::start(cluster.command("n1", words("app", &state, &[], IDLE)));
    agent.until("waiting");
    cluster.revive("n2");
    agent.until("started");
    agent.signal(Signal::TERM);
    agent.end().expect(0);
}

#[test]
fn unreadable_spool_ends_an_agent_only_if_no_other_endpoint_is_local() {
    let cluster = Cluster::start(1, 1);
    let state = cluster.scratch().join("state");
    // Unlike missing permissions, a directory in place of the marker also stops root.
    let mark = cluster.node("s1").dir.join("spool/.node");
    fs::remove_file(&mark).unwrap();
    fs::create_dir(&mark).unwrap();
    let [local, unreadable] = ["n1", "s1"].map(|node| cluster.node(node).endpoint);
    let down = format!("unix:{}", cluster.scratch().join("nobody").display());
    let agent = |endpoints: [&str; 2], more: &[&str]| {
        let script = r#"echo one > "$CAIRN_STATE""#;
        Run::of(&mut run::cairn(&endpoints.join(","), words("app", &state, more, script)))
    };
    agent([&unreadable, &local], &["--replicas", "0", "--lease", "1h"]).expect(0);
    assert_eq!(cluster.show("n1", "app")["head"], 1);

    let error = agent([&unreadable, &down], &[]).expect(1).error();
    assert!(error["message"].as_str().unwrap().starts_with("cannot use the spool"), "{error}");
    // An earlier endpoint that does not reply may be the local node, so the agent waits for it.
    agent([&down, &unreadable], &["--timeout", "1s"]).expect(5);
}

#[test]
fn endpoints_of_different_clusters_are_refused() {
    let clusters = [Cluster::start(1, 0), Cluster::start(1, 0)];
    let endpoints = clusters.each_ref().map(|cluster| cluster.node("n1").endpoint).join(",");
    let state = clusters[0].scratch().join("state");
    for args in [words("app", &state, &[], "true"), vec!["follow".as_ref(), "app".as_ref()], vec!["watch".as_ref()]] {
        let error = Run::of(&mut run::cairn(&endpoints, args)).expect(2).error();
        assert!(error["message"].as_str().unwrap().contains("different clusters"), "{error}");
    }
}
