"""The program of the `footprint` workloads. `guest.py DATABASE [FOLDER]` runs it.

It updates random rows of a database without a rest. For each line in the file ORDERS, it writes the files of FOLDER
that the line lists by number. It adds a line to the file DONE at its start, and after each order.
"""

import os
import random
import signal
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

import database

ORDERS = Path("orders")
DONE = Path("done")
FILES_PER_FOLDER = 100
# That is 1 GiB in 20,000 files, beside a database of 64 MiB.
FILE_BYTES = 50_332
# SQLite's default checkpoint follows 1,000 transactions.
TRANSACTIONS_PER_SECOND = 100


def command(*arguments: str) -> list[str]:
    return [sys.executable, __file__, *arguments]


def write_file(folder: str, number: int) -> None:
    """Gives a file new random bytes, in place."""
    path = Path(folder, str(number // FILES_PER_FOLDER), str(number))
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("r+b" if path.exists() else "wb") as file:
        file.write(os.urandom(FILE_BYTES))


def order(numbers: list[int]) -> None:
    with ORDERS.open("a") as orders:
        print(*numbers, file=orders)


def replies() -> int:
    """Returns the number of starts and of finished orders."""
    return len(DONE.read_text().splitlines()) if DONE.exists() else 0


def run(path: str, folder: str = "") -> None:
    ORDERS.write_text("")
    with closing(sqlite3.connect(path)) as db, ORDERS.open() as orders, DONE.open("a", buffering=1) as done:
        print("started", file=done)
        db.execute("PRAGMA synchronous = NORMAL")
        (rows,) = db.execute("SELECT max(id) FROM items").fetchone()
        line = ""
        for value in database.values(seed=os.getpid()):
            db.execute("UPDATE items SET value = ? WHERE id = ?", (value, random.randint(1, rows)))
            db.commit()
            line += orders.readline()
            if line.endswith("\n"):
                for number in line.split():
                    write_file(folder, int(number))
                print("written", file=done)
                line = ""
            time.sleep(1 / TRANSACTIONS_PER_SECOND)


if __name__ == "__main__":
    # A stop is no failure.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    run(*sys.argv[1:])
