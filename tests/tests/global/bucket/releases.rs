//! An agent of 0.4.0 and one of this build take a history over from each other.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_tests::agent::Agent;
use cairn_tests::bins;
use cairn_tests::bucket::Bucket;
use cairn_tests::released::V0_4_0;
use cairn_tests::wait::until;
use serde_json::Value;

use super::machines::crash;
use super::safety_pins::pins;
use super::{load, run_command, stop, upload, write};

/// Starts an agent of `cairn`, which runs the `cairnd` beside it, and checks the state with which its program begins.
#[track_caller]
fn resume_with(cairn: &Path, bucket: &Bucket, machine: &str, flags: &str, expected: &str) -> Agent {
    let own = run_command(bucket, machine, flags);
    let mut command = Command::new(cairn);
    command.args(own.get_args()).current_dir(bucket.dir());
    command.envs(own.get_envs().filter_map(|(key, value)| Some((key, value?))));
    let agent = Agent::start(command);
    assert_eq!(agent.until_output("found "), expected, "{cairn:?}");
    agent
}

#[test]
fn machines_of_both_releases_take_over_after_a_stop_and_after_a_crash() {
    let Some((_, old)) = V0_4_0.programs() else { return };
    let machines = [(&old, "a"), (&bins::cairn(), "b")];
    let bucket = Bucket::in_directory();
    let mut text = String::new();
    // Each release follows the other one after each kind of end. Only a standby's head names its boot.
    for (round, flags) in ["", "", "--standby", "--standby", ""].into_iter().enumerate() {
        let (cairn, machine) = machines[round % 2];
        let mut agent = resume_with(cairn, &bucket, machine, flags, &text);
        text += machine;
        upload(&bucket, machine, &mut agent, &text);
        match flags {
            "" => drop(stop(agent).expect(0)),
            _ => crash(agent),
        }
    }
    assert_eq!(load(&bucket, ""), "ababa");
    bucket.cairn("global verify URL").expect(0);
}

#[test]
fn one_machine_keeps_its_unsaved_files_through_an_upgrade_and_back() {
    let Some((_, old)) = V0_4_0.programs() else { return };
    let new = bins::cairn();
    let bucket = Bucket::in_directory();
    let go_back = || fs::remove_dir_all(bucket.dir().join("a/.state.cairn-node")).unwrap();
    let mut text = String::new();
    let mut work = |cairn: &Path| {
        let mut agent = resume_with(cairn, &bucket, "a", "", &text);
        text += "saved,";
        upload(&bucket, "a", &mut agent, &text);
        text += "unsaved,";
        write(&bucket, "a", &text);
        agent
    };
    crash(work(&old));
    stop(work(&new)).expect(0);
    go_back();
    stop(work(&old)).expect(0);
    let agent = work(&new);
    // The files count as outdated if the bucket has a version that the agent has not recorded beside them yet.
    let newest = bucket.versions("app").pop().unwrap()["version"].clone();
    let lineage =
        || serde_json::from_slice::<Value>(&fs::read(bucket.dir().join("a/.state.cairn-lineage")).ok()?).ok();
    until("the version is recorded", || lineage().filter(|lineage| lineage["head"] == newest));
    crash(agent);
    go_back();
    stop(work(&old)).expect(0);
    assert_eq!(load(&bucket, ""), text);
    assert!(!bucket.folder("a").join("state.replaced").exists());
}

#[test]
fn first_run_after_an_upgrade_sets_safety_pins_which_the_older_release_keeps() {
    let Some((_, old)) = V0_4_0.programs() else { return };
    let bucket = Bucket::in_directory();
    let run = |cairn: &Path, machine, found: &str, next: &str| {
        let agent = resume_with(cairn, &bucket, machine, "--retain-within 0s --retain-daily 0", found);
        write(&bucket, machine, next);
        stop(agent).expect(0);
    };
    run(&old, "a", "", "all the rows");
    run(&bins::cairn(), "a", "all the rows", "1");
    run(&old, "b", "1", "2");
    assert_eq!(pins(&bucket), [(1, "shrunk".into())]);
    assert_eq!(load(&bucket, "--version 1"), "all the rows");
}
