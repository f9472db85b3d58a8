//! Machines that die, return and overlap never mix their states.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use cairn_tests::agent::{Agent, is_gone, process, until_gone};
use cairn_tests::bucket::Bucket;
use cairn_tests::confined::{Namespace, wrapped};
use cairn_tests::wait::until;
use cairn_tests::{Run, bins, files};
use rustix::process::{Pid, Signal, kill_process};

use super::{load, resume, save, start, stop, upload, write};

/// Returns the embedded node, which is the agent's first child.
fn node_of(agent: &Agent) -> Pid {
    agent.guard()
}

pub(super) fn crash(mut agent: Agent) {
    let node = node_of(&agent);
    agent.kill();
    until_gone(node);
}

pub(super) fn rename(bucket: &Bucket, from: &str, to: &str) {
    fs::rename(bucket.dir().join(from), bucket.dir().join(to)).unwrap();
}

pub(super) fn until_says(agent: &Agent, words: &str) {
    until(words, || agent.all().into_iter().find(|line| line.to_string().contains(words)));
}

#[test]
fn returning_machine_moves_its_files_aside_and_continues_the_newer_state() {
    let bucket = Bucket::in_directory();
    let mut first = resume(&bucket, "a", "", "");
    upload(&bucket, "a", &mut first, "one");
    write(&bucket, "a", "never saved");
    crash(first);

    let second = resume(&bucket, "b", "--must-exist", "one");
    start(&bucket, "c", "").end().expect(4);
    write(&bucket, "b", "two");
    stop(second).expect(0);

    stop(resume(&bucket, "a", "", "two")).expect(0);
    assert_eq!(fs::read_to_string(bucket.folder("a").join("state.replaced")).unwrap(), "never saved");
}

#[test]
fn unsaved_files_continue_after_a_crash_and_without_the_directory_of_the_node() {
    let bucket = Bucket::in_directory();
    let mut agent = resume(&bucket, "a", "", "");
    upload(&bucket, "a", &mut agent, "one");
    write(&bucket, "a", "two");
    crash(agent);
    let agent = resume(&bucket, "a", "", "two");
    write(&bucket, "a", "three");
    crash(agent);
    fs::remove_dir_all(bucket.folder("a/.state.cairn-node")).unwrap();
    let agent = resume(&bucket, "a", "", "three");
    write(&bucket, "a", "four");
    stop(agent).expect(0);

    // Neither does an emptied state replace the saved one.
    fs::remove_file(bucket.folder("a").join("state")).unwrap();
    resume(&bucket, "a", "", "four");
}

#[test]
fn files_begin_a_new_history_with_a_warning_only_after_a_crash() {
    for has_crashed in [false, true] {
        let bucket = Bucket::in_directory();
        write(&bucket, "a", "one");
        // The signal kills this program, so only the record of the stop distinguishes its files from those of a crash.
        let mut agent = Agent::start(bucket.command("run app --state a/state --to URL --every never -- sleep 600"));
        agent.until("started");
        bucket.until_uploaded("app", 1);
        if has_crashed {
            crash(agent);
        } else {
            stop(agent).expect(0);
        }
        for folder in ["a/.state.cairn-node", "store/names"] {
            fs::remove_dir_all(bucket.folder(folder)).unwrap();
        }
        let mut agent = resume(&bucket, "a", "", "one");
        agent.until("started");
        let has_warned = agent.all().iter().any(|line| line.to_string().contains("left from another bucket"));
        assert_eq!(has_warned, has_crashed);
        stop(agent).expect(0);
        assert_eq!(load(&bucket, ""), "one");
    }
}

#[test]
fn restored_snapshot_of_the_disk_does_not_replace_later_versions() {
    let bucket = Bucket::in_directory();
    let mut agent = resume(&bucket, "a", "", "");
    upload(&bucket, "a", &mut agent, "one");
    write(&bucket, "a", "old");
    crash(agent);
    for copy in ["snapshot", "backup"] {
        Run::of(Command::new("cp").args(["-a", "a", copy]).current_dir(bucket.dir())).expect(0);
    }
    let agent = resume(&bucket, "a", "", "old");
    write(&bucket, "a", "new");
    stop(agent).expect(0);
    stop(resume(&bucket, "snapshot", "", "new")).expect(0);
    fs::remove_dir_all(bucket.folder("backup/.state.cairn-node")).unwrap();
    resume(&bucket, "backup", "", "new");
}

#[test]
fn killed_node_is_restarted_and_uploads_the_last_version() {
    let bucket = Bucket::in_directory();
    let mut run = bucket.command("run app --state state --to URL -- sh -c");
    run.arg("echo up; until [ -e done ]; do sleep 0.1; done; printf last > state");
    let agent = Agent::start(run);
    agent.until_output("up");
    kill_process(node_of(&agent), Signal::KILL).unwrap();
    bucket.folder("done");
    agent.end().expect(0);
    assert_eq!(load(&bucket, ""), "last");
}

#[test]
fn program_outlasts_an_outage_of_the_store_but_its_stop_fails() {
    let bucket = Bucket::in_directory();
    let mut agent = resume(&bucket, "a", "--timeout 5s", "");
    upload(&bucket, "a", &mut agent, "one");
    // An unmounted file system leaves an empty directory.
    rename(&bucket, "store", "away");
    bucket.folder("store");
    write(&bucket, "a", "two");
    until_says(&agent, "only on this machine");
    stop(agent).expect(5);

    let agent = resume(&bucket, "a", "--timeout 5s", "two");
    until_says(&agent, "only on this machine");
    rename(&bucket, "away", "store");
    until_says(&agent, "the bucket has caught up");
    stop(agent).expect(0);
    assert_eq!(load(&bucket, ""), "two");

    // After a release, another machine may have run the program.
    rename(&bucket, "store", "away");
    bucket.folder("store");
    assert_eq!(start(&bucket, "a", "--timeout 3s").end().expect(5).text(), "");
}

#[test]
fn machine_that_has_missed_the_store_waits_for_a_whole_lease_after_its_return() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    stop(resume(&bucket, "b", "", "one")).expect(0);
    crash(resume(&bucket, "a", "", "one"));
    let head = fs::File::open(bucket.dir().join("store/names/app/head")).unwrap();
    head.set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
    rename(&bucket, "store", "away");
    start(&bucket, "b", "").end().expect(2);
    rename(&bucket, "away", "store");
    until_says(&resume(&bucket, "b", "", "one"), "for the lease of the previous machine");
}

#[test]
fn standby_takes_over_from_a_stalled_machine_which_then_stands_by() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    let mut first = resume(&bucket, "a", "--standby", "one");
    let mut second = start(&bucket, "b", "--standby");
    second.until("standing_by");
    let node = node_of(&first);
    let program = process(first.until("started")["message"].as_str().unwrap());
    write(&bucket, "a", "stale");
    kill_process(node, Signal::STOP).unwrap();

    assert_eq!(second.until_output("found "), "one");
    assert!(is_gone(program), "the first program must have ended before the second starts");
    upload(&bucket, "b", &mut second, "two");
    kill_process(node, Signal::CONT).unwrap();
    first.until("standing_by");
    stop(second).expect(0);
    first.until_output("found two");
    assert_eq!(first.output(), ["found one", "found two"]);
}

#[test]
fn stop_replaces_a_deleted_base() {
    let bucket = Bucket::in_directory();
    let text = "row ".repeat(1000);
    let mut agent = resume(&bucket, "a", "", "");
    upload(&bucket, "a", &mut agent, &text);
    let objects = bucket.folder("store/names/app");
    fs::remove_file(objects.join(&files::names(&objects)[0])).unwrap();
    let text = text + "last";
    write(&bucket, "a", &text);
    stop(agent).expect(0);
    assert_eq!(load(&bucket, ""), text);
}

#[test]
fn rollback_waits_for_the_agent_and_replaces_the_files_of_its_crash() {
    let bucket = Bucket::in_directory();
    save(&bucket, "good", "");
    let mut agent = resume(&bucket, "a", "", "good");
    upload(&bucket, "a", &mut agent, "mistake");
    let roll_back = || bucket.cairn("rollback app --to URL --version 1");
    roll_back().expect(4);
    crash(agent);
    assert_eq!(roll_back().expect(0).json()["version"], 3);
    resume(&bucket, "a", "", "good");
    assert_eq!(load(&bucket, "--version 2"), "mistake");
}

#[test]
fn copy_on_the_same_kernel_stands_by_for_the_lease_of_its_original() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    let original = resume(&bucket, "a", "--standby", "one");
    // A temporary file may vanish during the copy.
    Command::new("cp").args(["-a", "a", "b"]).current_dir(bucket.dir()).output().unwrap();
    let mut clone = start(&bucket, "b", "--standby");
    clone.until("standing_by");
    write(&bucket, "a", "two");
    stop(original).expect(0);
    assert_eq!(clone.until_output("found "), "two");
}

#[test]
fn standby_waits_for_its_own_lease_only_after_a_reboot() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    crash(resume(&bucket, "a", "--standby", "one"));
    let restarted = resume(&bucket, "a", "--standby", "one");
    let has_waited =
        |agent: &Agent| agent.all().iter().any(|line| line.to_string().contains("a lease on the history"));
    assert!(!has_waited(&restarted));
    crash(restarted);

    // A clone of the whole disk looks the same.
    let boot = "R=/proc/sys/kernel/random; cat $R/uuid > id; mount --bind id $R/boot_id";
    let Some(other_boot) = Namespace::of_mounts(bucket.dir(), boot) else { return };
    let in_directory = ["sh", "-c", r#"cd "$0" && exec "$@""#, bucket.dir().to_str().unwrap()];
    let rebooted =
        Agent::start(other_boot.enter(&wrapped(&in_directory, &super::run_command(&bucket, "a", "--standby"))));
    assert_eq!(rebooted.until_output("found "), "one");
    assert!(has_waited(&rebooted));
}

#[test]
fn program_reaches_its_node_without_a_link_that_would_outlive_the_port() {
    let bucket = Bucket::in_directory();
    let runtime = bucket.folder("runtime");
    let mut run = bucket.command("run app --state state --to URL -- sh -c");
    run.arg(r#"echo own > state && "$0" save other state"#).arg(bins::cairn());
    Run::from(run.env("CAIRN_RUNTIME_DIR", &runtime).output().unwrap()).expect(0);
    assert_eq!(fs::read_dir(runtime).unwrap().count(), 0);
}
