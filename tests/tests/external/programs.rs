//! Unmodified programs under `cairn run` survive the loss of their machine and a move, while a client writes.
//!
//! Each file in `programs/` describes one program: its command line, how a client adds the records 1, 2, 3…, and how
//! to check them. The table below says what happens to it. `losses` runs the same programs with `--sync`,
//! `bucket`, `gitea` and `slow_line` with `--to`, and `upgrade` changes the release under one of them.
//!
//! `CAIRN_TEST_CUTS=200 cargo test-all --test extended programs::cuts_` recovers 200 cuts of each database
//! instead of 3.

mod bucket;
mod etcd;
mod gitea;
mod losses;
mod machine;
mod postgres;
mod prometheus;
mod redis;
mod room;
mod scripts;
mod slow_line;
mod upgrade;
mod writer;

use std::fs;
use std::process::Command;
use std::time::Duration;

use cairn_tests::account::Account;
use cairn_tests::agent::Agent;
use cairn_tests::peer::Peer;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files};
use serde_json::Value;

use self::etcd::Etcd;
use self::machine::Machine;
use self::postgres::Postgres;
use self::prometheus::Prometheus;
use self::redis::Redis;
use self::scripts::{APPENDED_LOG, MEMORY_MAP, SQLITE};
use self::writer::Writer;

macro_rules! table {
    ($($test:ident: $scenario:ident($program:expr, $flags:expr);)*) => {$(
        #[test]
        fn $test() {
            if let Some(setup) = Setup::new(&$program, &$flags) {
                setup.$scenario();
            }
        }
    )*};
}

table! {
    sqlite_beside_other_files_survives_a_loss_and_a_move: lose_and_move(SQLITE, []);
    postgres_that_is_killed_for_its_client_survives_a_loss_and_a_move: lose_and_move(Postgres, ["--grace", "1s"]);
    postgres_with_a_stop_signal_survives_a_loss_and_a_move: lose_and_move(Postgres, ["--stop-signal", "INT"]);
    redis_with_an_append_only_file_survives_a_loss_and_a_move: lose_and_move(Redis::AppendOnly, []);
    etcd_survives_a_loss_and_a_move: lose_and_move(Etcd, []);
    prometheus_survives_a_loss_and_a_move: lose_and_move(Prometheus, []);
    memory_map_survives_a_loss_and_a_move: lose_and_move(MEMORY_MAP, []);
    appended_log_survives_a_loss_and_a_move: lose_and_move(APPENDED_LOG, []);
    redis_in_memory_survives_a_loss_with_a_snapshot: lose(Redis::InMemory, ["--snapshot", redis::SNAPSHOT]);
    cuts_of_sqlite_under_load_are_recovered: recover_cuts(SQLITE, []);
    cuts_of_postgres_under_load_are_recovered: recover_cuts(Postgres, []);
}

const NAME: &str = "app/main";
/// The variable that overrides [`CUTS`].
const CUTS_VARIABLE: &str = "CAIRN_TEST_CUTS";
/// Number of cuts that are recovered.
const CUTS: u32 = 3;
/// Number of records that a program acknowledges before each fault.
const RECORDS: u64 = 60;
/// Delay after each record, which leaves the processors to other tests.
const DELAY: Duration = Duration::from_millis(5);

/// A connected client. It adds the record with the given number, and returns `None` without an acknowledgement.
type Client = Box<dyn FnMut(u64) -> Option<()> + Send>;

/// A program that stores numbered records.
trait Program: Sync {
    /// Returns whether the program is installed. If not, reports the test as skipped.
    fn is_installed(&self) -> bool;

    /// Returns the user of the program and its agent, if it refuses to run as root.
    fn user(&self) -> Option<&'static str> {
        None
    }

    /// Returns the file in the state that keeps a copy from starting while the original runs on the same host.
    fn pid_file(&self) -> Option<&'static str> {
        None
    }

    /// Creates the first state, if the program does not do that itself.
    fn prepare(&self, _machine: &Machine) {}

    /// Returns the command that runs the program.
    fn command(&self, machine: &Machine) -> Command;

    /// Connects a client to the running program.
    fn connect(&self, machine: &Machine) -> Client;

    /// Asserts that the data is intact and has no gap, and returns the number of records. Returns `None` while the
    /// program is starting. No client may write at the same time.
    fn check(&self, machine: &Machine) -> Option<u64>;
}

/// An agent whose program runs and is being written to.
struct Owner {
    writer: Writer,
    agent: Agent,
    machine: Machine,
}

/// A cluster for one row of the table.
struct Setup<'a> {
    cluster: Cluster,
    program: &'a dyn Program,
    flags: &'a [&'a str],
    account: Option<Account>,
}

impl<'a> Setup<'a> {
    /// Returns `None` if the test is skipped.
    fn new(program: &'a dyn Program, flags: &'a [&'a str]) -> Option<Self> {
        program.is_installed().then_some(())?;
        let account = match program.user().filter(|_| rustix::process::geteuid().is_root()) {
            Some(user) => Some(Account::named(user)?),
            None => None,
        };
        Some(Self { cluster: Cluster::start(3, 1), program, flags, account })
    }

    fn lose_and_move(&self) {
        let owner = self.lose();
        assert!(self.newest_is_a_cut());
        self.move_to_n3(owner);
    }

    /// Starts the program on n1, loses that machine, and returns the next owner.
    fn lose(&self) -> Owner {
        let mut first = self.start();
        let (standby, machine) = self.stand_by("n2");
        let saved = self.until_saved(&first);
        self.cluster.kill("n1");
        first.agent.kill();
        let acknowledged = first.writer.end();

        let (next, records) = Owner::take_over(self.program, standby, machine);
        // The last record may have been stored without an acknowledgement.
        assert!((saved..=acknowledged + 1).contains(&records), "{records} of {saved} to {acknowledged} records");
        self.until_saved(&next);
        next
    }

    fn move_to_n3(&self, mut owner: Owner) {
        let (standby, machine) = self.stand_by("n3");
        owner.until_more_records();
        let moved = self.cluster.cairn("n3", ["move", NAME, "--to", "n3", "--timeout", "90s"]);
        assert_eq!(moved.code, 0, "{moved:?}");
        let acknowledged = owner.writer.end();

        let (_next, records) = Owner::take_over(self.program, standby, machine);
        assert!((acknowledged..=acknowledged + 1).contains(&records), "{records} of {acknowledged} records");

        // The former owner replaces its state when it receives a version of the new one.
        owner.agent.until("released");
        owner.agent.until("applied");
        let mut copies = files::names(&owner.machine.home);
        copies.retain(|name| name.contains(".replaced"));
        assert!(copies.is_empty() && owner.agent.count("replaced") == 0, "{copies:?}");
    }

    fn recover_cuts(&self) {
        let cuts = std::env::var(CUTS_VARIABLE).map_or(CUTS, |text| text.parse().expect(CUTS_VARIABLE));
        let owner = self.start();
        for _ in 0..cuts {
            let saved = self.until_saved(&owner);
            assert!(self.newest_is_a_cut());
            let machine = Machine::new(&self.cluster, "recovery", self.account);
            let mut load = self.cluster.command("n2", ["load", NAME, "--out"]);
            let version = Run::of(load.arg(machine.state())).expect(0).json()["version"].take();
            if let Some(file) = self.program.pid_file() {
                fs::remove_file(machine.state().join(file)).unwrap();
            }
            let running = machine.start(&self.program.command(&machine));
            let records = until(&format!("version {version} is recovered"), || self.program.check(&machine));
            assert!(records >= saved, "version {version} has {records} of {saved} records");
            drop(running);
            machine.remove();
        }
    }

    /// Starts the program for the first time, on n1.
    fn start(&self) -> Owner {
        let machine = Machine::new(&self.cluster, "n1", self.account);
        self.program.prepare(&machine);
        let (owner, records) = Owner::take_over(self.program, self.agent("n1", &machine), machine);
        assert_eq!(records, 0);
        owner
    }

    fn stand_by(&self, node: &str) -> (Agent, Machine) {
        let machine = Machine::new(&self.cluster, node, self.account);
        let mut agent = self.agent(node, &machine);
        agent.until("standing_by");
        (agent, machine)
    }

    fn agent(&self, node: &str, machine: &Machine) -> Agent {
        let program = self.program.command(machine);
        let mut run = machine.cairn(&self.cluster, node);
        run.args(["run", NAME, "--state"]).arg(machine.state().join(""));
        run.args(["--standby", "--every", "500ms", "--lease", "8s"]).args(self.flags);
        run.arg("--").arg(program.get_program()).args(program.get_args());
        Agent::start(run)
    }

    /// Waits for new records, and then for a version that was begun afterwards. Returns the number of records that
    /// this version must have.
    fn until_saved(&self, owner: &Owner) -> u64 {
        let records = owner.until_more_records();
        let head = || self.cluster.show("n2", NAME)["head"].as_u64().unwrap_or(0);
        // The next version may have been begun already.
        let wanted = head() + 2;
        until(&format!("version {wanted} is saved"), || {
            owner.assert_writes();
            let is_saved = |line: &Value| line["event"] == "saved" && line["version"].as_u64() >= Some(wanted);
            owner.agent.all().iter().any(is_saved).then_some(())
        });
        records
    }

    fn newest_is_a_cut(&self) -> bool {
        self.cluster.show("n2", NAME)["labels"]["cut-after"].is_string()
    }
}

impl Owner {
    /// Waits until the agent has started the program, and starts to write. Also returns the records that it found.
    fn take_over(program: &dyn Program, mut agent: Agent, machine: Machine) -> (Self, u64) {
        agent.until("started");
        let records = until("the program replies", || {
            assert_eq!(agent.count("ended"), 0);
            program.check(&machine)
        });
        let writer = Writer::start(program.connect(&machine), records, DELAY);
        (Self { writer, agent, machine }, records)
    }

    /// Waits for [`RECORDS`] more acknowledgements, and returns the total.
    fn until_more_records(&self) -> u64 {
        let wanted = self.writer.acknowledged() + RECORDS;
        until("more records are acknowledged", || {
            self.assert_writes();
            Some(self.writer.acknowledged()).filter(|records| *records >= wanted)
        })
    }

    #[track_caller]
    fn assert_writes(&self) {
        assert!(self.writer.is_running(), "a write failed");
    }
}

/// Returns whether all `programs` are installed. If not, reports the test as skipped.
fn are_installed(programs: &[&str]) -> bool {
    programs.iter().all(|program| Peer::command(program).is_some())
}
