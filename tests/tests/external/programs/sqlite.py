# Writes each record to four places in turn: an open log, a database in WAL mode, a database with a rollback journal,
# and a file that is replaced by a rename. At any instant, only the last record can be missing from the later places.
import os
import sqlite3

SCHEMA = """
    begin;
    create table if not exists records (n integer primary key, filler blob);
    create table if not exists accounts (id integer primary key, balance integer, filler blob);
    with recursive ids(id) as (select 0 union all select id + 1 from ids where id < 999)
        insert or ignore into accounts select id, 0, randomblob(200) from ids;
    commit;
"""


def open_database(name, mode):
    database = sqlite3.connect(name)
    if MUST_FSYNC:
        database.execute("pragma synchronous = extra")
    database.executescript(f"pragma journal_mode = {mode}; pragma wal_autocheckpoint = 50; {SCHEMA}")
    problems = database.execute("pragma integrity_check").fetchall()
    assert problems == [("ok",)], (name, problems)
    count, last, balance = database.execute(
        "select count(*), coalesce(max(n), 0), (select sum(balance) from accounts) from records"
    ).fetchone()
    assert (last, balance) == (count, 0), (name, count, last, balance)
    return database, count


def recover():
    global log, databases
    log = open("audit.log", "a+b", buffering=0)
    log.seek(0)
    databases, counts = zip(open_database("wal.db", "wal"), open_database("journal.db", "delete"))
    last = int(open("last").read()) if os.path.exists("last") else 0
    counts = [log.read().count(b"\n"), *counts, last]
    assert counts == sorted(counts, reverse=True) and counts[0] - last <= 1, counts
    for database in reversed(databases):
        with database:
            database.execute("delete from records where n > ?", [last])
    log.truncate(last * 10)
    return last


def add(number):
    log.write(b"%9d\n" % number)
    sync("audit.log")
    for database in databases:
        with database:
            database.execute("update accounts set balance = balance - ? where id = ? * 37 % 1000", [number] * 2)
            database.execute("insert into records values (?, randomblob(100))", [number])
            database.execute("update accounts set balance = balance + ? where id = ? * 91 % 1000", [number] * 2)
    with open("last.new", "w") as file:
        file.write(str(number))
    sync("last.new")
    os.replace("last.new", "last")
    sync(".")


