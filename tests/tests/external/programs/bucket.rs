//! Each program loses its only machine, and continues on an empty one from a bucket.

mod providers;

use cairn_tests::account::Account;
use cairn_tests::agent::Agent;
use cairn_tests::bucket::Bucket;
use cairn_tests::ports;
use cairn_tests::store::{Azurite, Seaweed};
use rustix::process::Signal;

use super::machine::{Machine, isolated};
use super::{APPENDED_LOG, Etcd, MEMORY_MAP, NAME, Owner, Postgres, Program, Prometheus, Redis, SQLITE, redis};

#[test]
fn every_program_continues_from_seaweedfs() {
    let Some(server) = Seaweed::start() else { return };
    let table: [(&dyn Program, &[&str]); 8] = [
        (&SQLITE, &[]),
        (&Postgres, &["--stop-signal", "INT"]),
        (&Redis::AppendOnly, &[]),
        (&Redis::InMemory, &["--snapshot", redis::SNAPSHOT]),
        (&Etcd, &[]),
        (&Prometheus, &[]),
        (&MEMORY_MAP, &[]),
        (&APPENDED_LOG, &[]),
    ];
    for (row, (program, flags)) in table.into_iter().enumerate() {
        lose(&Bucket::at(server.url().replace('?', &format!("/{row}?")), server.env()), program, flags);
    }
}

#[test]
fn sqlite_continues_from_azurite() {
    let Some(server) = Azurite::start() else { return };
    lose(&Bucket::at(server.url(), server.env()), &SQLITE, &[]);
}

#[test]
fn sqlite_continues_from_a_directory() {
    lose(&Bucket::in_directory(), &SQLITE, &[]);
}

fn lose(bucket: &Bucket, program: &dyn Program, flags: &[&str]) {
    if !program.is_installed() {
        return;
    }
    let user = program.user().filter(|_| rustix::process::geteuid().is_root());
    let start = |machine: Machine| {
        let mut run = bucket.command(&format!("run {NAME} --to URL --every 500ms --lease 8s --state"));
        run.arg(machine.state().join("")).args(flags).args(user.map(|user| format!("--user={user}")));
        let command = program.command(&machine);
        run.arg("--").arg(command.get_program()).args(command.get_args()).env("PORT", machine.port.to_string());
        Owner::take_over(program, Agent::start(isolated(run)), machine)
    };
    let account = user.and_then(Account::named);
    let machine = empty_machine(bucket, "first", account);
    program.prepare(&machine);
    let (mut first, _) = start(machine);
    let saved = until_uploaded(bucket, &first);
    first.agent.kill();
    let acknowledged = first.writer.end();

    let (next, records) = start(empty_machine(bucket, "next", account));
    // The last record may have been stored without an acknowledgement.
    assert!((saved..=acknowledged + 1).contains(&records), "{records} of {saved} to {acknowledged} records");
    until_uploaded(bucket, &next);
    next.agent.signal(Signal::TERM);
    next.agent.end().expect(0);
    bucket.cairn("global verify URL").expect(0);
}

fn empty_machine(bucket: &Bucket, name: &str, account: Option<Account>) -> Machine {
    let home = bucket.folder(name);
    account.inspect(|account| account.give(&home));
    Machine { home, host: "127.0.0.1".into(), port: ports::reserve(2).start, must_fsync: false, account }
}

/// Waits for new records, and then for the upload of a version that was begun afterwards. Returns their number.
fn until_uploaded(bucket: &Bucket, owner: &Owner) -> u64 {
    let records = owner.until_more_records();
    let reported = owner.agent.all().iter().filter_map(|line| line["version"].as_u64()).max().unwrap_or(0);
    // The next version may be committed but not yet reported, and another one begun.
    bucket.until_uploaded(NAME, reported + 3);
    records
}
