//! The hooks of `cairn run`: commands before and after each save, the snapshot command and the health check.

use std::fs;
use std::path::PathBuf;

use cairn_tests::Cluster;
use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;
use rustix::process::Signal;

const FAST: [&str; 4] = ["--every", "200ms", "--replicas", "0"];

fn start(cluster: &Cluster, more: &[&str], script: &str) -> (Agent, PathBuf) {
    let path = cluster.scratch().join("state");
    let agent = Agent::start(cluster.command("n1", words("app", &path, &[&FAST[..], more].concat(), script)));
    (agent, path)
}

#[test]
fn save_happens_only_if_the_before_save_hook_succeeds() {
    let cluster = Cluster::start(1, 0);
    let hooks = [
        "--before-save",
        r#"[ -e "$CAIRN_STATE.ok" ] || { echo not now >&2; exit 3; }"#,
        "--after-save",
        r#"echo "saved $CAIRN_SAVED" >> "$CAIRN_STATE.log""#,
    ];
    let script = r#"trap 'exit 0' TERM; echo one > "$CAIRN_STATE"; while :; do sleep 0.05; done"#;
    let (mut agent, path) = start(&cluster, &hooks, script);
    let failed = agent.until("save_failed");
    let message = failed["message"].as_str().unwrap();
    assert!(message.contains("--before-save command failed") && message.contains("not now"), "{failed}");
    fs::write(path.with_extension("ok"), "").unwrap();
    agent.until("saved");
    agent.signal(Signal::TERM);
    agent.end().expect(0);
    let log = fs::read_to_string(path.with_extension("log")).unwrap();
    assert!(log.starts_with("saved \n") && log.ends_with("saved 1\n"), "{log}");
}

#[test]
fn snapshot_command_provides_the_saved_state() {
    let cluster = Cluster::start(2, 0);
    // The application keeps its state in another file, and reads the path only when it starts.
    let script = r#"echo "begins with $(cat "$CAIRN_STATE" 2> /dev/null)"; echo live > "$CAIRN_STATE.live"
        trap 'exit 0' TERM; while :; do sleep 0.05; done"#;
    let snapshot = r#"cp "$CAIRN_STATE.live" "$CAIRN_SNAPSHOT""#;
    let (mut agent, path) = start(&cluster, &["--snapshot", snapshot], script);
    agent.until("saved");
    fs::write(path.with_extension("live"), "last").unwrap();
    agent.signal(Signal::TERM);
    agent.end().expect(0);
    let other = cluster.scratch().join("other");
    let next = Agent::start(cluster.command("n2", words("app", &other, &FAST, script)));
    assert_eq!(next.until_output("begins with "), "last", "the last snapshot must precede the application's exit");
}

#[test]
fn application_that_fails_its_health_check_is_restarted() {
    let cluster = Cluster::start(1, 0);
    let script = r#"echo begins; trap 'exit 0' TERM; while :; do sleep 0.05; done"#;
    let check = r#"[ ! -e "$CAIRN_STATE.sick" ] && : > "$CAIRN_STATE.healthy""#;
    let health = ["--health", check, "--health-every", "100ms", "--health-failures", "2"];
    let (mut agent, path) = start(&cluster, &health, script);
    agent.until("started");
    // Failures count only after the first success, because an application may need time to start.
    until("a health check has succeeded", || path.with_extension("healthy").exists().then_some(()));
    fs::write(path.with_extension("sick"), "").unwrap();
    let stopped = agent.until("stopping");
    assert!(stopped["message"].as_str().unwrap().contains("the health check failed 2 times"), "{stopped}");
    fs::remove_file(path.with_extension("sick")).unwrap();
    agent.until("started");
}

#[test]
fn hooks_run_for_an_unchanged_state_and_only_warn_once_the_command_has_ended() {
    let cluster = Cluster::start(1, 0);
    let hooks = [
        "--before-save",
        r#"[ -e "$CAIRN_STATE.running" ]"#,
        "--after-save",
        r#"echo "saved $CAIRN_SAVED" >> "$CAIRN_STATE.log""#,
    ];
    let script = r#"trap 'echo two > "$CAIRN_STATE"; rm "$CAIRN_STATE.running"; exit 0' TERM
        echo one > "$CAIRN_STATE"; : > "$CAIRN_STATE.running"; while :; do sleep 0.05; done"#;
    let (agent, path) = start(&cluster, &hooks, script);
    let log = || fs::read_to_string(path.with_extension("log")).unwrap_or_default();
    until("the hooks have run three times for version 1", || (log().matches("saved 1\n").count() >= 3).then_some(()));
    agent.signal(Signal::TERM);
    let ended = agent.end().expect(0);
    assert!(ended.stderr.contains("saving anyway"), "{ended:?}");
    assert!(log().ends_with("saved 2\n"), "{}", log());
}

#[test]
fn snapshot_that_is_empty_or_of_another_kind_is_refused() {
    let cluster = Cluster::start(1, 0);
    let script = r#"echo 'echo live > "$CAIRN_SNAPSHOT"' > "$CAIRN_STATE.sh"; exec sleep 1000"#;
    let (mut agent, path) = start(&cluster, &["--snapshot", r#"sh "$CAIRN_STATE.sh""#], script);
    agent.until("saved");
    for (command, expected) in
        [("touch", "wrote an empty file"), ("mkdir", "wrote a directory, but app holds a file")]
    {
        fs::write(path.with_extension("new"), format!(r#"{command} "$CAIRN_SNAPSHOT""#)).unwrap();
        fs::rename(path.with_extension("new"), path.with_extension("sh")).unwrap();
        let failed = agent.until("save_failed");
        assert!(failed["message"].as_str().unwrap().contains(&format!("--snapshot command {expected}")), "{failed}");
    }
    assert_eq!(cluster.show("n1", "app")["head"], 1);
}
