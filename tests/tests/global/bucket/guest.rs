//! The agent does not harm its program: it leaves it its disk space, its excluded files and its run.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use cairn_store::proc::Process;
use cairn_tests::agent::{Agent, is_gone, process};
use cairn_tests::bucket::Bucket;
use cairn_tests::files;
use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use super::machines::{rename, until_says};
use super::{load, resume, start, stop, upload, write};

const MIB: u64 = 1 << 20;

/// Starts a program that keeps a file of its directory open.
fn serve(bucket: &Bucket, flags: &str) -> Agent {
    let mut run = bucket.command(&format!("run app --state disk/app/ --to URL --every 200ms {flags} -- sh -c"));
    run.arg("trap 'exit 0' TERM; exec 3>> disk/app/log; echo up; while :; do sleep 0.2; done");
    let agent = Agent::start(run);
    agent.until_output("up");
    agent
}

/// Returns the bytes that a process has read, and those that it has written.
fn bytes_of(pid: Pid) -> [u64; 2] {
    let counts = fs::read_to_string(format!("/proc/{}/io", pid.as_raw_nonzero())).unwrap();
    [1, 3].map(|nth| counts.split_whitespace().nth(nth).unwrap().parse().unwrap())
}

/// Returns the space of the files without a name that a process has open.
fn unlinked_bytes(pid: Pid) -> u64 {
    let open = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())).unwrap().flatten();
    let files = open.filter_map(|link| fs::metadata(link.path()).ok());
    files.filter(|file| file.is_file() && file.nlink() == 0).map(|file| file.blocks() * 512).sum()
}

fn overwrite(path: &Path) {
    let file = fs::File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"changed", 5000).unwrap();
    file.set_modified(modified).unwrap();
}

#[test]
fn restart_reads_only_the_changed_files_and_a_save_leaves_no_copy_in_the_agent() {
    let bucket = Bucket::in_directory();
    let Some(_disk) = Mount::formatted(&bucket.folder("disk"), "mkfs.ext4", &[]) else { return };
    let state = bucket.folder("disk/app");
    (0..16).for_each(|number| drop(files::random(&state, &number.to_string(), MIB + 100, number)));
    let mut agent = serve(&bucket, "");
    files::random(&state, "new", 2 * MIB, 99);
    agent.until("started");
    agent.until("saved");
    until("the agent frees its copy", || (unlinked_bytes(agent.pid()) == 0).then_some(()));
    stop(agent).expect(0);

    overwrite(&state.join("7"));
    let agent = serve(&bucket, "");
    let [read, written] = bytes_of(agent.pid());
    assert!(read < 6 * MIB && written < MIB, "read {read} bytes, and wrote {written}");
    stop(agent).expect(0);
    bucket.cairn("load app --from URL --out loaded").expect(0);
    files::same(&state.join("7"), &bucket.dir().join("loaded/7"));
}

#[test]
fn stored_hashes_of_a_removed_history_do_not_prevent_a_start() {
    let bucket = Bucket::in_directory();
    let Some(_disk) = Mount::formatted(&bucket.folder("disk"), "mkfs.ext4", &[]) else { return };
    files::random(&bucket.folder("disk"), "app", 2 * MIB, 1);
    for _ in 0..2 {
        let mut run = bucket.command("run app --state disk/app --to URL --every 200ms -- sh -c");
        run.arg("trap 'exit 0' TERM; exec 3>> disk/app; while :; do echo more >&3; sleep 0.2; done");
        let mut agent = Agent::start(run);
        agent.until("started");
        agent.until("saved");
        stop(agent).expect(0);
        assert!(bucket.dir().join("disk/.app.cairn-hashes").exists());
        ["store", "disk/.app.cairn-node"].iter().for_each(|it| fs::remove_dir_all(bucket.dir().join(it)).unwrap());
        fs::remove_file(bucket.dir().join("disk/.app.cairn")).unwrap();
        bucket.folder("store");
    }
}

#[test]
fn save_that_does_not_fit_writes_nothing_and_states_its_need() {
    let bucket = Bucket::in_directory();
    let Some(disk) = Mount::small(&bucket.folder("disk"), 256 * MIB) else { return };
    let mut agent = serve(&bucket, "");
    agent.until("saved");
    let [_, before] = bytes_of(agent.pid());
    let video = disk.fill("video", 100 * MIB);
    fs::rename(&video, bucket.folder("disk/app").join("video")).unwrap();
    until_says(&agent, "MiB and the program's reserve of 16 MiB");
    agent.until("save_failed");
    assert!(bytes_of(agent.pid())[1] - before < MIB);
    fs::remove_file(bucket.folder("disk/app").join("video")).unwrap();
    stop(agent).expect(0);
}

#[test]
fn nearly_full_disk_takes_the_last_save_and_the_next_start() {
    let bucket = Bucket::in_directory();
    let Some(disk) = Mount::small(&bucket.folder("disk"), 256 * MIB) else { return };
    let mut agent = serve(&bucket, "");
    agent.until("saved");
    disk.fill("other", 14 * MIB);
    let last = files::random(&bucket.folder("disk/app"), "last", 2 * MIB, 1);
    agent.until("save_failed");
    stop(agent).expect(0);
    bucket.cairn("load app --from URL --out loaded").expect(0);
    files::same(&last, &bucket.dir().join("loaded/last"));
    stop(serve(&bucket, "")).expect(0);
}

#[test]
fn state_without_room_for_a_second_base_stays_saved_while_it_is_overwritten() {
    const FILES: u64 = 45;
    let bucket = Bucket::in_directory();
    let Some(_disk) = Mount::small(&bucket.folder("disk"), 128 * MIB) else { return };
    let state = bucket.folder("disk/app");
    let write = |round: u64| files::random(&state, &(round % FILES).to_string(), MIB, round);
    (0..FILES).for_each(|round| drop(write(round)));
    let mut agent = serve(&bucket, "");
    agent.until("started");
    for round in FILES..3 * FILES {
        if round == 2 * FILES {
            // After a crash, the agent has no hashes, and no room for a copy of the state.
            agent.kill();
            agent = serve(&bucket, "");
        }
        write(round);
        agent.until("saved");
    }
    stop(agent).expect(0);
    bucket.cairn("load app --from URL --out loaded").expect(0);
    for name in files::names(&state) {
        files::same(&state.join(&name), &bucket.dir().join("loaded").join(name));
    }
}

#[test]
fn state_without_room_for_a_second_copy_on_its_node_starts_after_a_rollback() {
    let bucket = Bucket::in_directory();
    let Some(_disk) = Mount::small(&bucket.folder("disk"), 128 * MIB) else { return };
    let state = bucket.folder("disk/app");
    files::random(&state, "data", 46 * MIB, 1);
    stop(serve(&bucket, "")).expect(0);
    fs::write(state.join("mistake"), "").unwrap();
    stop(serve(&bucket, "")).expect(0);
    bucket.cairn("rollback app --to URL --version 1").expect(0);
    stop(serve(&bucket, "")).expect(0);
    assert!(state.join("data").exists() && !state.join("mistake").exists());
}

#[test]
fn unsaved_files_are_not_deleted_for_room_that_the_outdated_versions_are_about_to_free() {
    let bucket = Bucket::in_directory();
    let Some(_disk) = Mount::small(&bucket.folder("disk"), 128 * MIB) else { return };
    let state = bucket.folder("disk/app");
    // The disk holds three copies of the state, but not four.
    files::random(&state, "data", 32 * MIB, 1);
    stop(serve(&bucket, "")).expect(0);
    fs::write(state.join("mistake"), "").unwrap();
    stop(serve(&bucket, "")).expect(0);
    bucket.cairn("rollback app --to URL --version 1").expect(0);
    fs::write(state.join("unsaved"), "").unwrap();
    stop(serve(&bucket, "")).expect(0);
    assert!(bucket.dir().join("disk/app.replaced/unsaved").exists() && !state.join("mistake").exists());
}

#[test]
fn excluded_log_of_a_saved_database_is_reported() {
    let bucket = Bucket::in_directory();
    let state = bucket.folder("disk/app");
    fs::write(state.join("db"), b"SQLite format 3\0").unwrap();
    fs::write(state.join("db-wal"), b"frames").unwrap();
    let agent = serve(&bucket, "--exclude *-wal --capture pause");
    fs::write(state.join("new"), b"change").unwrap();
    until_says(&agent, "--exclude leaves out the log of a database");
    stop(agent).expect(0);
}

#[test]
fn rollback_keeps_the_excluded_entries_but_no_side_file_of_sqlite() {
    let bucket = Bucket::in_directory();
    let state = bucket.folder("app");
    let run = |script: &str| {
        let mut run = bucket.command("run app --state app/ --exclude media/ --exclude *-shm --to URL -- sh -c");
        run.arg(script);
        Agent::start(run)
    };
    run(r"cd app; printf 'SQLite format 3\0' > db; echo good > text; mkdir media; echo photo > media/first")
        .end()
        .expect(0);
    run("cd app; echo bad > text; echo index > db-shm").end().expect(0);
    bucket.cairn("rollback app --to URL --version 1").expect(0);
    let agent = run("cd app; echo found $(cat text media/first) $(ls)");
    assert_eq!(agent.until_output("found "), "good photo db media text");
    until_says(&agent, "carried the excluded entry media");
    agent.end().expect(0);
    assert_eq!(files::names(&state), ["db", "media", "text"]);
}

#[test]
fn program_of_a_lone_machine_outlasts_its_lease() {
    let bucket = Bucket::in_directory();
    let mut agent = resume(&bucket, "a", "", "");
    let program = process(agent.until("started")["message"].as_str().unwrap());
    // This agent has the same lease, begins it later, and enforces it.
    let clock = Bucket::in_directory();
    let enforcing = resume(&clock, "a", "--on-outage stop", "");
    let nodes = [agent.guard(), enforcing.guard()];
    nodes.iter().for_each(|node| kill_process(*node, Signal::STOP).unwrap());
    until_says(&enforcing, "could not be renewed");
    nodes.iter().for_each(|node| kill_process(*node, Signal::CONT).unwrap());
    assert!(!is_gone(program));
    write(&bucket, "a", "awake");
    stop(agent).expect(0);
    assert_eq!(load(&bucket, ""), "awake");
}

#[test]
fn offline_start_after_a_clean_stop_is_uploaded_later_unless_another_machine_has_continued() {
    let bucket = Bucket::in_directory();
    let mut agent = resume(&bucket, "a", "", "");
    upload(&bucket, "a", &mut agent, "one");
    stop(agent).expect(0);
    let start_offline = |expected, text| {
        let agent = resume(&bucket, "a", "--start-offline --timeout 3s", expected);
        write(&bucket, "a", text);
        agent.signal(Signal::USR1);
        until_says(&agent, "only on this machine");
        rename(&bucket, "away", "store");
        agent
    };
    rename(&bucket, "store", "away");
    start(&bucket, "a", "").end().expect(2);
    let agent = start_offline("one", "two");
    until_says(&agent, "the bucket has caught up");
    stop(agent).expect(0);

    let other = resume(&bucket, "b", "", "two");
    write(&bucket, "b", "three");
    stop(other).expect(0);
    // An empty mount point remains.
    rename(&bucket, "store", "away");
    bucket.folder("store");
    start_offline("two", "stale").end().expect(4);
    assert_eq!(load(&bucket, ""), "three");
    stop(resume(&bucket, "a", "", "three")).expect(0);
    assert_eq!(fs::read_to_string(bucket.folder("a").join("state.replaced")).unwrap(), "stale");
    start(&bucket, "a", "--start-offline --standby").end().expect(2);
}

#[test]
fn agent_reaps_the_orphan_of_a_hook() {
    let bucket = Bucket::in_directory();
    let mut run = bucket.command("run app --state state --to URL --on-claim");
    run.args(["until [ -e done ]; do sleep 0.1; done & echo $! > orphan", "--", "sleep", "600"]);
    let mut agent = Agent::start(run);
    agent.until("started");
    let orphan = Process::of(fs::read_to_string(bucket.dir().join("orphan")).unwrap().trim());
    assert_eq!(orphan.stat().unwrap().parent, agent.pid().as_raw_nonzero().get());
    bucket.folder("done");
    until("the orphan is reaped", || orphan.stat().is_none().then_some(()));
    stop(agent).expect(0);
}
