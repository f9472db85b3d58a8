//! Short forms of the commands that tests of orders and rules need, with their arguments as one line.

use std::fs;

use crate::agent::{Agent, words};
use crate::wait::until;
use crate::{Cluster, Run};

/// Runs `cairn` through `node`, with the words of `line`.
pub fn cairn(cluster: &Cluster, node: &str, line: &str) -> Run {
    cluster.cairn(node, line.split(' '))
}

/// Starts an agent for `name` on `node`, and waits until it stands by or has started its command.
pub fn start(cluster: &Cluster, node: &str, name: &str, more: &[&str], script: &str) -> Agent {
    let state = cluster.scratch().join(format!("{name}-on-{node}"));
    let flags = [&["--standby", "--every", "300ms", "--replicas", "1"], more].concat();
    let agent = Agent::start(cluster.command(node, words(name, &state, &flags, script)));
    until("the agent is ready", || (agent.count("standing_by") + agent.count("started") > 0).then_some(()));
    agent
}

/// Saves `text` through n1, with the words of `line` after `save`.
pub fn save(cluster: &Cluster, line: &str, text: &str) {
    let file = tempfile::NamedTempFile::new_in(cluster.scratch()).unwrap();
    fs::write(&file, text).unwrap();
    Run::of(cluster.command("n1", ["save"]).args(line.split(' ')).arg(file.path())).expect(0);
}

/// Loads through n2, with the words of `line` after `load`, and returns the text.
pub fn load(cluster: &Cluster, line: &str) -> String {
    cairn(cluster, "n2", &format!("load {line} --out -")).expect(0).text()
}

/// Asserts that a command failed with `code`, and that its message contains `part`.
#[track_caller]
pub fn assert_refused(run: Run, code: i32, part: &str) {
    let error = run.expect(code).error();
    assert!(error["message"].as_str().unwrap().contains(part), "{error} lacks {part:?}");
}
