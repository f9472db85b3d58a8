//! The failover agent restarts a command on another node after a node failure, and never runs two instances at the
//! same time.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::agent::{Agent, COUNTER, is_gone, process, until_gone, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, skipped};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Returns the state path for a node.
fn state(cluster: &Cluster, node: &str) -> PathBuf {
    let dir = cluster.scratch().join(node);
    fs::create_dir_all(&dir).unwrap();
    dir.join("state")
}

fn start(cluster: &Cluster, node: &str, more: &[&str], script: &str) -> Agent {
    let state = state(cluster, node);
    Agent::start(cluster.command(node, words("app/state", &state, more, script)))
}

/// Parses the counter's start line into its initial value, epoch and version.
fn parse_start(line: &str) -> [u64; 3] {
    let numbers: Vec<u64> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
    [numbers[0], numbers[1], numbers[2]]
}

fn number_in(path: &Path) -> u64 {
    fs::read_to_string(path).unwrap().trim().parse().unwrap()
}

/// Returns a counter script that ignores SIGTERM.
fn counter_ignoring_sigterm() -> String {
    let lines = COUNTER.lines().map(|line| if line.contains("TERM") { "trap '' TERM" } else { line });
    lines.collect::<Vec<_>>().join("\n")
}

const FAST: [&str; 4] = ["--every", "200ms", "--lease", "4s"];
const STANDBY: [&str; 5] = ["--every", "200ms", "--lease", "4s", "--standby"];

#[test]
fn standby_takes_over_when_node_and_application_are_killed() {
    let cluster = Cluster::start(3, 1);
    let mut first = start(&cluster, "n1", &FAST, COUNTER);
    assert_eq!(parse_start(&first.until_output("begins at ")), [0, 2, 0]);
    first.until("saved");
    let mut standbys: Vec<Agent> = ["n2", "n3"].map(|node| start(&cluster, node, &STANDBY, COUNTER)).into();
    for standby in &mut standbys {
        standby.until("standing_by");
        standby.until("applied");
    }
    let saved = first.until("saved")["version"].as_u64().unwrap();
    cluster.kill("n1");
    first.kill();

    let next = until("a standby has taken over", || standbys.iter().position(|standby| standby.count("started") > 0));
    let mut next_one = standbys.swap_remove(next);
    let mut other = standbys.remove(0);
    let [number, epoch, version] = parse_start(&next_one.until_output("begins at "));
    assert!(number > 0 && version >= saved && epoch == 3, "{number}, {epoch}, {version}; {saved} was acknowledged");
    next_one.until("saved");
    assert_eq!(other.count("started"), 0, "{:?}", other.all());

    // On SIGTERM the agent saves and hands over immediately.
    next_one.signal(Signal::TERM);
    let ended = next_one.end().expect(0);
    let last: u64 = ended.text().lines().last().unwrap().strip_prefix("ends at ").unwrap().parse().unwrap();
    other.until("started");
    let [number, epoch, _] = parse_start(&other.until_output("begins at "));
    assert_eq!((number, epoch), (last, 4));
    assert_eq!(cluster.show("n2", "app/state")["epoch"], 4);
}

#[test]
fn final_state_is_saved_even_with_too_few_nodes_up() {
    let cluster = Cluster::start(3, 0);
    let agent = start(&cluster, "n1", &["--every", "1h", "--lease", "4s"], COUNTER);
    agent.until_output("begins at ");
    // A cluster of three in the middle of a rolling update.
    cluster.kill("n3");
    cluster.until_state("n1", "n3", "down");
    agent.signal(Signal::TERM);
    let ended = agent.end().expect(0);
    let last: u64 = ended.text().lines().last().unwrap().strip_prefix("ends at ").unwrap().parse().unwrap();
    let again = start(&cluster, "n1", &FAST, COUNTER);
    assert_eq!(parse_start(&again.until_output("begins at "))[0], last);
}

#[test]
fn command_of_a_suspended_agent_is_killed_before_the_standby_starts() {
    let cluster = Cluster::start(3, 0);
    // It would rather not end.
    let stubborn = counter_ignoring_sigterm();
    let mut first = start(&cluster, "n1", &FAST, &stubborn);
    let command = process(&first.until_output("begins at "));
    first.until("saved");
    let mut second = start(&cluster, "n2", &STANDBY, COUNTER);
    second.until("standing_by");
    first.signal(Signal::STOP);
    second.until("claimed");
    assert!(is_gone(command), "the old command still runs after the standby claimed the name");
    second.until("started");
    first.signal(Signal::CONT);
    let ended = first.end().expect(4);
    assert!(ended.stderr.contains("lease is lost"), "{ended:?}");

    // The former owner can no longer save.
    let stale = state(&cluster, "n1");
    Run::of(cluster.command("n1", ["save", "app/state", "--epoch", "2"]).arg(&stale)).expect(4);
    Run::of(cluster.command("n1", ["save", "app/state"]).arg(&stale)).expect(4);
    second.until("saved");
}

#[test]
fn command_is_stopped_in_time_without_a_quorum() {
    let mut cluster = Cluster::start(3, 0);
    let mut agent = start(&cluster, "n1", &STANDBY, COUNTER);
    agent.until("saved");
    cluster.kill("n2");
    cluster.kill("n3");
    let lost = agent.until("stopping");
    assert!(lost["message"].as_str().unwrap().contains("was not renewed in time"), "{lost}");
    let first = parse_start(&agent.until_output("begins at "));
    agent.until_output("ends at ");
    agent.until("lost");
    // The agent stands by and claims the name again when the quorum is back.
    cluster.revive("n2");
    agent.until("claimed");
    agent.until("started");
    until("the command has started again", || {
        (agent.output().iter().filter(|line| line.starts_with("begins")).count() == 2).then_some(())
    });
    let second = parse_start(&agent.until_output("begins at "));
    assert!(second[1] > first[1], "{first:?}, {second:?}");
}

#[test]
fn owner_without_standby_saves_after_an_outage_before_a_standby_starts() {
    let mut cluster = Cluster::start(3, 0);
    let mut owner = start(&cluster, "n1", &["--every", "never"], COUNTER);
    owner.until_output("begins at ");
    let mut standby = start(&cluster, "n2", &STANDBY, COUNTER);
    standby.until("standing_by");
    cluster.kill("n2");
    cluster.kill("n3");
    let last = owner.until_output("ends at ");
    owner.until("lost");
    cluster.revive("n2");
    owner.end().expect(5);
    assert_eq!(parse_start(&standby.until_output("begins at "))[0].to_string(), last);
}

#[test]
fn agent_exits_on_sigterm_while_it_stops_its_command() {
    let cluster = Cluster::start(3, 0);
    let script = counter_ignoring_sigterm();
    let mut agent = start(&cluster, "n1", &[&STANDBY[..], &["--grace", "1h"]].concat(), &script);
    agent.until("saved");
    cluster.kill("n2");
    cluster.kill("n3");
    agent.until("stopping");
    agent.signal(Signal::TERM);
    agent.until("ending");
    let ended = agent.end().expect(5);
    assert!(ended.error()["message"].as_str().unwrap().contains("the lease is lost"), "{ended:?}");
}

#[test]
fn agent_exits_on_sigterm_while_its_lease_is_uncertain() {
    let cluster = Cluster::start(3, 0);
    // The guard's deadline is two seconds before the lease expires.
    let mut agent = start(&cluster, "n1", &["--every", "200ms", "--lease", "10s", "--standby"], COUNTER);
    let command = process(&agent.until_output("begins at "));
    agent.until("saved");
    cluster.kill("n2");
    cluster.kill("n3");
    until_gone(command);
    agent.signal(Signal::TERM);
    // On a very busy machine the lease has already expired and the agent is standing by, so it exits with 0.
    let ended = agent.end();
    assert!([0, 5].contains(&ended.code), "{ended:?}");
}

#[test]
fn agent_and_command_survive_sighup_if_started_with_it_ignored() {
    let cluster = Cluster::start(1, 0);
    let state = state(&cluster, "n1");
    let script = r#"kill -HUP $$ $PPID; echo survived; echo 1 > "$CAIRN_STATE""#;
    let plain = cluster.command("n1", words("app/state", &state, &["--replicas", "0"], script));
    let mut command = Command::new("env");
    command.arg("--ignore-signal=HUP").arg(plain.get_program()).args(plain.get_args());
    command.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let agent = Agent::start(command);
    agent.until_output("survived");
    agent.end().expect(0);
}

#[test]
fn suspended_guard_does_not_keep_the_command_alive() {
    let cluster = Cluster::start(3, 0);
    let mut agent = start(&cluster, "n1", &FAST, COUNTER);
    let command = process(&agent.until_output("begins at "));
    agent.until("saved");
    rustix::process::kill_process(agent.guard(), Signal::STOP).unwrap();
    cluster.kill("n2");
    cluster.kill("n3");
    until_gone(command);
    agent.until("lost");
    agent.signal(Signal::TERM);
    let ended = agent.end().expect(5);
    assert!(ended.stderr.contains("the guard process missed the deadline"), "{ended:?}");
    assert!(!ended.stderr.contains("restarting in"), "the kill is no crash: {ended:?}");
}

#[test]
fn up_to_date_standby_stays_idle() {
    let cluster = Cluster::start(3, 0);
    let idle = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.1; done";
    let [one, two] = ["n1", "n2"].map(|node| state(&cluster, node));
    fs::write(&one, "the same").unwrap();
    fs::copy(&one, &two).unwrap();
    let mut first = start(&cluster, "n1", &["--lease", "4s"], idle);
    first.until("started");
    let mut second = start(&cluster, "n2", &["--lease", "4s", "--standby"], idle);
    second.until("standing_by");
    // The standby gets no notification and does not poll.
    let events_before = second.all().len();
    cluster.cairn("n3", ["save", "app/other", one.to_str().unwrap(), "--replicas", "0"]).expect(0);
    assert_eq!(second.all().len(), events_before, "{:?}", second.all());
    assert!(second.count("applied") == 0 && second.count("replaced") == 0, "{:?}", second.all());
    first.kill();
    second.until("started");
    assert_eq!((second.count("applied"), second.count("standing_by")), (0, 1), "{:?}", second.all());
}

#[test]
fn agent_never_saves_an_older_state_over_the_applications_own_save() {
    let cluster = Cluster::start(3, 0);
    let cairn = cairn_tests::bins::cairn();
    // The agent saves continuously, while the application saves each state that it writes.
    let script = format!(
        r#"trap 'exit 0' TERM
           n=0
           while :; do
               n=$((n + 1)); echo "$n" > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"
               "{}" save "$CAIRN_NAME" "$CAIRN_STATE" > /dev/null && echo "saved $n"
           done"#,
        cairn.display()
    );
    let agent = start(&cluster, "n1", &["--every", "100ms", "--lease", "5s"], &script);
    let out = cluster.scratch().join("out");
    let acknowledged = || agent.until_output("saved ").parse::<u64>().unwrap();
    for _ in 0..10 {
        let before = acknowledged();
        let load = ["load", "app/state", "--force", "--out", out.to_str().unwrap()];
        cluster.cairn("n2", load).expect(0);
        assert!(
            number_in(&out) >= before,
            "{before} was acknowledged, but the newest version holds {}",
            number_in(&out)
        );
        until("the application has saved again", || (acknowledged() > before).then_some(()));
    }
    assert_eq!(agent.count("lost"), 0, "{:?}", agent.all());
}

#[test]
fn forked_processes_die_when_the_agent_or_the_guard_is_killed() {
    let cluster = Cluster::start(1, 0);
    let forks = r#"
        setsid sh -c 'echo "session $$"; exec sleep 1000' &
        (sh -c 'echo "orphan $$"; exec sleep 1000' &)
        echo "main $$"; exec sleep 1000
    "#;
    let more = [&FAST[..], &["--replicas", "0"]].concat();
    for guard in [false, true] {
        let mut agent = start(&cluster, "n1", &[&more[..], &["--restarts", "0"]].concat(), forks);
        let all = ["session ", "orphan ", "main "].map(|start| process(&agent.until_output(start)));
        agent.until("started");
        if guard {
            rustix::process::kill_process(agent.guard(), Signal::KILL).unwrap();
            // 128 + SIGKILL, as a shell reports it.
            let ended = agent.end().expect(137);
            assert!(ended.stderr.contains("the guard process ended unexpectedly"), "{ended:?}");
            assert!(all.iter().all(|pid| is_gone(*pid)));
        } else {
            agent.kill();
            all.into_iter().for_each(until_gone);
        }
    }
}

#[test]
fn successful_command_leaves_its_state_saved_and_the_lease_released() {
    let cluster = Cluster::start(3, 0);
    let more = ["--every", "never", "--lease", "1h"];
    let done = start(&cluster, "n1", &more, r#"echo done > "$CAIRN_STATE""#).end().expect(0);
    assert!(done.stderr.contains("version 1 is saved"), "{done:?}");
    let shown = cluster.show("n2", "app/state");
    assert_eq!((&shown["owner"], &shown["lease"], &shown["head"]), (&Value::Null, &Value::Null, &json!(1)));

    // While the command runs, SIGUSR1 triggers a save, the command can save by itself, and SIGUSR2 is forwarded to
    // it.
    let cairn = cairn_tests::bins::cairn();
    let script = format!(
        r#"trap 'echo two > "$CAIRN_STATE"; "{0}" save "$CAIRN_NAME" "$CAIRN_STATE"; echo saved; kill -USR1 $PPID' USR2
           trap 'exit 0' TERM
           cat "$CAIRN_STATE"; echo one > "$CAIRN_STATE"; echo ready; while :; do sleep 0.1; done"#,
        cairn.display()
    );
    let mut agent = start(&cluster, "n2", &more, &script);
    agent.until_output("ready");
    agent.signal(Signal::USR1);
    assert_eq!(agent.until("saved")["version"], 2);
    agent.signal(Signal::USR2);
    agent.until_output("saved");
    let shown = cluster.show("n1", "app/state");
    assert_eq!((&shown["head"], &shown["owner"]), (&json!(3), &json!("n2")));
    agent.signal(Signal::INT);
    agent.signal(Signal::TERM);
    let output = agent.end().expect(0).text();
    assert!(output.starts_with("done\nready\n"), "{output}");
}

#[test]
fn failing_command_is_restarted_up_to_the_limit() {
    let cluster = Cluster::start(3, 0);
    let agent = start(&cluster, "n1", &["--every", "never", "--restarts", "2"], "echo begins; exit 7");
    let ended = agent.end().expect(7);
    assert_eq!(ended.text(), "begins\nbegins\nbegins");
    let error = ended.error();
    assert!(error["message"].as_str().unwrap().contains("the command failed: it ended with code 7"), "{error}");
    let shown = cluster.show("n2", "app/state");
    assert_eq!((&shown["owner"], &shown["lease"]), (&Value::Null, &Value::Null));

    start(&cluster, "n1", &["--restarts", "0", "--failure-code", "42"], "exit 2").end().expect(42);

    // A command that daemonises is an error, because it would keep running unsupervised.
    let away =
        start(&cluster, "n1", &["--every", "never"], r#"setsid sh -c 'echo "away $$"; exec sleep 1000' & sleep 0.3"#);
    let process = process(&away.until_output("away "));
    let ended = away.end().expect(1);
    assert!(ended.error()["message"].as_str().unwrap().contains("left a process behind"), "{ended:?}");
    assert!(is_gone(process));
}

#[test]
fn failed_save_never_stops_the_command() {
    let mut cluster = Cluster::start(3, 0);
    let mut agent = start(&cluster, "n1", &[&FAST[..], &["--ack", "all"]].concat(), COUNTER);
    agent.until("saved");
    // The save needs two other nodes, but only one remains.
    cluster.kill("n3");
    let failed = agent.until("save_failed");
    assert!(failed["message"].as_str().unwrap().contains("durability not reached"), "{failed}");
    cluster.revive("n3");
    agent.until("saved");

    // A missing state is not saved, and the last version remains the newest.
    let state = state(&cluster, "n1");
    agent.signal(Signal::STOP);
    let command = process(&agent.until_output("begins at "));
    rustix::process::kill_process(command, Signal::STOP).unwrap();
    // Wait for the command's children, which could otherwise recreate the state.
    let children = format!("/proc/{0}/task/{0}/children", command.as_raw_nonzero());
    until("the command's children have exited", || {
        let children = fs::read_to_string(&children).unwrap();
        children.split_whitespace().all(|child| is_gone(process(child))).then_some(())
    });
    let aside = state.with_extension("aside");
    fs::rename(&state, &aside).unwrap();
    agent.signal(Signal::CONT);
    // A save that was in progress fails first, at the step that it had reached.
    let mut failures = std::iter::repeat_with(|| agent.until("save_failed")).take(2);
    assert!(failures.any(|failed| failed["message"].as_str().unwrap().contains("is gone")));
    fs::rename(&aside, &state).unwrap();
    rustix::process::kill_process(command, Signal::CONT).unwrap();
    agent.until("saved");
    assert_eq!((agent.count("started"), agent.count("lost")), (1, 0), "{:?}", agent.all());
}

#[test]
fn existing_state_becomes_the_first_version_or_is_moved_aside() {
    let cluster = Cluster::start(3, 0);
    let path = state(&cluster, "n1");
    fs::write(&path, "41\n").unwrap();
    let mut first = start(&cluster, "n1", &FAST, COUNTER);
    assert_eq!(parse_start(&first.until_output("begins at ")), [41, 2, 1]);
    first.until("saved");
    first.until("saved");
    first.signal(Signal::TERM);
    first.end().expect(0);

    let newest = number_in(&path);
    let elsewhere = state(&cluster, "n2");
    fs::write(&elsewhere, "7\n").unwrap();
    let mut second = start(&cluster, "n2", &FAST, COUNTER);
    second.until("replaced");
    assert_eq!(parse_start(&second.until_output("begins at "))[0], newest);
    assert_eq!(number_in(&elsewhere.with_extension("replaced")), 7);
    second.signal(Signal::TERM);
    second.end().expect(0);
}

#[test]
fn directory_state_moves_between_nodes() {
    let cluster = Cluster::start(3, 0);
    let script = r#"mkdir -p "$CAIRN_STATE/sub"; echo "has $(ls "$CAIRN_STATE/sub" | wc -l)"; date +%N > "$CAIRN_STATE/sub/$CAIRN_EPOCH"
        trap 'exit 0' TERM; while :; do sleep 0.1; done"#;
    let run = |node: &str, number: usize| {
        let path = cluster.scratch().join(node);
        fs::create_dir_all(&path).unwrap();
        let mut path = path.join("tree").into_os_string();
        path.push("/");
        let agent = Agent::start(cluster.command(node, words("app/tree", Path::new(&path), &FAST, script)));
        assert_eq!(agent.until_output("has "), number.to_string());
        agent.signal(Signal::TERM);
        agent.end().expect(0);
    };
    run("n1", 0);
    run("n2", 1);
    run("n1", 2);
    let shown = cluster.show("n3", "app/tree");
    assert_eq!(shown["kind"], "tree");
    // An unchanged state is neither moved aside nor saved again.
    let path = cluster.scratch().join("n1/tree");
    let list = words("app/tree", &path, &FAST, r#"ls "$CAIRN_STATE""#);
    let same = Agent::start(cluster.command("n1", list)).end().expect(0);
    assert!(!same.stderr.contains("replaced") && !same.stderr.contains("is saved"), "{same:?}");
    assert_eq!(cluster.show("n3", "app/tree")["head"], shown["head"]);
}

#[test]
fn command_whose_working_directory_is_the_state_runs_in_the_restored_directory() {
    let cluster = Cluster::start(3, 0);
    let script = r#"trap 'exit 0' TERM; had=$(cat number); echo "$CAIRN_EPOCH" > number; echo "had $had"
        while :; do sleep 0.1; done"#;
    for (node, found) in [("n1", "7"), ("n2", "2"), ("n1", "3")] {
        let path = cluster.scratch().join(node);
        fs::create_dir_all(&path).unwrap();
        // On n2 this is an unrelated state.
        fs::write(path.join("number"), "7").unwrap();
        let mut command = cluster.command(node, words("app/here", &path, &FAST, script));
        command.current_dir(&path);
        let agent = Agent::start(command);
        assert_eq!(agent.until_output("had "), found);
        agent.signal(Signal::TERM);
        agent.end().expect(0);
    }
}

#[test]
fn state_can_be_on_another_file_system() {
    let Ok(dir) = tempfile::tempdir_in("/dev/shm") else {
        skipped("another file system needs /dev/shm");
        return;
    };
    let cluster = Cluster::start(2, 0);
    let path = dir.path().join("state");
    let more = [&FAST[..], &["--replicas", "1"]].concat();
    let mut first = Agent::start(cluster.command("n1", words("app/state", &path, &more, COUNTER)));
    first.until("saved");
    first.signal(Signal::TERM);
    first.end().expect(0);
    let number = number_in(&path);
    fs::remove_file(&path).unwrap();
    let second = Agent::start(cluster.command("n2", words("app/state", &path, &more, COUNTER)));
    assert_eq!(parse_start(&second.until_output("begins at "))[0], number);
}

/// Path of the library in Debian's `faketime` package.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

#[test]
fn wall_clock_jumps_do_not_affect_the_lease() {
    if !Path::new(FAKETIME).exists() {
        skipped("clock jumps need the package faketime");
        return;
    }
    let cluster = Cluster::start(3, 0);
    let (path, clock) = (state(&cluster, "n1"), cluster.scratch().join("clock"));
    let set = |offset: &str| {
        let new = clock.with_extension("new");
        fs::write(&new, offset).unwrap();
        fs::rename(&new, &clock).unwrap();
    };
    set("+0");
    let mut command = cluster.command("n1", words("app/state", &path, &FAST, COUNTER));
    command.env("LD_PRELOAD", FAKETIME).env("FAKETIME_TIMESTAMP_FILE", &clock).env("FAKETIME_NO_CACHE", "1");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    let mut agent = Agent::start(command);
    let day = |line: &Value| line["at"].as_str().unwrap()[..10].to_owned();
    let today = day(&agent.until("saved"));
    for offset in ["+1d", "-1d", "+400d"] {
        set(offset);
        // The timestamps of the agent's events show the jump.
        until("the agent's clock has jumped", || (day(&agent.until("saved")) != today).then_some(()));
        agent.until("saved");
    }
    assert_eq!(
        (agent.count("started"), agent.count("lost"), agent.count("stopping")),
        (1, 0, 0),
        "{:?}",
        agent.all()
    );
    let lease = cluster.show("n2", "app/state")["lease"]["remaining_ms"].as_u64().unwrap();
    assert!(lease <= 4000, "{lease}");
}

#[test]
fn save_fails_when_a_symlink_replaces_the_state() {
    let cluster = Cluster::start(1, 0);
    let script = r#"trap 'exit 0' TERM
        trap 'mv "$CAIRN_STATE" "$CAIRN_STATE.1"; ln -s "$CAIRN_STATE.1" "$CAIRN_STATE"; echo replaced' USR2
        echo one > "$CAIRN_STATE"; echo written
        while :; do sleep 0.1; done"#;
    let mut agent = start(&cluster, "n1", &["--every", "never", "--replicas", "0"], script);
    agent.until_output("written");
    agent.signal(Signal::USR1);
    agent.until("saved");
    agent.signal(Signal::USR2);
    agent.until_output("replaced");
    agent.signal(Signal::USR1);
    let failed = agent.until("save_failed");
    assert!(failed["message"].as_str().unwrap().contains("neither a file nor a directory"), "{failed}");
}
