//! `--sync`: an fsync returns only when another node has its data durably.

use std::fs;

use cairn_tests::agent::{Agent, process, until_gone};
use cairn_tests::confined::{can_trace, traced};
use cairn_tests::files::{self, BLOCK};
use cairn_tests::peer::Peer;
use cairn_tests::run::peak_kib;
use cairn_tests::wait::until;
use cairn_tests::{bins, store};
use rustix::process::Signal;

use super::{Machine, SYNC, until_logged};

const WAITING: &str = "an fsync is waiting: ";
const WRITE: &str = "printf two > data; echo written; sync data; echo acknowledged";

#[track_caller]
fn assert_unacknowledged(agent: &Agent) {
    assert!(!agent.output().iter().any(|line| line == "acknowledged"));
}

#[test]
fn takeover_loses_nothing_and_first_saves_a_small_patch() {
    let Some((cluster, first)) = Machine::apart(3) else { return };
    let second = Machine::new(&cluster, "app", "n2");
    let flags = ["--sync", "--standby", "--every", "never"];
    fs::create_dir(&first.state).unwrap();
    files::random(&first.state, "large", 6 * BLOCK, 1);
    let mut owner = first.start(&cluster, &[&flags[..], &["--ack", "all"]].concat());
    let mut standby = Agent::start(second.command(&cluster, &flags));
    first.begin("for n in $(seq 100000); do echo $n >> log; sync log; echo record $n; done");
    let acknowledged = |agent: &Agent| agent.until_output("record ").parse::<usize>().unwrap();
    standby.until("applied");
    until("20 records are acknowledged", || (acknowledged(&owner) >= 20).then_some(()));
    let received = || store::metric(&cluster, "n3", r#"cairn_transfer_bytes_total{direction="received"}"#) as u64;
    let before = received();
    cluster.kill("n1");
    owner.kill();

    // A change in every block would travel whole if the new owner did not know the changed pages.
    let scatter = "for at in 0 1 2 3 4 5; do echo moved | dd of=large bs=1M seek=$at conv=notrunc; done; sync large";
    second.execute(&standby, scatter);
    assert!(received() - before < BLOCK, "{before}, then {}", received());
    let records: Vec<usize> = second.saved(&cluster, "log").lines().map(|line| line.parse().unwrap()).collect();
    assert!(records.starts_with(&Vec::from_iter(1..=acknowledged(&owner))), "{records:?}");
    second.execute(&standby, "cmp large ../../loaded/large");
}

#[test]
fn state_of_a_killed_agent_is_moved_aside_for_the_newest_version() {
    let Some((cluster, machine)) = Machine::shared("aside") else { return };
    let mut agent = machine.start(&cluster, &["--sync", "--every", "never"]);
    machine.execute(&agent, "printf one > data; sync data; printf two > data");
    agent.kill();
    until_gone(process(&agent.until_output("serving")));
    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "grep -qx one data; grep -qx two ../state.replaced/data");
}

#[test]
fn asynchronous_direct_write_with_o_dsync_is_saved_when_it_completes() {
    // A write that extends the file would be synchronous.
    const SUBMIT: &str = r#"truncate -s 4096 data; sync data; python3 -c '
import ctypes, mmap, os, struct
IO_SETUP, IO_SUBMIT, IO_GETEVENTS = (206, 209, 208) if os.uname().machine == "x86_64" else (0, 2, 4)
syscall, context, page = ctypes.CDLL(None).syscall, ctypes.c_ulong(), mmap.mmap(-1, 4096)
page.write(b"x" * 4096)
data = os.open("data", os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)
address = ctypes.addressof(ctypes.c_char.from_buffer(page))
write = ctypes.c_char_p(struct.pack("16xH2xIQQ24x", 1, data, address, 4096))
assert syscall(IO_SETUP, 1, ctypes.byref(context)) == 0
assert syscall(IO_SUBMIT, context, 1, ctypes.byref(write)) == 1
assert syscall(IO_GETEVENTS, context, 1, 1, ctypes.create_string_buffer(32), None) == 1
'"#;
    let Some((cluster, machine)) = Peer::command("python3").and_then(|_| Machine::shared("aio")) else { return };
    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, SUBMIT);
    assert!(machine.saved(&cluster, "data") == "x".repeat(4096), "the write has completed before it was saved");
    machine.stop(agent);
}

#[test]
fn hooks_that_fsync_do_not_wait_for_themselves() {
    let Some((cluster, machine)) = Machine::shared("hooks") else { return };
    let hook = |file| format!("cd \"$CAIRN_STATE\"; [ ! -e armed ] || {{ printf one 1<> {file} && sync {file}; }}");
    let before = hook("before");
    let after = format!("{} && cp after ../done", hook("after"));
    let agent = machine.start(&cluster, &[SYNC, &["--before-save", &before, "--after-save", &after]].concat());
    machine.execute(&agent, "touch armed");
    agent.signal(Signal::USR1);
    until("both hooks have run", || machine.home.join("disk/done").exists().then_some(()));
    assert_eq!(machine.saved(&cluster, "after"), "one");
    machine.until_saved(&cluster, "before", "one");
    machine.stop(agent);
}

#[test]
fn failed_write_back_below_confirms_no_fsync_and_reaches_no_version() {
    let Some((cluster, machine)) = can_trace().then(|| Machine::shared("write-back")).flatten() else { return };
    machine.begin(&format!("printf one > good; sync good; {WRITE}; kill $PPID"));
    let data = machine.state.join("data");
    let inject = "inject=sync_file_range,fdatasync:error=EIO";
    let failing = ["-P", data.to_str().unwrap(), "-e", "trace=sync_file_range,fdatasync", "-e", inject];
    let (run, _) = traced(&failing, &machine.command(&cluster, SYNC));
    assert!(!run.expect(1).text().contains("acknowledged"));
    assert_eq!(["good", "data"].map(|file| machine.saved(&cluster, file)), ["one", ""]);
}

#[test]
fn single_node_never_acknowledges() {
    let Some((cluster, machine)) = Machine::apart(1) else { return };
    let mut agent = machine.start(&cluster, &[SYNC, &["--grace", "200ms"]].concat());
    machine.begin(&format!("trap '' TERM; {WRITE}"));
    until_logged(&agent, WAITING);
    // A stop must not complete the fsync either.
    agent.signal(Signal::TERM);
    agent.until("ended");
    agent.kill();
    assert!(!agent.end().text().contains("acknowledged"));
}

#[test]
fn fsync_waits_until_the_quorum_or_the_local_node_is_back() {
    let Some((mut cluster, machine)) = Machine::apart(3) else { return };
    for lost in [&["n2", "n3"][..], &["n1"]] {
        let agent = machine.start(&cluster, SYNC);
        machine.execute(&agent, "printf one > data; sync data");
        lost.iter().for_each(|node| cluster.signal(node, Signal::STOP));
        machine.begin(WRITE);
        agent.until_output("written");
        lost.iter().for_each(|node| cluster.kill(node));
        until_logged(&agent, WAITING);
        assert_unacknowledged(&agent);

        lost.iter().for_each(|node| cluster.spawn_node(&bins::cairnd(), node));
        agent.until_output("acknowledged");
        assert_eq!(machine.saved(&cluster, "data"), "two");
        machine.stop(agent);
    }
}

#[test]
fn fsync_does_not_succeed_when_the_lease_expires() {
    let Some((cluster, machine)) = Machine::apart(2) else { return };
    let agent = machine.start(&cluster, &["--sync", "--timeout", "10s"]);
    machine.execute(&agent, "printf one > data; sync data");
    cluster.signal("n1", Signal::STOP);
    machine.begin(&format!("trap '' TERM; {WRITE}"));
    agent.until_output("written");
    cluster.kill("n1");
    assert!(!agent.end().expect(5).text().contains("acknowledged"));
}

#[test]
fn writer_that_outruns_the_network_waits_and_memory_stays_bounded() {
    const WRITTEN_MIB: u64 = 64;
    let Some((cluster, machine)) = Machine::apart(2) else { return };
    let agent = machine.start(&cluster, SYNC);
    machine.execute(&agent, "printf one > data; sync data");
    let peak_mib = || peak_kib(agent.pid().as_raw_pid().unsigned_abs()) >> 10;
    let before = peak_mib();

    // The network carries nothing. The second pass overwrites the pages that the first fsync is saving. That fsync is
    // of another file, because the kernel holds back the writes to a file during its fsync.
    cluster.signal("n2", Signal::STOP);
    let pass = |word| format!("yes {word} | dd of=large bs=1M count={WRITTEN_MIB} iflag=fullblock conv=notrunc");
    let [first, second] = ["first", "second"].map(pass);
    machine
        .begin(&format!("{first}; (sync data; echo acknowledged) & {second}; echo written; sync large; echo done"));
    agent.until_output("written");
    assert_unacknowledged(&agent);

    cluster.signal("n2", Signal::CONT);
    agent.until_output("done");
    assert!(peak_mib() - before < WRITTEN_MIB * 3 / 4, "{before} MiB, then {} MiB", peak_mib());
    machine.load(&cluster).unwrap();
    assert_eq!(agent.until_output("result "), "0");
    machine.execute(&agent, "cmp large ../../loaded/large");
}

#[test]
fn own_save_commits_the_current_state_and_other_content_is_refused() {
    let Some((cluster, machine)) = Machine::shared("own-save") else { return };
    let agent = machine.start(&cluster, SYNC);
    let save = format!(r#""{}" save "$CAIRN_NAME""#, bins::cairn().display());
    machine.execute(&agent, &format!(r#"printf one > data; {save} "$CAIRN_STATE" --label step=1"#));
    assert_eq!(machine.saved(&cluster, "data"), "one");
    assert_eq!(cluster.show("n1", "own-save")["labels"]["step"], "1");

    // This copy stands for the files that a slow save has read before the next fsync.
    machine.execute(&agent, "cp -r . ../older; printf two > data; sync data");
    machine.execute(&agent, &format!("{save} ../older 2>&1 | grep -q 'runs with --sync'"));
    assert_eq!(machine.saved(&cluster, "data"), "two");

    let busy = "(until [ -e ../end ]; do echo >> log; sync log; done) &";
    machine.execute(&agent, &format!("{busy} {save} . && {save} . && {save} . && touch ../end && wait"));
    machine.stop(agent);
}
