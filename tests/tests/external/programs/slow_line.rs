//! A line of 2 Mbit/s that drops every minute. All commands have default flags.

use std::fs;
use std::time::Duration;

use cairn_tests::account::Account;
use cairn_tests::agent::Agent;
use cairn_tests::bucket::Bucket;
use cairn_tests::line::{Drops, Line};
use cairn_tests::ports;
use cairn_tests::store::Seaweed;
use cairn_tests::wait::within;
use rustix::process::Signal;

use super::machine::{Machine, isolated};
use super::{NAME, Owner, Postgres, Program};

/// Bytes per second.
const RATE: u32 = 250_000;
/// A drop outlasts the retries of one request.
const DROPS: Drops = Drops { every: Duration::from_secs(60), lasting: Duration::from_secs(12) };
/// Size of a file that does not compress, in bytes. The line needs more than two of its periods for it.
const PHOTOS_BYTES: usize = 24 << 20;
const WAIT_MAX: Duration = Duration::from_secs(900);

#[test]
fn postgres_continues_from_a_bucket_behind_a_line_that_drops() {
    let Some(server) = Seaweed::start().filter(|_| Postgres.is_installed()) else { return };
    let bucket = Bucket::at(server.url(), server.env());
    let line = Line::before(&bucket.url, RATE, DROPS);
    let user = Postgres.user().filter(|_| rustix::process::geteuid().is_root());
    let account = user.and_then(Account::named);
    let machine = |name| {
        let home = bucket.folder(name);
        account.inspect(|account| account.give(&home));
        Machine { home, host: "127.0.0.1".into(), port: ports::reserve(2).start, must_fsync: false, account }
    };
    let start = |machine: Machine| {
        let mut run = bucket.command(&format!("run {NAME} --to {} --stop-signal INT --state", line.url()));
        run.arg(machine.state().join("")).args(user.map(|user| format!("--user={user}")));
        let command = Postgres.command(&machine);
        run.arg("--").arg(command.get_program()).args(command.get_args());
        let agent = Agent::start(isolated(run));
        slowly(&agent, "the program has started", || agent.count("started") > 0);
        Owner::take_over(&Postgres, agent, machine)
    };

    let first = machine("first");
    Postgres.prepare(&first);
    let photos = photos();
    fs::write(first.state().join("photos"), &photos).unwrap();
    account.inspect(|account| account.give(&first.state().join("photos")));
    let (mut first, _) = start(first);
    let saved = first.until_more_records();
    let reported = first.agent.all().iter().filter_map(|line| line["version"].as_u64()).max().unwrap_or(0);
    // The next version may be committed but not yet reported, and another one begun.
    let has_records = || bucket.versions(NAME).pop().is_some_and(|it| it["version"].as_u64() >= Some(reported + 3));
    slowly(&first.agent, "the bucket has the records", has_records);
    println!("{} MiB were sent, through {} drops", line.uploaded() >> 20, line.drops());
    assert!(line.drops() >= 2);
    first.agent.kill();
    let acknowledged = first.writer.end();

    let (next, records) = start(machine("next"));
    assert!((saved..=acknowledged + 1).contains(&records), "{records} of {saved} to {acknowledged} records");
    assert!(fs::read(next.machine.state().join("photos")).unwrap() == photos);
    next.until_more_records();
    next.agent.signal(Signal::TERM);
    next.agent.end().expect(0);
    bucket.cairn("global verify URL").expect(0);
}

#[test]
fn save_finishes_behind_a_line_that_drops() {
    let Some(server) = Seaweed::start() else { return };
    let bucket = Bucket::at(server.url(), server.env());
    let line = Line::before(&bucket.url, RATE, DROPS);
    fs::write(bucket.dir().join("photos"), photos()).unwrap();
    let saved = bucket.command(&format!("save {NAME} photos --to {}", line.url())).output().unwrap();
    assert!(saved.status.success() && line.drops() >= 2, "{saved:?}");
    assert!(bucket.cairn(&format!("load {NAME} --from URL --out -")).expect(0).stdout == photos());
}

fn photos() -> Vec<u8> {
    let mut photos = vec![0; PHOTOS_BYTES];
    blake3::Hasher::new().finalize_xof().fill(&mut photos);
    photos
}

#[track_caller]
fn slowly(agent: &Agent, what: &str, is_done: impl Fn() -> bool) {
    let poll = || {
        std::thread::sleep(Duration::from_secs(1));
        Ok(is_done().then_some(()))
    };
    within(WAIT_MAX, what, poll).unwrap_or_else(|error| panic!("{error}: {:#?}", agent.all()));
}
