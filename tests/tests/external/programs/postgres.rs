//! PostgreSQL, with a `psql` session that stays connected. Each record also moves money between two accounts.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use cairn_tests::{Run, skipped};

use super::{Client, Machine, Program};

/// The directory in which Debian's packages have one directory for each version.
const VERSIONS: &str = "/usr/lib/postgresql";

/// A short log causes frequent checkpoints, which rename its files. System V memory ends with the IPC namespace.
const SETTINGS: &str = "
unix_socket_directories = ''
shared_buffers = 1MB
min_wal_size = 2MB
max_wal_size = 2MB
dynamic_shared_memory_type = sysv
";

/// For single-user mode, in which each line is a statement. The templates are two thirds of a new state.
const SCHEMA: &str = "
update pg_database set datistemplate = false
drop database template0
drop database template1
create extension amcheck
create table records (n bigint primary key, filler text)
create table accounts (id int primary key, balance bigint, filler char(200))
insert into accounts select id, 0, '' from generate_series(0, 999) id
";

/// Prints the number of records, the last record, the sum of all accounts and the number of corrupt rows.
const CHECK: &str = "
    select bt_index_parent_check('records_pkey', true), bt_index_parent_check('accounts_pkey', true);
    select count(*), coalesce(max(n), 0), (select sum(balance) from accounts),
        (select count(*) from verify_heapam('records')) + (select count(*) from verify_heapam('accounts'))
    from records";

pub(super) struct Postgres;

impl Program for Postgres {
    fn is_installed(&self) -> bool {
        let is_installed = folder().is_some();
        if !is_installed {
            skipped("PostgreSQL needs the package postgresql");
        }
        is_installed
    }

    fn user(&self) -> Option<&'static str> {
        Some("postgres")
    }

    fn pid_file(&self) -> Option<&'static str> {
        Some("postmaster.pid")
    }

    fn prepare(&self, machine: &Machine) {
        let mut initdb = program("initdb");
        initdb.args(["--no-sync", "--no-locale", "--data-checksums", "--wal-segsize=1", "-A", "trust"]);
        Run::of(&mut machine.command(initdb.args(["-U", "postgres", "-D"]).arg(machine.state()))).expect(0);
        fs::write(machine.state().join("postgresql.auto.conf"), SETTINGS).unwrap();
        fs::write(machine.state().join("pg_hba.conf"), "host all all samenet trust\n").unwrap();

        let schema = machine.home.join("schema.sql");
        fs::write(&schema, SCHEMA).unwrap();
        let mut single = program("postgres");
        single.args(["--single", "-F", "-c", "exit_on_error=on", "-D"]).arg(machine.state()).arg("postgres");
        Run::from(machine.command(&single).stdin(fs::File::open(schema).unwrap()).output().unwrap()).expect(0);
    }

    fn command(&self, machine: &Machine) -> Command {
        let mut postgres = program("postgres");
        postgres.arg("-D").arg(machine.state()).args(["-h", &machine.host, "-p", &machine.port.to_string()]);
        postgres
    }

    fn connect(&self, machine: &Machine) -> Client {
        let child = psql(machine).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut session = Session(child.unwrap());
        let mut replies = BufReader::new(session.0.stdout.take().unwrap()).lines();
        Box::new(move |number| {
            let transaction = format!(
                "begin;
                 update accounts set balance = balance - {number} where id = {number} * 37 % 1000;
                 insert into records values ({number}, repeat('x', 100));
                 update accounts set balance = balance + {number} where id = {number} * 91 % 1000;
                 commit;
                 \\echo committed"
            );
            session.send(&transaction)?;
            (replies.next()?.ok()? == "committed").then_some(())
        })
    }

    fn check(&self, machine: &Machine) -> Option<u64> {
        (Run::of(psql(machine).args(["-c", "select"])).code == 0).then_some(())?;
        let output = Run::of(psql(machine).args(["-c", CHECK])).expect(0).text();
        let row = output.lines().last().unwrap();
        let records = row.split('|').next().unwrap();
        assert_eq!(row, format!("{records}|{records}|0|0"));
        Some(records.parse().unwrap())
    }
}

struct Session(Child);

impl Session {
    fn send(&mut self, statements: &str) -> Option<()> {
        writeln!(self.0.stdin.as_mut()?, "{statements}").ok()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn folder() -> Option<PathBuf> {
    let folders = fs::read_dir(VERSIONS).ok()?.flatten().map(|version| version.path().join("bin"));
    folders.filter(|folder| folder.join("postgres").exists()).max()
}

fn program(name: &str) -> Command {
    Command::new(folder().unwrap().join(name))
}

fn psql(machine: &Machine) -> Command {
    let mut psql = program("psql");
    psql.args(["-XqtA", "-v", "ON_ERROR_STOP=1", "-U", "postgres", "-h", &machine.host]);
    psql.args(["-p", &machine.port.to_string()]);
    psql
}
