//! Programs written against a release keep working: its command lines, JSON keys, exit codes, HTTP interface and
//! configuration. The lists are in `tests/released/VERSION/`; lines may be added there, never changed or removed.
//!
//! [`Run::json`] compares every document that any test reads with the list of keys. Here each command prints one, except
//! `bench`, `demo`, `global backup`, `access close` and `access rotate`, which have tests of their own, and the
//! commands for services and histories, which [`released_data`](super::released_data) runs.

use std::fs::Permissions;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use cairn_tests::agent::{Agent, words};
use cairn_tests::http::{self, request};
use cairn_tests::released::{V0_3_0, V0_4_0, assert_keys, list};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, bins, files, prepared, store};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

static CLUSTER: Shared = Shared::by(|| store::with_folder(3, 1, &[], &[]));

/// Builds the command for `call`, with an empty environment.
fn program(call: &str) -> Command {
    let mut words = call.split_whitespace();
    let program = if words.next() == Some("cairnd") { bins::cairnd() } else { bins::cairn() };
    let mut command = Command::new(program);
    command.env_clear().args(words);
    command
}

/// Runs `cairn` against n1. Relative paths refer to the scratch directory.
#[track_caller]
fn cairn(cluster: &Cluster, call: &str) -> Run {
    Run::of(cluster.command("n1", call.split_whitespace()).current_dir(cluster.scratch()))
}

/// With `--help` appended, a command line is parsed but not executed.
#[test]
fn every_command_line_is_accepted() {
    for (release, line) in list("calls.txt") {
        let (call, notes) = line.split_once(" [").unwrap_or((&line, ""));
        let help = Run::of(program(call).arg("--help"));
        assert_eq!(help.code, 0, "{release} accepted `{call}`: {}", help.stderr);

        let text = help.text().split_whitespace().collect::<Vec<_>>().join(" ");
        let flag = call.split(' ').find(|word| word.starts_with("--")).unwrap_or(call);
        // Hidden flags have no notes in the help.
        let Some((_, description)) = text.split_once(&format!("{flag} <")) else { continue };
        for note in notes.split_terminator(']').map(|note| note.trim_start_matches(" [")) {
            let rest = description.split_once(&format!("[{note}")).map_or("", |(_, rest)| rest);
            assert!(rest.starts_with([']', ';', '=']), "{release} had [{note}] at `{call}`: {text}");
        }
    }
}

#[test]
fn every_command_prints_its_keys() {
    let cluster = CLUSTER.get();
    store::until_reached(&cluster, "n1", 4);
    files::random(&cluster.scratch(), "state", 1000, 1);
    for call in [
        "save pins/a state --ack global --label app=bank",
        "save pins/a state",
        "load pins/a",
        "ls pins/",
        "pin pins/a --version 1",
        "unpin pins/a --version 1",
        "claim pins/a --lease 1h",
        "renew pins/a --epoch 2",
        "show pins/a",
        "history pins/a",
        "release pins/a --epoch 2",
        "retain pins/a --within 1h --every 2",
        "place pins/a --never n3",
        "maintenance pins/a --end",
        "rollback pins/a --version 1",
        "move pins/a --to n2",
        "rm pins/a --version 1 --yes",
        "spool",
        "apps",
        "key new pins --on pins --for 1h",
        "key renew pins",
        "key ls",
        "key rm pins",
        "access status",
        "node invite",
        "node ls",
        "node show n2",
        "node drain n1 --dry-run",
        "node undrain n1",
        "node remove n3 --dry-run",
        "node check n2",
        "cluster status",
        "cluster peers",
        "cluster health",
        "cluster repairs",
        "cluster recovery",
        "cluster upgrade",
        "meta backup backup",
        "meta inspect backup",
        "global status",
    ] {
        cairn(&cluster, call).json();
    }
    let nodes = std::fs::read(cluster.dir().join("cluster.json")).unwrap();
    assert_keys("cluster.json", &serde_json::from_slice(&nodes).unwrap());
}

#[test]
fn every_command_of_the_daemon_prints_its_keys() {
    let mut cluster = store::with_folder(1, 0, &[], &[]);
    let scratch = cluster.scratch();
    files::random(&scratch, "state", 1000, 1);
    store::until_reached(&cluster, "n1", 1);
    cairn(&cluster, "save pins/a state --replicas 0 --ack global").expect(0);

    prepared::configure(&scratch, 2, 0, &[]);
    let run = |call: &str| Run::of(program(call).current_dir(&scratch)).expect(0).json();
    let seed = cluster.node("n1").endpoint;
    run("cairnd init -o json --config n1/cairnd.toml");
    run(&format!("cairnd join -o json --config n2/cairnd.toml --seed {seed}"));
    run("cairnd config check -o json --config n1/cairnd.toml");
    run("cairnd config print -o json --config n1/cairnd.toml");
    run("cairnd config default -o json");

    cluster.crash_all();
    let tier = store::url_of(&store::folder(&cluster));
    run(&format!("cairnd fsck -o json --dir ../n1 --global={tier}"));
    run("cairnd export pins/a -o json --dir ../n1 --out exported");
    run("cairn cluster recover -o json --config ../n1/cairnd.toml --dry-run");
    let recovered = run("cairnd recover -o json --config ../n1/cairnd.toml --yes");

    cluster.revive("n1");
    store::until_reached(&cluster, "n1", 1);
    cairn(&cluster, "global adopt --dry-run").expect(0).json();
    cairn(&cluster, &format!("meta restore --dry-run {}", recovered["backup"].as_str().unwrap())).expect(0).json();
    // Without a terminal, `global adopt` needs no `--yes`.
    let adopted = Run::of(program("cairn global adopt --endpoint").arg(cluster.node("n1").endpoint)).expect(0);
    assert!(adopted.stderr.contains("adopting 1 segment without confirmation"), "{adopted:?}");
}

/// Returns the first line of a command that runs until its output is closed.
fn first_line(command: &mut Command) -> Value {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    child.wait().unwrap();
    serde_json::from_str(&line).unwrap()
}

#[test]
fn every_event_has_its_keys() {
    let cluster = CLUSTER.get();
    let mut agent = cluster.command("n1", ["run", "pins/events", "--state", "events", "--", "sh", "-c"]);
    agent.arg("env; echo 1 > \"$CAIRN_STATE\"").current_dir(cluster.scratch());
    let agent = Run::of(&mut agent).expect(0);
    for name in ["CAIRN_NAME", "CAIRN_EPOCH", "CAIRN_VERSION", "CAIRN_STATE", "CAIRN_ENDPOINTS"] {
        assert!(agent.text().contains(&format!("{name}=")), "{name}: {}", agent.text());
    }
    let events: Vec<Value> = agent.stderr.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(events.iter().any(|event| event["event"] == "saved"), "{events:?}");
    events.iter().for_each(|event| assert_keys("cairn run", event));

    assert_keys("cairn watch", &first_line(&mut cluster.command("n2", ["watch", "pins/events", "--from", "1"])));
    assert_keys("cairn follow", &first_line(&mut cluster.command("n2", ["follow", "pins/events"])));
}

/// With `-o jsonl` each line is an element of the list that `-o json` prints.
#[test]
fn json_lines_have_the_same_keys() {
    let cluster = CLUSTER.get();
    files::random(&cluster.scratch(), "lines", 10, 1);
    cairn(&cluster, "save pins/lines lines").expect(0);
    for (call, list) in [
        ("cairn ls", "segments"),
        ("cairn history pins/lines", "versions"),
        ("cairn node ls", "nodes"),
        ("cairn node show n1", "nodes"),
        ("cairn cluster peers", "peers"),
    ] {
        let print = |format| Run::of(program(call).args(["--endpoint", &cluster.node("n1").endpoint, "-o", format]));
        let lines = print("jsonl").expect(0).text();
        let mut document = print("json").expect(0).json();
        document[list] = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect();
        assert_ne!(document[list], Value::Array(Vec::new()));
        assert_keys(call, &document);
    }
}

#[test]
fn every_exit_code_has_its_meaning() {
    let cluster = CLUSTER.get();
    let scratch = cluster.scratch();
    files::random(&scratch, "codes", 10, 1);
    files::random(&scratch, "empty", 0, 1);
    for (exit, code, call) in [
        (1, "io", "save pins/codes no/such/file"),
        (2, "invalid", "ls --no-such-flag"),
        (3, "not_found", "show pins/absent"),
        (4, "conflict", "save pins/codes codes --if-version 9"),
        (6, "corrupt", "meta inspect empty"),
        (7, "durability", "save pins/codes codes --replicas 9 --ack all"),
    ] {
        assert_eq!(cairn(&cluster, call).expect(exit).error()["code"], code, "{call}");
    }
    cairn(&cluster, "save pins/codes codes").expect(0);
    let unavailable = Run::of(&mut program("cairn -o json ls --endpoint unix:/no/such/socket --timeout 100ms"));
    assert_eq!(unavailable.expect(5).error()["code"], "unavailable");
    let configuration = Run::of(&mut program("cairnd -o json config check --config /no/such/file"));
    assert_eq!(configuration.expect(78).error()["code"], "configuration");

    let sealed = scratch.join("sealed");
    std::fs::create_dir(&sealed).unwrap();
    let endpoint = format!("unix:{}", sealed.join("socket").display());
    let mut denied = Command::new(bins::cairn());
    if rustix::process::getuid().is_root() {
        // Drop the capabilities that let root bypass file permissions.
        denied = Command::new("setpriv");
        denied.arg("--bounding-set=-dac_override,-dac_read_search").arg(bins::cairn());
    }
    denied.args(["-o", "json", "ls", "--timeout", "100ms", "--endpoint", &endpoint]);
    std::fs::set_permissions(&sealed, Permissions::from_mode(0o000)).unwrap();
    let denied = Run::of(&mut denied);
    std::fs::set_permissions(&sealed, Permissions::from_mode(0o700)).unwrap();
    let denied = denied.expect(8).error();
    assert_eq!((&denied["code"], &denied["transient"]), (&"denied".into(), &false.into()));
}

#[test]
fn sigint_and_sigterm_have_their_exit_codes() {
    for (signal, exit) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        // Each client has its own listener, whose backlog holds no connection of an earlier client.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let call = format!("cairn -o json ls --endpoint {}", silent.local_addr().unwrap());
        let child = program(&call).stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        // The client installs its signal handlers before it sends its first byte.
        let (mut connection, _) = silent.accept().unwrap();
        connection.read_exact(&mut [0]).unwrap();
        kill_process(Pid::from_child(&child), signal).unwrap();
        Run::from(child.wait_with_output().unwrap()).expect(exit);
    }
}

#[test]
fn every_route_and_metric_series_exists() {
    let cluster = CLUSTER.get();
    files::random(&cluster.scratch(), "http", 10, 1);
    cairn(&cluster, "save pins/http http").expect(0);
    cairn(&cluster, "claim pins/http --lease 1h").expect(0);
    let state = cluster.scratch().join("app");
    let options = ["--capture", "pause", "--every", "1s", "--health", "true", "--health-every", "1s"];
    let script = r#"exec 3> "$CAIRN_STATE"; echo 1 >&3; exec sleep 600"#;
    let mut agent = Agent::start(cluster.command("n1", words("pins/app", &state, &options, script)));
    agent.until("saved");
    for (release, item) in list("http.txt") {
        if item.starts_with('/') {
            // The status page and its routes check the name of the host.
            let get = || request(&cluster.node("n1").http, &format!("GET {item}"), &["Host: localhost"]).ok();
            until(&format!("{item} of {release} returns 200"), || get().filter(|(status, _)| *status == 200));
        } else {
            let ends = |rest: &str| rest.starts_with([' ', '=']);
            until(&format!("the metrics have {item} of {release}"), || {
                let (_, metrics) = http::get(&cluster.node("n1").http, "/metrics").ok()?;
                metrics.lines().any(|line| line.strip_prefix(&item).is_some_and(ends)).then_some(())
            });
        }
    }
}

#[test]
fn every_key_of_the_configuration_has_its_default() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cairnd.toml");
    std::fs::write(&file, "node.name = \"n1\"\nnode.dir = \"data\"\n").unwrap();
    let printed = Run::of(program("cairnd config print -o json --config").arg(&file)).expect(0).json();
    let keys = printed["keys"].as_array().unwrap();
    for (release, item) in list("configuration.txt") {
        let (name, default) = item.split_once(' ').unwrap_or((&item, ""));
        let key =
            keys.iter().find(|key| key["key"] == name).unwrap_or_else(|| panic!("{release} had the key {name}"));
        assert!(default.is_empty() || key["value"] == default, "{release} had {item}: {key}");
    }
}

/// Returns each line of a YAML file, preceded by the keys under which it is nested.
fn nested_lines(yaml: &str) -> Vec<String> {
    let mut path = Vec::new();
    let lines = yaml.lines().filter(|line| !line.is_empty() && !line.trim_start().starts_with('#'));
    let nested = lines.map(|line| {
        path.truncate((line.len() - line.trim_start().len()) / 2);
        path.push(line.trim());
        path.join(" ")
    });
    nested.collect()
}

#[test]
fn every_value_of_the_chart_has_its_default() {
    let values = nested_lines(include_str!("../../../deploy/helm/cairn/values.yaml"));
    for release in [V0_3_0, V0_4_0] {
        for value in nested_lines(&std::fs::read_to_string(release.path("values.yaml")).unwrap()) {
            assert!(values.contains(&value), "{release} had the value {value}");
        }
    }
}
