//! A failover with the programs that `cargo test` has just built. To run only this test: `cargo test loses_its_machine`.

use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, bins};

/// Prints the log that it finds, appends a line, and keeps the file open.
const PROGRAM: &str = r#"
    exec 3>> "$CAIRN_STATE/log"
    echo "found [$(cat "$CAIRN_STATE/log")]"
    echo "a record" >&3
    exec sleep 3600
"#;

#[test]
fn program_that_loses_its_machine_continues_on_a_standby() {
    bins::take_from(&bins::own_folder());
    let cluster = Cluster::start(3, 0);
    let start = |node: &str| {
        let state = cluster.scratch().join(format!("{node}/"));
        Agent::start(cluster.command(node, words("app/log", &state, &["--standby", "--every", "1s"], PROGRAM)))
    };
    let mut owner = start("n1");
    assert_eq!(owner.until_output("found "), "[]");
    let standby = start("n2");
    let copy = cluster.scratch().join("n2/log");
    until("the standby has the record", || std::fs::read(&copy).ok().filter(|log| !log.is_empty()));

    cluster.kill("n1");
    owner.kill();

    assert_eq!(standby.until_output("found "), "[a record]");
    assert_eq!(cluster.show("n3", "app/log")["owner"], "n2");
}
