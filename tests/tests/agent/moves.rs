//! An operator decides where an application runs: moves, preferred and excluded nodes, and maintenance.

use std::fs;
use std::process::Stdio;

use cairn_tests::agent::{Agent, COUNTER, words};
use cairn_tests::lines::{assert_refused, cairn, start};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, files, prepared};
use rustix::process::Signal;
use serde_json::json;

static CLUSTER: Shared = Shared::new(3, 1);

/// Starts the counter on n1, and standbys on n2 and n3.
fn three(cluster: &Cluster, name: &str) -> [Agent; 3] {
    let mut first = start(cluster, "n1", name, &[], COUNTER);
    first.until("saved");
    [first, start(cluster, "n2", name, &[], COUNTER), start(cluster, "n3", name, &[], COUNTER)]
}

#[test]
fn application_continues_on_the_target_where_it_stopped() {
    let cluster = CLUSTER.get();
    let [mut first, second, mut third] = three(&cluster, "moved");
    let moved = cairn(&cluster, "n2", "move moved --to n3").expect(0).json();
    assert_eq!((&moved["owner"], &moved["by_agent"]), (&json!("n3"), &json!(true)), "{moved}");
    let last = first.until_output("ends at ");
    assert!(third.until_output("begins at ").starts_with(&format!("{last} in epoch {}", moved["epoch"])));

    // The former owner stands by, so the application can return.
    first.until("standing_by");
    third.until("saved");
    cairn(&cluster, "n1", "place moved --prefer n1").expect(0);
    assert_eq!(cairn(&cluster, "n1", "move moved").expect(0).json()["owner"], "n1");
    first.until("started");
    assert_eq!(second.count("claimed"), 0, "{:?}", second.all());
    assert_eq!(cairn(&cluster, "n1", "move moved --to n1").expect(0).json()["by_agent"], false);
}

#[test]
fn name_without_a_lease_is_loaded_and_claimed_on_the_target() {
    let cluster = CLUSTER.get();
    let file = files::random(&cluster.scratch(), "unleased", 5000, 1);
    Run::of(cluster.command("n1", ["save", "unleased"]).arg(&file)).expect(0);
    assert_refused(cairn(&cluster, "n1", "move unleased"), 2, "no preferred node");
    let moved = cairn(&cluster, "n1", "move unleased --to n2").expect(0).json();
    let expected =
        json!({"schema_version": 1, "name": "unleased", "owner": "n2", "epoch": 2, "head": 1, "by_agent": false});
    assert_eq!(moved, expected);
    Run::of(cluster.command("n1", ["save", "unleased"]).arg(&file)).expect(4);
    Run::of(cluster.command("n2", ["save", "unleased"]).arg(&file)).expect(0);
}

#[test]
fn move_to_an_unfit_node_is_refused_and_the_application_keeps_running() {
    let cluster = prepared::start(5, 1, &[("n4", "node.capacity", "1KiB")]);
    let script = r#"head -c 100000 /dev/zero | tr '\0' x > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; exec sleep 1000"#;
    let mut first = start(&cluster, "n1", "app", &["--lease", "20s"], script);
    first.until("saved");
    let _full = start(&cluster, "n4", "app", &[], script);
    cairn(&cluster, "n1", "place app --never n2").expect(0);
    cluster.kill("n5");
    cluster.until_state("n1", "n5", "down");
    let cases = [
        ("nowhere", 3, "no node has the name nowhere"),
        ("s1", 4, "storage"),
        ("n2", 4, "must never run on node n2"),
        ("n3", 4, "no agent for it runs on node n3"),
        ("n4", 5, "space"),
        ("n5", 4, "node n5 is down"),
    ];
    for (node, code, part) in cases {
        assert_refused(cairn(&cluster, "n1", &format!("move app --to {node}")), code, part);
    }
    assert_refused(cairn(&cluster, "n1", "move other --to n2"), 3, "other");
    assert_eq!((first.count("stopping"), first.count("started")), (0, 1), "{:?}", first.all());
}

#[test]
fn second_move_is_refused_while_the_first_is_under_way() {
    let cluster = CLUSTER.get();
    let gate = cluster.scratch().join("may-exit");
    let script = format!(
        r#"echo 1 > "$CAIRN_STATE"; trap 'echo stopping; until [ -e {} ]; do sleep 0.05; done; exit 0' TERM
        echo ready; while :; do sleep 0.05; done"#,
        gate.display()
    );
    let first = start(&cluster, "n1", "twice", &["--grace", "1m"], &script);
    first.until_output("ready");
    let [mut second, third] = ["n2", "n3"].map(|node| start(&cluster, node, "twice", &[], COUNTER));
    let moving = cluster.command("n1", ["move", "twice", "--to", "n2"]).stdout(Stdio::piped()).spawn().unwrap();
    first.until_output("stopping");
    for line in ["move twice --to n3", "rollback twice --version 1", "maintenance twice"] {
        assert_refused(cairn(&cluster, "n3", line), 4, "is being moved to node n2");
    }
    fs::write(gate, "").unwrap();
    assert_eq!(Run::from(moving.wait_with_output().unwrap()).expect(0).json()["owner"], "n2");
    second.until("started");
    assert_eq!(third.count("claimed"), 0);
}

#[test]
fn excluded_node_leaves_the_takeover_to_another() {
    let cluster = CLUSTER.get();
    let [first, second, mut third] = three(&cluster, "placed");
    let rules = cairn(&cluster, "n1", "place placed --prefer n3 --never n2").expect(0).json();
    assert_eq!((&rules["prefer"], &rules["never"]), (&json!("n3"), &json!(["n2"])));
    first.signal(Signal::TERM);
    third.until("started");
    assert_eq!(second.count("claimed"), 0);
    third.signal(Signal::TERM);
    third.end().expect(0);
    assert_refused(cairn(&cluster, "n2", "claim placed"), 4, "must never run on node n2");
    assert_refused(cairn(&cluster, "n1", "place placed --prefer s1"), 4, "storage");
    assert_refused(cairn(&cluster, "n1", "place placed --never nowhere"), 3, "nowhere");

    cairn(&cluster, "n1", "place placed --anywhere").expect(0);
    second.until_output("begins at ");
}

#[test]
fn nobody_takes_over_during_maintenance() {
    let cluster = CLUSTER.get();
    let mut first = start(&cluster, "n1", "serviced", &[], COUNTER);
    first.until("saved");
    let mut second = start(&cluster, "n2", "serviced", &[], COUNTER);
    cairn(&cluster, "n1", "maintenance serviced").expect(0);
    assert_eq!(cluster.show("n3", "serviced")["maintenance"], true);
    first.signal(Signal::TERM);
    first.end().expect(0);
    assert_refused(cairn(&cluster, "n3", "claim serviced"), 4, "maintenance");
    until("the standby says why it waits", || {
        second.all().iter().any(|line| line.to_string().contains("maintenance")).then_some(())
    });

    // The last owner can come back.
    let again = start(&cluster, "n1", "serviced", &[], COUNTER);
    again.until_output("begins at ");
    again.signal(Signal::TERM);
    again.end().expect(0);
    assert_eq!(second.count("claimed"), 0);
    cairn(&cluster, "n1", "maintenance serviced --end").expect(0);
    second.until("started");
}

#[test]
fn hooks_bracket_each_ownership_without_overlap() {
    let cluster = CLUSTER.get();
    let log = cluster.scratch().join("hooks.log");
    let hook = |word: &str| format!("echo {word} $CAIRN_EPOCH >> {}", log.display());
    let (claim, release) = (hook("claim"), format!("sleep 0.3; {}", hook("release")));
    let hooks = ["--on-claim", &claim, "--on-release", &release];
    let script = format!("{}; {COUNTER}", hook("start"));
    let mut first = start(&cluster, "n1", "hooked", &hooks, &script);
    first.until("saved");
    let second = start(&cluster, "n2", "hooked", &hooks, &script);
    cairn(&cluster, "n1", "move hooked --to n2").expect(0);
    second.until_output("begins at ");
    drop(first);
    second.signal(Signal::TERM);
    second.end().expect(0);
    assert_eq!(fs::read_to_string(log).unwrap(), "claim 2\nstart 2\nrelease 2\nclaim 3\nstart 3\nrelease 3\n");
}

#[test]
fn application_does_not_start_if_the_claim_hook_fails() {
    let cluster = CLUSTER.get();
    let state = cluster.scratch().join("unhooked");
    let flags = ["--on-claim", "echo no address >&2; exit 1"];
    let ended = Agent::start(cluster.command("n1", words("unhooked", &state, &flags, "echo started"))).end();
    assert!(ended.code != 0 && ended.text().is_empty() && ended.stderr.contains("no address"), "{ended:?}");
    let shown = cairn(&cluster, "n1", "show unhooked");
    assert!(shown.code == 3 || shown.json()["lease"].is_null(), "the lease must be released");
}

#[test]
fn next_agent_runs_the_release_hook_of_a_killed_one() {
    let cluster = CLUSTER.get();
    let log = cluster.scratch().join("killed.log");
    let hook = format!("echo $CAIRN_EPOCH >> {}", log.display());
    let mut killed = start(&cluster, "n1", "killed", &["--on-release", &hook], COUNTER);
    killed.until("saved");
    killed.kill();
    assert!(!log.exists());
    let _next = start(&cluster, "n1", "killed", &["--on-release", &hook], COUNTER);
    assert_eq!(fs::read_to_string(log).unwrap(), "2\n");
}
