//! A killed client leaves its file in the spool. The node removes that file and keeps those that are still in use.

use std::fs;
use std::io::Write;
use std::process::{Child, Stdio};

use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run};

/// Starts a client that saves its standard input, and sends it the first part.
fn saving(cluster: &Cluster, name: &str) -> Child {
    let known = cluster.spooled("n1").len();
    let mut command = cluster.command("n1", ["save", name, "-", "--replicas", "0"]);
    let mut client =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("cairn starts");
    client.stdin.as_mut().expect("a pipe").write_all(&vec![7; 3 << 20]).expect("the client reads");
    until("the client has created its spool file", || (cluster.spooled("n1").len() > known).then_some(()));
    client
}

#[test]
fn spool_file_of_a_killed_client_is_removed_and_files_in_use_are_kept() {
    let cluster = Cluster::start(1, 0);
    let spool = cluster.node("n1").dir.join("spool");
    fs::write(spool.join("state.db"), "an application's own").unwrap();
    let mut slow = saving(&cluster, "slow");
    let before = cluster.spooled("n1");

    let mut killed = saving(&cluster, "killed");
    killed.kill().unwrap();
    killed.wait().unwrap();
    until("the node has removed the killed client's file", || (cluster.spooled("n1") == before).then_some(()));

    // A clean-up has now run, so it would have removed the other client's file too if it were faulty.
    let input = slow.stdin.take().unwrap();
    drop(input);
    let saved = Run::from(slow.wait_with_output().unwrap()).expect(0).json();
    assert_eq!(saved["size"], 3 << 20);
    assert_eq!(cluster.spooled("n1"), ["state.db"]);
}
