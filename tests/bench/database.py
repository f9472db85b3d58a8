"""The SQLite workload. `database.py PATH` runs its writer.

Each transaction replaces one random row, and stamps it with the transaction's number, counted from 1. The seeds are
fixed, so two writers make the same changes.
"""

import hashlib
import os
import random
import signal
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

TRANSACTIONS_PER_SECOND = 20
ROWS_PER_MIB = 4608
VOCABULARY_WORDS = 2000
WORD_LETTERS = 7
ROW_WORDS = 25
BUSY_TIMEOUT_SECONDS = 60
# The writers make no more changes once this file exists.
STOP_FILE = Path("stop-writing")


def values(seed: int) -> Iterator[str]:
    """Yields texts of about 200 bytes."""
    source = random.Random(0)
    words = ["".join(source.choices("abcdefghijklmnop", k=WORD_LETTERS)) for _ in range(VOCABULARY_WORDS)]
    source.seed(seed)
    while True:
        yield " ".join(source.choices(words, k=ROW_WORDS))


def stamp(transaction: int) -> str:
    """Returns a text of fixed width, because an integer would change the length of its row."""
    return f"{transaction:08}"


def create(path: str, mib: int) -> None:
    with closing(sqlite3.connect(path)) as db:
        db.execute("CREATE TABLE items (id INTEGER PRIMARY KEY, stamp TEXT, value)")
        rows = ((stamp(0), value) for value in islice(values(seed=1), mib * ROWS_PER_MIB))
        db.executemany("INSERT INTO items (stamp, value) VALUES (?, ?)", rows)
        db.commit()
        db.execute("PRAGMA journal_mode = WAL")


def update(db: sqlite3.Connection, path: str) -> None:
    (rows,) = db.execute("SELECT max(id) FROM items").fetchone()
    ids = random.Random(2)
    begun = time.monotonic()
    with open(f"{path}.commits", "x", buffering=1) as log:
        for transaction, value in enumerate(values(seed=3), start=1):
            if STOP_FILE.exists():
                return
            row = (stamp(transaction), value, ids.randint(1, rows))
            db.execute("UPDATE items SET stamp = ?, value = ? WHERE id = ?", row)
            db.commit()
            print(time.monotonic(), file=log)
            time.sleep(max(0, begun + transaction / TRANSACTIONS_PER_SECOND - time.monotonic()))


def write(path: str) -> None:
    """Updates rows until STOP_FILE exists, and keeps the database open until SIGTERM."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    Path(f"{path}.pid").write_text(str(os.getpid()))
    with closing(sqlite3.connect(path, timeout=BUSY_TIMEOUT_SECONDS)) as db:
        db.execute("PRAGMA synchronous = NORMAL")
        update(db, path)
        Path(f"{path}.done").touch()
        signal.pause()


def commit_times(path: str) -> list[float]:
    """Returns the monotonic time of each of the writer's commits."""
    return [float(line) for line in Path(f"{path}.commits").read_text().splitlines()]


def last_transaction(path: str) -> int:
    with closing(sqlite3.connect(path)) as db:
        return int(db.execute("SELECT max(stamp) FROM items").fetchone()[0])


def digest(path: str) -> bytes:
    """Checks the integrity of a database, and returns a hash of its rows."""
    with closing(sqlite3.connect(path)) as db:
        (verdict,) = db.execute("PRAGMA integrity_check").fetchone()
        if verdict != "ok":
            raise RuntimeError(f"{path} is corrupt: {verdict}")
        rows = hashlib.sha256()
        for row in db.execute("SELECT * FROM items ORDER BY id"):
            rows.update(repr(row).encode())
        return rows.digest()


def check_restore(restored: str, original: str) -> None:
    found = last_transaction(restored)
    committed = len(commit_times(original))
    if found != committed:
        raise RuntimeError(f"{restored} ends at transaction {found} of {committed}")
    if digest(restored) != digest(original):
        raise RuntimeError(f"the rows of {restored} differ from those of {original}")


if __name__ == "__main__":
    write(sys.argv[1])
