//! Standbys prove that they could start, and `--notify` reports what happens to an application.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cairn_tests::agent::{Agent, COUNTER, words};
use cairn_tests::lines::{cairn, start};
use cairn_tests::probe::sample;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, prepared};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Starts an agent whose program is a script of its own, with this comment.
fn start_release(cluster: &Cluster, node: &str, release: &str) -> (Agent, PathBuf) {
    let program = cluster.scratch().join(format!("program-of-{node}"));
    let draft = program.with_extension("draft");
    fs::write(&draft, format!("#!/bin/sh\n# {release}\n{COUNTER}")).unwrap();
    // A file that this process has had open for writing could still be open in a child of another test.
    assert!(std::process::Command::new("cp").args([&draft, &program]).status().unwrap().success());
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command =
        cluster.command(node, ["run", "app", "--standby", "--lease", "20s", "--every", "300ms", "--state"]);
    command.arg(cluster.scratch().join(node)).arg("--").arg(&program);
    (Agent::start(command), program)
}

fn until_standbys(cluster: &Cluster, at: &str, key: &str, expected: &Value) {
    until(&format!("the standbys have {key} {expected}"), || {
        let mut app = cairn(cluster, at, "apps").json()["apps"][0].take();
        let standbys =
            app["standbys"].as_array_mut()?.iter().map(|it| (it["node"].as_str().unwrap(), it[key].clone()));
        (standbys.collect::<Value>() == *expected).then_some(())
    });
}

#[test]
fn standby_with_the_same_release_takes_over_first_and_a_move_warns_of_another() {
    let cluster = prepared::start(3, 0, &[]);
    let (mut owner, _) = start_release(&cluster, "n1", "new");
    owner.until("saved");
    let (older, _) = start_release(&cluster, "n2", "old");
    let (mut same, program) = start_release(&cluster, "n3", "new");
    until_standbys(&cluster, "n2", "other_release", &json!({ "n2": true, "n3": false }));
    until_standbys(&cluster, "n2", "ready", &json!({ "n2": true, "n3": true }));
    let health = cairn(&cluster, "n1", "cluster health").expect(0).text();
    assert!(health.contains("images of app differ on n1 and n2"), "{health}");

    owner.signal(Signal::TERM);
    same.until("started");
    assert_eq!(older.count("claimed"), 0);
    until_standbys(&cluster, "n1", "other_release", &json!({ "n2": true }));
    let moved = cairn(&cluster, "n1", "move app --to n2").expect(0);
    assert!(moved.stderr.contains("n2 has another program"), "{}", moved.stderr);

    fs::remove_file(program).unwrap();
    until_standbys(&cluster, "n1", "ready", &json!({ "n3": false }));
    until("the cluster is healthy, with a warning", || {
        let health = cairn(&cluster, "n1", "cluster health");
        (health.code == 0 && health.text().contains("on n3 is not ready: cannot find the program")).then_some(())
    });
}

/// Waits for the next notice after the first `count`.
fn until_notice(log: &Path, count: usize) -> Value {
    until("a notice arrives", || serde_json::from_str(fs::read_to_string(log).ok()?.lines().nth(count)?).ok())
}

#[test]
fn notices_of_a_restart_a_takeover_and_an_alarm_survive_a_failing_receiver() {
    let cluster = prepared::start(3, 0, &[]);
    let log = cluster.scratch().join("notices");
    // Its first call fails.
    let receiver = format!("[ -e {0} ] || {{ : > {0}; exit 1; }}; cat >> {0}", log.display());
    let flags = ["--lease", "20s", "--notify", &receiver];
    let mut owner = start(&cluster, "n1", "app", &flags, COUNTER);
    let mut standby = start(&cluster, "n2", "app", &flags, COUNTER);
    standby.until("applied");
    let fields = |notice: Value| json!([notice["event"], notice["node"], notice["from"], notice["type"]]);

    let pid = cairn_tests::agent::process(owner.until_output("begins at ").rsplit(' ').next().unwrap());
    rustix::process::kill_process(pid, Signal::KILL).unwrap();
    let restart = until_notice(&log, 0);
    assert!(restart["message"].as_str().unwrap().contains("ended by signal 9"), "{restart}");
    assert_eq!(fields(restart), json!(["restart", "n1", null, null]));

    cairn(&cluster, "n1", "move app --to n2").expect(0);
    assert_eq!(fields(until_notice(&log, 1)), json!(["takeover", "n2", "n1", null]));
    for (node, counter) in [("n1", "cairn_agent_restarts_total"), ("n2", "cairn_agent_takeovers_total")] {
        until(counter, || (sample(&cluster, node, counter) == 1.0).then_some(()));
    }

    owner.kill();
    assert_eq!(fields(until_notice(&log, 2)), json!(["alarm", "n2", null, "no_standby"]));
    let _standby = start(&cluster, "n1", "app", &["--lease", "20s"], COUNTER);
    assert_eq!(fields(until_notice(&log, 3)), json!(["alarm_ended", "n2", null, "no_standby"]));
}

#[test]
fn agents_that_a_failing_command_keeps_ending_report_restarts_and_one_alarm() {
    let cluster = prepared::start(3, 0, &[]);
    let log = cluster.scratch().join("notices");
    let receiver = format!("cat >> {}", log.display());
    let flags = ["--lease", "20s", "--restarts", "0", "--fall-back", "0s", "--notify", &receiver];
    let count = |word: &str| fs::read_to_string(&log).unwrap_or_default().matches(word).count();
    let fail = || drop(start(&cluster, "n1", "app", &flags, "sleep 1; exit 7").end().expect(7));
    let mut agent = start(&cluster, "n1", "app", &flags, COUNTER);
    agent.until("saved");
    agent.signal(Signal::TERM);
    agent.end().expect(0);
    until("the alarm is reported", || {
        fail();
        (count("runs_nowhere") > 0).then_some(())
    });
    fail();
    let _agent = start(&cluster, "n1", "app", &flags, COUNTER);
    until("its end is reported", || (count("alarm_ended") > 0).then_some(()));
    assert_eq!([count(r#""alarm""#), count(r#""takeover""#)], [1, 0], "{:?}", fs::read_to_string(&log));
}

#[test]
fn receiver_that_hangs_delays_neither_a_restart_nor_a_stop() {
    let cluster = prepared::start(3, 0, &[]);
    let script = format!(r#"[ -e "$CAIRN_STATE.failed" ] || {{ : > "$CAIRN_STATE.failed"; exit 1; }}; {COUNTER}"#);
    let mut agent = start(&cluster, "n1", "app", &["--lease", "20s", "--notify", "exec sleep 1d"], &script);
    agent.until("restarting");
    agent.until("saved");
    agent.signal(Signal::TERM);
    agent.end().expect(0);
}

#[test]
fn application_that_is_healthy_nowhere_moves_once_and_fails_health() {
    let cluster = prepared::start(3, 0, &[]);
    let flags = "--lease 20s --restarts 0 --health false --health-every 200ms --health-failures 1 --health-start 2s";
    let flags: Vec<&str> = flags.split(' ').collect();
    let first = start(&cluster, "n1", "app", &flags, COUNTER);
    first.end().expect(1);
    // The second machine waits until a service manager has started the first agent again.
    let gate = cluster.scratch().join("gate");
    let hook = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
    let waiting = [&flags[..], &["--standby", "--on-claim", &hook]].concat();
    let mut second =
        Agent::start(cluster.command("n2", words("app", &cluster.scratch().join("n2"), &waiting, COUNTER)));
    second.until("claimed");
    let again = start(&cluster, "n1", "app", &flags, COUNTER);
    until_standbys(&cluster, "n2", "ready", &json!({ "n1": true }));
    fs::write(gate, "").unwrap();
    assert!(second.until("restarting")["message"].as_str().unwrap().contains("served on no standby either"));
    until("health fails", || {
        cairn(&cluster, "n3", "cluster health").text().contains("does not serve on n2").then_some(())
    });
    assert_eq!(again.count("claimed"), 0);
    assert!(
        cairn(&cluster, "n3", "apps").json()["apps"][0]["failing_ms"].is_null(),
        "nothing counts towards going back"
    );
}
