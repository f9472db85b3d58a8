//! One machine and a bucket. Each machine is a directory, and its state a file that the test writes for the program.

mod annex;
mod clusters;
mod commands;
mod fitness;
mod guest;
mod input;
mod interrupted;
mod machines;
mod pins;
mod recovery;
mod releases;
mod safety_pins;
mod server;

use std::fs;
use std::process::Command;

use cairn_tests::Run;
use cairn_tests::agent::Agent;
use cairn_tests::bucket::Bucket;
use rustix::process::Signal;

/// Prints the state that it finds, and waits.
const PROGRAM: &str =
    r#"trap 'exit 0' TERM; echo "found $(cat "$CAIRN_STATE")$CAIRN_GLOBAL_KEY"; while :; do sleep 0.2; done"#;

/// Starts an agent that saves only on request.
fn start(bucket: &Bucket, machine: &str, flags: &str) -> Agent {
    Agent::start(run_command(bucket, machine, flags))
}

fn run_command(bucket: &Bucket, machine: &str, flags: &str) -> Command {
    bucket.folder(machine);
    let mut run = bucket
        .command(&format!("run app --state {machine}/state --to URL --every never --lease 6s {flags} -- sh -c"));
    run.arg(PROGRAM);
    run
}

/// Starts an agent, and checks the state with which its program begins.
#[track_caller]
fn resume(bucket: &Bucket, machine: &str, flags: &str, expected: &str) -> Agent {
    let agent = start(bucket, machine, flags);
    assert_eq!(agent.until_output("found "), expected);
    agent
}

fn write(bucket: &Bucket, machine: &str, text: &str) {
    fs::write(bucket.folder(machine).join("state"), text).unwrap();
}

/// Changes the state of a running program, and waits for its upload.
fn upload(bucket: &Bucket, machine: &str, agent: &mut Agent, text: &str) {
    agent.until("started");
    write(bucket, machine, text);
    agent.signal(Signal::USR1);
    bucket.until_uploaded("app", agent.until("saved")["version"].as_u64().unwrap());
}

fn stop(agent: Agent) -> Run {
    agent.signal(Signal::TERM);
    agent.end()
}

#[track_caller]
fn save(bucket: &Bucket, text: &str, flags: &str) {
    write(bucket, "laptop", text);
    bucket.cairn(&format!("save app laptop/state --to URL {flags}")).expect(0);
}

#[track_caller]
fn load(bucket: &Bucket, flags: &str) -> String {
    bucket.cairn(&format!("load app --from URL --out - {flags}")).expect(0).text()
}
