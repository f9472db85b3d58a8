//! Processes that reach the files below the mount.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use cairn_tests::agent::Agent;
use cairn_tests::confined::{can_trace, wrapped};
use cairn_tests::wait::until;
use cairn_tests::{Run, skipped};

use super::{Machine, SYNC, until_logged};

/// The state directory, opened before the agent has covered it.
struct Below(File);

impl Below {
    fn open(machine: &Machine) -> Self {
        fs::create_dir(&machine.state).unwrap();
        Self(File::open(&machine.state).unwrap())
    }

    #[track_caller]
    fn execute(&self, script: &str) {
        let path = PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()));
        Run::of(Command::new("sh").args(["-ec", script]).current_dir(path)).expect(0);
    }
}

#[test]
fn changes_below_are_in_the_version_of_the_next_fsync_and_fail_health() {
    let Some((cluster, machine)) = Machine::apart(3) else { return };
    let below = Below::open(&machine);
    below.execute("yes | head -c 20000 > linked; ln linked ../link");
    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "mkdir dir; cp linked dir/both; echo old | tee conf gone edited; sync .");
    let health = || Run::of(&mut cluster.command("n2", ["cluster", "health"]));
    until("the cluster is healthy", || (health().code == 0).then_some(()));

    // The command's own writes to other pages excuse the new times of these two files.
    machine.execute(&agent, "echo own | tee -a dir/both linked");
    below.execute("echo other 1<> dir/both; echo other 1<> ../link");
    below.execute("sed -i s/old/new/ conf; echo new 1<> edited; rm gone; mkdir made; echo new > made/file");
    machine.execute(&agent, "sync .");
    machine.load(&cluster).unwrap();
    below.execute("diff -r . ../../loaded");

    machine.execute(&agent, "grep -x new conf; grep -x new edited; grep -x new made/file");
    until_logged(&agent, "below the mount");
    until("health fails", || (health().code != 0).then_some(()));
    machine.stop(agent);
}

#[test]
fn changes_below_are_in_the_version_of_the_next_fsync_without_fanotify() {
    let Some((cluster, machine)) = Machine::shared("unwatched").filter(|_| can_trace()) else { return };
    let below = Below::open(&machine);
    let strace = "strace -Df --seccomp-bpf -o /dev/null -e trace=fanotify_init -e inject=fanotify_init:error=ENOSYS";
    let agent = Agent::start(wrapped(&Vec::from_iter(strace.split(' ')), &machine.command(&cluster, SYNC)));
    agent.until_output("serving");
    // A periodic audit reaches only a third of these files.
    machine.execute(&agent, "mkdir dir many; seq -f many/%04g 1500 | xargs touch; touch dir/gone; sync .");
    until_logged(&agent, "cannot watch");

    machine.execute(&agent, "mv dir old; touch old/new; mv old dir; mkfifo pipe; sync .; rm dir/new pipe; sync .");
    assert!(!agent.all().iter().any(|line| line.to_string().contains("another process")));

    for script in ["echo other > dir/other; rm dir/gone", "echo other | tee many/0001 many/0750 many/1500"] {
        machine.execute(&agent, "mktemp -p dir");
        below.execute(script);
        machine.execute(&agent, "sync .");
        machine.load(&cluster).unwrap();
        below.execute("diff -r . ../../loaded");
        until_logged(&agent, "another process writes");
    }
}

#[test]
fn each_store_into_a_map_below_is_in_the_version_of_the_next_fsync() {
    let Some((cluster, machine)) = Machine::apart(3) else { return };
    let below = Below::open(&machine);
    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "yes | head -c 20000 > data; sync data; exec 3>> data; sleep 600 &");
    let path = format!("/proc/{}/fd/{}/data", std::process::id(), below.0.as_raw_fd());
    let script = "import mmap, os, sys
pages = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
for line in sys.stdin.buffer: pages[:len(line)] = line";
    let Ok(mut writer) = Command::new("python3").args(["-c", script, &path]).stdin(Stdio::piped()).spawn() else {
        return skipped("python3 is not installed");
    };
    for word in ["first", "second", "third"] {
        writeln!(writer.stdin.as_ref().unwrap(), "{word}").unwrap();
        until("the word is stored", || fs::read_to_string(&path).unwrap().starts_with(word).then_some(()));
        machine.execute(&agent, "echo own >> data; sync data");
        assert!(machine.saved(&cluster, "data").starts_with(word), "{word}");
    }
    assert!(writer.wait().unwrap().success());
}

#[test]
fn readers_and_excluded_files_are_no_bypass() {
    let Some((cluster, machine)) = Machine::shared("no-bypass") else { return };
    let below = Below::open(&machine);
    let agent = machine.start(&cluster, &[SYNC, &["--exclude", "log"]].concat());
    machine.execute(&agent, "echo one > data; sync data; exec 3>> data 4>> log; sleep 600 &");
    below.execute("cat data; true 3<> data; echo line >> log; rm log; ! flock --nonblock data true");
    machine.execute(&agent, "echo two > data; sync data");
    assert_eq!(machine.saved(&cluster, "data"), "two\n");
    assert!(!agent.all().iter().any(|line| line.to_string().contains("another process")));
}

#[test]
fn removal_of_a_file_in_use_confirms_no_fsync_and_keeps_the_synced_version() {
    let Some((cluster, machine)) = Machine::shared("displaced") else { return };
    let below = Below::open(&machine);
    let agent = machine.start(&cluster, SYNC);
    machine.begin(
        "exec 3>> wal; printf one >&3; sync wal; echo synced; until [ -e ../removed ]; do sleep 0.01; done
         printf two | dd conv=fsync >&3; echo acknowledged",
    );
    agent.until_output("synced");
    below.execute("rm wal; touch ../removed");
    let run = agent.end().expect(1);
    assert!(!run.text().contains("acknowledged") && run.stderr.contains("has removed"), "{run:?}");
    assert_eq!(machine.saved(&cluster, "wal"), "one");
}
