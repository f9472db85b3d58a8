//! Saves consistent copies of an SQLite database under constant writes, using SQLite's backup API.
//!
//! ```sh
//! cairn run app/ledger --state /var/lib/ledger/copy.db --every never --standby -- ledger /var/lib/ledger/live.db
//! ```
//!
//! The live database and the state are separate files. The state is always a complete backup that was renamed into
//! place, so every save captures a consistent database. Writes after the newest backup are lost with the node. An
//! application that cannot accept that must wait for the save, as `counter` does.

#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, ensure};
use cairn_client::{Ack, Client, Epoch, SaveOptions};
use rusqlite::Connection;
use rusqlite::backup::Backup;

/// Interval between backups.
const EVERY: Duration = Duration::from_millis(300);
/// Pages copied per backup step, and the delay between steps, during which writers can proceed.
const PAGES: i32 = 100;
const STEP_DELAY: Duration = Duration::from_millis(1);
/// How long a save may make no progress.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let live = PathBuf::from(env::args().nth(1).context("usage: ledger DATABASE")?);
    let var = |variable: &str| {
        env::var(variable).with_context(|| format!("{variable} is not set: run this under cairn run"))
    };
    let copy = PathBuf::from(var("CAIRN_STATE")?);
    let name = var("CAIRN_NAME")?;
    let epoch: Epoch = var("CAIRN_EPOCH")?.parse()?;
    let client = Client::from_env().with_timeout(SAVE_TIMEOUT);

    let database = open(&live, &copy)?;
    println!("begins with {} entries, in epoch {epoch}", entries(&database)?);
    loop {
        write_for(&database, EVERY)?;
        let written = entries(&database)?;
        back_up(&database, &copy)?;
        let saved = client.save_with(&name, &copy, SaveOptions::new().epoch(epoch).ack(Ack::All)).await?;
        println!("saved {written} entries as version {}", saved.version());
    }
}

/// Recreates the live database from the newest backup, if there is one.
fn open(live: &Path, copy: &Path) -> anyhow::Result<Connection> {
    for end in ["", "-wal", "-shm"] {
        let mut old = live.as_os_str().to_owned();
        old.push(end);
        if fs::exists(&old)? {
            fs::remove_file(&old)?;
        }
    }
    if fs::exists(copy)? {
        fs::copy(copy, live)?;
    }
    let database = Connection::open(live)?;
    database.pragma_update(None, "journal_mode", "wal")?;
    let found: String = database.pragma_query_value(None, "integrity_check", |row| row.get(0))?;
    ensure!(found == "ok", "the copy is damaged: {found}");
    // Entries are numbered consecutively, so a gap reveals a lost one.
    database
        .execute_batch("create table if not exists entry (number integer primary key, before integer not null)")?;
    let odd: u64 =
        database.query_row("select count(*) from entry where number <> before + 1", [], |row| row.get(0))?;
    ensure!(odd == 0, "{odd} entries are out of sequence");
    Ok(database)
}

fn entries(database: &Connection) -> anyhow::Result<u64> {
    Ok(database.query_row("select count(*) from entry", [], |row| row.get(0))?)
}

fn write_for(database: &Connection, span: Duration) -> anyhow::Result<()> {
    let start = Instant::now();
    while start.elapsed() < span {
        database.execute("insert into entry (before) select coalesce(max(number), 0) from entry", [])?;
    }
    Ok(())
}

/// Replaces `copy` with a consistent backup of the database.
fn back_up(database: &Connection, copy: &Path) -> anyhow::Result<()> {
    let new = copy.with_extension("new");
    if fs::exists(&new)? {
        fs::remove_file(&new)?;
    }
    let mut target = Connection::open(&new)?;
    Backup::new(database, &mut target)?.run_to_completion(PAGES, STEP_DELAY, None)?;
    target.close().map_err(|(_, error)| error)?;
    fs::rename(&new, copy)?;
    Ok(())
}
