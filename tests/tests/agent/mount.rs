//! `--capture mount`: the agent serves a file system over the state while its command runs. `sync` adds `--sync`.

mod bypass;
mod commit_log;
mod machine;
mod sync;

use std::fs::{self, File};
use std::process::Command;

use cairn_tests::account::Account;
use cairn_tests::agent::{Agent, process, until_gone, words};
use cairn_tests::confined::Namespace;
use cairn_tests::mounts::{self, Mount};
use cairn_tests::peer::Peer;
use cairn_tests::wait::until;
use cairn_tests::{Run, skipped};
use rustix::process::{Signal, kill_process};

use self::machine::{CLUSTER, Machine, until_logged};

const MOUNT: &[&str] = &["--capture", "mount", "--every", "200ms", "--lease", "1m"];
/// Without periodic saves, only an fsync can have saved a change.
const SYNC: &[&str] = &["--sync", "--every", "never", "--lease", "1m"];

/// Asserts that an agent exits before its command starts, with an error that has a hint and names `cause`.
#[track_caller]
fn refused(command: Command, cause: &str) -> Run {
    let run = Agent::start(command).end();
    let error = run.error();
    assert!(run.code != 0 && run.stdout.is_empty(), "{run:?}");
    assert!(error.to_string().contains(cause), "{error} lacks {cause:?}");
    assert!(error["hint"].as_str().is_some_and(|hint| !hint.is_empty()), "{error}");
    run
}

#[test]
fn flags_that_contradict_the_mount_and_a_single_file_are_refused() {
    let cluster = CLUSTER.get();
    let mut machine = Machine::new(&cluster, "refused", "n1");
    let cases: [(&[&str], &[&str]); 8] = [
        (MOUNT, &["--snapshot", "true"]),
        (MOUNT, &["--dereference"]),
        (SYNC, &["--snapshot", "true"]),
        (SYNC, &["--dereference"]),
        (SYNC, &["--ack", "local"]),
        (SYNC, &["--replicas", "0"]),
        (SYNC, &["--capture", "pause"]),
        (SYNC, &["--capture", "closed"]),
    ];
    for (mode, flags) in cases {
        refused(machine.command(&cluster, &[mode, flags].concat()), flags[0]).expect(2);
    }
    machine.state = machine.home.join("file");
    fs::write(&machine.state, "one").unwrap();
    for mode in [MOUNT, SYNC] {
        refused(machine.command(&cluster, mode), "directory").expect(2);
    }
}

#[test]
fn missing_device_is_named_before_the_command_starts() {
    let Some((cluster, machine)) = Machine::shared("no-device") else { return };
    let setup = "mount -t tmpfs tmpfs /dev; mknod /dev/null c 1 3; mknod /dev/urandom c 1 9";
    let Some(namespace) = Namespace::of_mounts(&machine.home, setup) else { return };
    refused(namespace.enter(&machine.command(&cluster, MOUNT)), "/dev/fuse");
}

#[test]
fn path_that_is_a_mount_point_is_refused_and_stays_mounted() {
    let Some((cluster, machine)) = Machine::shared("mount-point") else { return };
    let _volume = Mount::small(&machine.state, 1 << 20).unwrap();
    fs::write(machine.state.join("data"), "one").unwrap();
    refused(machine.command(&cluster, SYNC), "mount");
    assert_eq!(fs::read_to_string(machine.state.join("data")).unwrap(), "one");
}

#[test]
fn killed_agent_ends_its_command_and_the_next_one_clears_the_mount() {
    let Some((cluster, machine)) = Machine::shared("killed") else { return };
    let mut agent = machine.start(&cluster, &["--capture", "mount", "--every", "never"]);
    machine.execute(&agent, "printf unsaved > data");
    agent.kill();
    until_gone(process(&agent.until_output("serving")));

    let agent = machine.start(&cluster, MOUNT);
    machine.until_saved(&cluster, "data", "unsaved");
    machine.stop(agent);
}

#[test]
fn command_that_waits_for_a_hung_agent_is_ended() {
    let Some((cluster, machine)) = Machine::shared("hung") else { return };
    let mut agent = machine.start(&cluster, &["--sync"]);
    machine.execute(&agent, "printf one > data; sync data");
    agent.signal(Signal::STOP);
    machine.begin("printf two > data; sync data; echo acknowledged");
    until_gone(process(&agent.until_output("serving")));
    agent.kill();
    assert!(!agent.end().text().contains("acknowledged"));

    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "grep -qx one data");
}

#[test]
fn full_disk_fails_the_write_and_saves_continue() {
    let Some((cluster, machine)) = Machine::shared("full") else { return };
    let _disk = Mount::small(&machine.home.join("disk"), 1 << 20).unwrap();
    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "printf one > data; sync data; ! yes | LC_ALL=C dd of=large bs=100k iflag=fullblock");
    until_logged(&agent, "No space left on device");

    machine.execute(&agent, "printf two 1<> data; sync data large");
    assert_eq!(machine.saved(&cluster, "data"), "two");
    machine.execute(&agent, "cmp large ../../loaded/large; rm large; printf three > new; sync new");
    assert_eq!(machine.saved(&cluster, "new"), "three");

    // Each file fits only into the space of the one before it.
    machine.execute(&agent, "for _ in $(seq 30); do fallocate -l 700K large; rm large; done");
    machine.stop(agent);
}

#[test]
fn changes_while_nothing_was_mounted_are_saved() {
    let Some((cluster, machine)) = Machine::shared("unmounted") else { return };
    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "printf one > changed; printf one > removed; sync changed removed");
    machine.stop(agent);

    let changed = machine.state.join("changed");
    let modified = fs::metadata(&changed).unwrap().modified().unwrap();
    fs::write(&changed, "two").unwrap();
    File::open(&changed).unwrap().set_modified(modified).unwrap();
    fs::rename(machine.state.join("removed"), machine.state.join("added")).unwrap();

    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "printf one > other; sync other");
    assert_eq!(["changed", "removed", "added"].map(|file| machine.saved(&cluster, file)), ["two", "", "one"]);
}

#[test]
fn mapped_writes_are_saved_without_msync() {
    const STORE: &str = r#"printf 0 > data; exec python3 -c '
import mmap, os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
descriptor = os.open("data", os.O_RDWR)
page = mmap.mmap(descriptor, 1)
os.closerange(descriptor, descriptor + 2)
print("mapped by", os.getpid(), flush=True)
while signal.sigwait([signal.SIGUSR2]):
    page[0] += 1
'"#;
    let Some((cluster, machine)) = Peer::command("python3").and_then(|_| Machine::shared("mapped")) else { return };
    let agent = machine.start(&cluster, MOUNT);
    machine.begin(STORE);
    let writer = process(&agent.until_output("mapped by"));
    // The kernel writes a dirty page back by itself after 30 s. That would be too late for the sum of these steps.
    let mut stored = 0;
    until("five stores are saved in turn", || {
        if machine.saved(&cluster, "data") == stored.to_string() {
            kill_process(writer, Signal::USR2).unwrap();
            stored += 1;
        }
        (stored > 5).then_some(())
    });
}

#[test]
fn working_directory_inside_the_state_is_on_the_mount() {
    let Some((cluster, machine)) = Machine::shared("inside") else { return };
    let inner = machine.state.join("inner");
    fs::create_dir_all(&inner).unwrap();
    let script = "trap 'exit 0' TERM; printf one > data; sync data; echo synced; while sleep 0.1; do :; done";
    let mut command = cluster.command("n1", words("inside", &machine.state, SYNC, script));
    command.current_dir(inner);
    let agent = Agent::start(command);
    agent.until_output("synced");
    assert_eq!(machine.saved(&cluster, "inner/data"), "one");
    machine.stop(agent);
}

#[test]
fn ordinary_user_mounts_and_clears_a_stale_mount() {
    let Some((cluster, machine)) = Machine::shared("user") else { return };
    let Some(account) = Account::named("nobody") else { return };
    if Run::of(&mut account.command(Command::new("test").args(["-w", "/dev/fuse"]))).code != 0 {
        return skipped("only root may open /dev/fuse");
    }
    account.admit(&cluster, &machine.home);
    let start = || Agent::start(machine.command_by(account.cairn(&cluster, "n1", &machine.home), &["--sync"]));
    let mut agent = start();
    machine.execute(&agent, "printf one > data; sync data");
    agent.kill();
    until_gone(process(&agent.until_output("serving")));

    let agent = start();
    machine.execute(&agent, "printf ' two' >> data; sync data");
    assert_eq!(mounts::count(&machine.state), 1);
    assert_eq!(machine.saved(&cluster, "data"), "one two");
    machine.stop(agent);
}
