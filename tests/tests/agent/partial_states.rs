//! `cairn run` saves states that the application has finished writing, and always keeps one such version.

use std::fs;
use std::path::{Path, PathBuf};

use cairn_tests::Cluster;
use cairn_tests::agent::{Agent, words};
use cairn_tests::cluster::gone;
use cairn_tests::probe::sample;
use cairn_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};

const FAST: [&str; 4] = ["--every", "200ms", "--replicas", "0"];

fn start(cluster: &Cluster, more: &[&str], script: &str) -> (Agent, PathBuf) {
    let path = cluster.scratch().join("state");
    let agent = Agent::start(cluster.command("n1", words("app", &path, &[&FAST[..], more].concat(), script)));
    (agent, path)
}

fn load(cluster: &Cluster, version: &str) -> String {
    let out = cluster.scratch().join(format!("out-{version}"));
    cluster.cairn("n1", ["load", "app", "--version", version, "--force", "--out", out.to_str().unwrap()]).expect(0);
    fs::read_to_string(out).unwrap()
}

#[test]
fn partial_state_of_a_killed_command_is_not_saved() {
    let cluster = Cluster::start(1, 0);
    let script = r#"trap 'echo half > "$CAIRN_STATE"; sleep 1000; echo end >> "$CAIRN_STATE"' TERM
        echo whole > "$CAIRN_STATE"; echo ready
        while :; do sleep 0.05; done"#;
    let path = cluster.scratch().join("state");
    fs::write(&path, "whole\n").unwrap();
    // A periodic save that began just before the signal would find a closed file, and save it.
    let flags = ["--every", "never", "--replicas", "0", "--grace", "500ms"];
    let agent = Agent::start(cluster.command("n1", words("app", &path, &flags, script)));
    agent.until_output("ready");
    agent.signal(Signal::TERM);
    let ended = agent.end().expect(1);
    assert!(ended.error()["message"].as_str().unwrap().contains("may be half written"), "{ended:?}");
    assert_eq!(cluster.show("n1", "app")["head"], 1);
    assert_eq!(fs::read_to_string(&path).unwrap(), "half\n", "the partial state must stay in place");

    // The next agent starts with the partial state, and saves only after the command has replaced it.
    let script = r#"echo "begins with $(cat "$CAIRN_STATE")"; trap 'exit 0' TERM
        until [ -e "$CAIRN_STATE.go" ]; do sleep 0.05; done
        echo new > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"
        while :; do sleep 0.05; done"#;
    let (mut again, _) = start(&cluster, &[], script);
    assert_eq!(again.until_output("begins with "), "half");
    until("the agent reports an unsaved state", || {
        (sample(&cluster, "n1", "cairn_agent_unsaved_seconds") > 0.0).then_some(())
    });
    assert_eq!(again.count("saved"), 0, "{:?}", again.all());
    fs::write(path.with_extension("go"), "").unwrap();
    assert_eq!(again.until("saved")["version"], 2);
    assert_eq!(load(&cluster, "2"), "new\n");
    again.signal(Signal::TERM);
    again.end().expect(0);
}

#[test]
fn half_a_checkpoint_is_not_saved_while_the_guard_has_yet_to_report_the_crash() {
    let cluster = Cluster::start(1, 0);
    let script = r#"echo "guard $PPID"; echo "command $$"; until [ -e "$CAIRN_STATE.go" ]; do sleep 0.05; done
        kill -STOP $PPID; exec 3> "$CAIRN_STATE"; echo half >&3; exit 9"#;
    let count = r#"if grep -q half "$CAIRN_STATE"; then printf x >> "${CAIRN_STATE%/*}/looks"; fi"#;
    fs::write(cluster.scratch().join("state"), "whole\n").unwrap();
    // Only the test starts saves, so none overlaps with the write.
    let flags = ["--every", "never", "--replicas", "0", "--restarts", "0", "--before-save", count];
    let path = cluster.scratch().join("state");
    let mut agent = Agent::start(cluster.command("n1", words("app", &path, &flags, script)));
    agent.until("started");
    let [guard, command] = ["guard ", "command "].map(|line| agent.until_output(line).parse().unwrap());
    fs::write(path.with_extension("go"), "").unwrap();
    until("the command has exited", || gone(command).then_some(()));
    until("a second save follows the first", || {
        agent.signal(Signal::USR1);
        fs::read(cluster.scratch().join("looks")).ok().filter(|looks| looks.len() >= 2)
    });
    kill_process(Pid::from_raw(guard).unwrap(), Signal::CONT).unwrap();
    agent.end().expect(9);
    assert_eq!(cluster.show("n1", "app")["head"], 1);
}

#[test]
fn command_that_fails_on_half_a_checkpoint_falls_back_to_the_closed_one() {
    let cluster = Cluster::start(1, 0);
    // The command accepts only the first version.
    let script = r#"echo "begins with $(cat "$CAIRN_STATE" 2>/dev/null) of $CAIRN_VERSION"
        case "$(cat "$CAIRN_STATE" 2>/dev/null)" in one | '') ;; *) exit 9 ;; esac
        trap 'exit 0' TERM
        put() { echo "$1" > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; }
        if [ "$CAIRN_VERSION" = 0 ]; then
            put one; until [ -e "$CAIRN_STATE.one" ]; do sleep 0.05; done
            exec 3> "$CAIRN_STATE"; echo tw >&3; until [ -e "$CAIRN_STATE.two" ]; do sleep 0.05; done
            : > "${CAIRN_STATE%/*}/beats"; until grep -q xxx "${CAIRN_STATE%/*}/beats"; do sleep 0.05; done
            printf half > "$CAIRN_STATE"; exit 9
        fi
        while :; do sleep 0.05; done"#;
    // The agent reads an open file again after its save. The crash waits for three intervals, so that this has ended.
    let beat = r#"printf x >> "${CAIRN_STATE%/*}/beats""#;
    let (mut agent, path) = start(&cluster, &["--restarts", "3", "--capture", "closed", "--heartbeat", beat], script);
    for state in ["one", "two"] {
        agent.until("saved");
        fs::write(path.with_extension(state), "").unwrap();
    }
    until("the command runs with the first version", || {
        (agent.until_output("begins with ") == "one of 1").then_some(())
    });
    let begun = agent
        .output()
        .iter()
        .filter_map(|line| line.strip_prefix("begins with ").map(str::to_owned))
        .collect::<Vec<_>>();
    assert_eq!(begun, [" of 0", "half of 2", "tw of 2", "one of 1"]);
    assert_eq!(fs::read_to_string(path.with_extension("replaced")).unwrap(), "half");
    assert!(!path.with_extension("replaced-2").exists(), "the unchanged version 2 needs no copy");
    let versions = cluster.show("n1", "app")["versions"].take();
    assert!(versions.as_array().unwrap().iter().any(|kept| kept["version"] == 2 && kept["pinned_by_agent"] == true));
    agent.signal(Signal::TERM);
    agent.end().expect(0);
    // The skipped version is kept, because the failure may have had another cause.
    assert_eq!(load(&cluster, "2"), "tw\n");
}

#[test]
fn partial_states_never_evict_the_last_complete_version() {
    let cluster = Cluster::start(1, 0);
    let script = r#"echo "whole" > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"
        until [ -e "$CAIRN_STATE.go" ]; do sleep 0.05; done
        exec > "$CAIRN_STATE"
        for part in 1 2 3 4; do
            echo "part $part"
            until [ -e "$CAIRN_STATE.$part" ]; do sleep 0.05; done
        done
        kill -9 $$"#;
    let (mut agent, path) = start(&cluster, &["--restarts", "0"], script);
    agent.until("saved");
    fs::write(path.with_extension("go"), "").unwrap();
    for part in ["1", "2", "3", "4"] {
        agent.until("saved");
        fs::write(path.with_extension(part), "").unwrap();
    }
    // 128 + SIGKILL, as a shell reports it.
    agent.end().expect(137);
    let shown = cluster.show("n1", "app");
    let versions: Vec<String> =
        shown["versions"].as_array().unwrap().iter().map(|version| version["version"].to_string()).collect();
    assert!(versions.iter().any(|version| load(&cluster, version) == "whole\n"), "{versions:?}");
}

#[test]
fn state_of_another_name_is_refused() {
    let cluster = Cluster::start(1, 0);
    let path = cluster.scratch().join("state");
    fs::write(&path, "mine").unwrap();
    let run = |name: &str, more: &[&str]| {
        let more = [&FAST[..], more].concat();
        Agent::start(cluster.command("n1", words(name, Path::new(&path), &more, "true"))).end()
    };
    run("app/one", &[]).expect(0);
    let error = run("app/two", &[]).expect(4).error();
    assert!(error["message"].as_str().unwrap().contains("is the state of app/one"), "{error}");
    assert!(error["hint"].as_str().unwrap().contains("--force"), "{error}");
    run("app/two", &["--force"]).expect(0);
    assert_eq!(cluster.show("n1", "app/two")["head"], 1);
}
