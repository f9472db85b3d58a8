"""The applications that the benchmarks save, and the analysis of their logs. The first argument names a function."""

import bisect
import itertools
import json
import os
import random
import re
import signal
import sqlite3
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path

PAGE = 4096
MIB = 1 << 20
ROW_BYTES = 400
ROWS_PER_PAGE = 9
LINE_BYTES = 200


def ticks(per_second: float) -> Iterator[None]:
    """Yields at a fixed rate, and makes up for the time of a pause."""
    start = time.monotonic()
    for nth in itertools.count():
        time.sleep(max(0, start + nth / per_second - time.monotonic()))
        yield


def create_database(path: str, mebibytes: str) -> None:
    rows = int(mebibytes) * MIB // PAGE * ROWS_PER_PAGE
    database = sqlite3.connect(path)
    database.executescript(f"""
        create table items (id integer primary key, value blob);
        create table history (id integer primary key, at real);
        with recursive ids(id) as (select 1 union all select id + 1 from ids limit {rows})
            insert into items select id, randomblob({ROW_BYTES}) from ids;
        pragma journal_mode = wal;
    """)
    database.close()


def write_database(path: str, log_path: str) -> None:
    """Commits 100 transactions a second. Logs the time of each commit, and of the end of each pause."""
    log = os.open(log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def stamp(event: str) -> None:
        os.write(log, f"{event} {time.time()}\n".encode())

    signal.signal(signal.SIGCONT, lambda *_: stamp("resumed"))
    database = sqlite3.connect(path, timeout=60)
    database.execute("pragma synchronous = normal")
    (rows,) = database.execute("select max(id) from items").fetchone()
    for _ in ticks(100):
        with database:
            for row in random.sample(range(1, rows + 1), 2):
                database.execute("update items set value = randomblob(?) where id = ?", [ROW_BYTES, row])
            database.execute("insert into history (at) values (?)", [time.time()])
        stamp("committed")


def check_database(path: str, log: str) -> None:
    """Fails unless the database is intact, and has every transaction in the log of its writer."""
    database = sqlite3.connect(path)
    assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
    (transactions,) = database.execute("select count(*) from history").fetchone()
    assert transactions >= len(stamps(log, "committed")), transactions


def create_directory(path: str, mebibytes: str, files: str, busy_mebibytes: str) -> None:
    root = Path(path)
    root.mkdir()
    (root / "busy").write_bytes(os.urandom(int(busy_mebibytes) * MIB))
    (root / "log").touch()
    for nth in range(int(files)):
        folder = root / str(nth // 100)
        folder.mkdir(exist_ok=True)
        (folder / str(nth)).write_bytes(os.urandom((int(mebibytes) - int(busy_mebibytes)) * MIB // int(files)))


def create_files(path: str, count: str) -> None:
    for nth in range(int(count)):
        folder = Path(path, str(nth // 100))
        folder.mkdir(parents=True, exist_ok=True)
        (folder / str(nth)).write_bytes(os.urandom(ROW_BYTES))


def change(number: int, busy_bytes: int) -> tuple[int, bytes]:
    """Returns the offset and the bytes of one write to the busy file."""
    generator = random.Random(number)
    return generator.randrange(busy_bytes // PAGE) * PAGE, generator.randbytes(PAGE)


def write_directory(path: str, per_second: str) -> None:
    """Overwrites a page of the busy file and then appends a line to the log, again and again."""
    with open(f"{path}/log", "ab", buffering=0) as log, open(f"{path}/busy", "r+b", buffering=0) as busy:
        size = os.fstat(busy.fileno()).st_size
        number = log.tell() // LINE_BYTES
        for _ in ticks(float(per_second)):
            offset, page = change(number, size)
            os.pwrite(busy.fileno(), page, offset)
            number += 1
            log.write(b"%*d\n" % (LINE_BYTES - 1, number))


def check_directory(path: str) -> None:
    """Fails unless the log is complete, and the busy file has exactly the writes that precede its last line."""
    numbers = [int(line) for line in Path(path, "log").read_bytes().splitlines()]
    assert numbers
    assert numbers == list(range(1, len(numbers) + 1))
    busy = Path(path, "busy").read_bytes()
    pages = dict(change(number, len(busy)) for number in range(len(numbers)))
    unlogged = change(len(numbers), len(busy))
    for offset, page in pages.items():
        assert (offset, busy[offset : offset + PAGE]) in [(offset, page), unlogged], offset


def rounds(path: str) -> Iterator[Callable[[], int]]:
    """Yields at each SIGUSR2 a function that overwrites a random page of the file, and returns its descriptor."""
    descriptor = os.open(path, os.O_RDWR)
    pages = os.fstat(descriptor).st_size // PAGE

    def write() -> int:
        os.pwrite(descriptor, random.randbytes(PAGE), random.randrange(pages) * PAGE)
        return descriptor

    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    while True:
        print("idle", flush=True)
        signal.sigwaitinfo([signal.SIGUSR2])
        yield write


def write_synced(path: str, seconds: str, result: str) -> None:
    """Writes and syncs one page after the other. Leaves the count and the median time of each round as JSON."""
    for write in rounds(path):
        times = [time.monotonic()]
        while times[-1] - times[0] < float(seconds):
            os.fdatasync(write())
            times.append(time.monotonic())
        median = statistics.median(after - before for before, after in zip(times, times[1:]))
        Path(result).write_text(json.dumps({"count": len(times) - 1, "ms": median * 1000}))


def write_scattered(path: str, seconds: str, log_path: str) -> None:
    """Writes 100 pages a second in each round, and logs the time of each write."""
    with open(log_path, "a", buffering=1) as log:
        for write in rounds(path):
            for _ in itertools.islice(ticks(100), 100 * int(seconds)):
                write()
                log.write(f"written {time.time()}\n")


def change_each_block(path: str) -> None:
    """Overwrites one page in each MiB."""
    with open(path, "r+b") as file:
        for offset in range(0, os.path.getsize(path), MIB):
            os.pwrite(file.fileno(), random.randbytes(PAGE), offset)


def stamps(log: str, event: str) -> list[float]:
    return [float(at) for at in re.findall(rf"^{event} ([0-9.]+)$", Path(log).read_text(), re.MULTILINE)]


def events(log: str, kind: str) -> list[tuple[float, str]]:
    """Returns the time and the message of an agent's events of one kind."""
    parsed = [json.loads(line) for line in re.findall(r"^{.*}$", Path(log).read_text(), re.MULTILINE)]
    found = [event for event in parsed if event.get("event") == kind]
    return [(datetime.fromisoformat(one["at"].replace("Z", "+00:00")).timestamp(), one["message"]) for one in found]


def summary(values: list[float]) -> dict[str, float]:
    return {"median": statistics.median(values), "longest": max(values)} if values else {}


def saves(start: str, end: str, *logs: str) -> None:
    """Prints as JSON how one or several agents of the same name have saved between two times."""
    first, last = float(start), float(end)

    def during(kind: str) -> list[tuple[float, str]]:
        return sorted(event for log in logs for event in events(log, kind) if first <= event[0] <= last)

    saved = during("saved")
    times = [first, *(at for at, _ in saved), last]
    pauses = [float(ms) for _, message in saved for ms in re.findall(r"after a pause of (\d+) ms", message)]
    result = {
        "seconds": last - first,
        "versions": len(saved),
        "failed": len(during("save_failed")),
        "gap": summary([after - before for before, after in zip(times, times[1:])]),
        "pause_ms": summary(pauses),
    }
    print(json.dumps(result))


def started_since(start: str, log: str) -> None:
    """Prints the seconds from a time until the agent has last started its command."""
    print(events(log, "started")[-1][0] - float(start))


def saved_after_start(log: str) -> None:
    """Prints the seconds from the last start of an agent's command until the next version."""
    started = events(log, "started")[-1][0]
    print(min(at for at, _ in events(log, "saved") if at > started) - started)


def lags(start: str, end: str, agent_log: str, state_log: str, peer_log: str, replica_times: str) -> None:
    """Prints as JSON the seconds from a commit until a replica has it, under an agent and under Litestream."""

    def lag(log: str, copies: list[tuple[float, float]]) -> dict[str, float]:
        # A copy has the time up to which it contains the commits, and the time at which it became durable.
        commits = [at for at in stamps(log, "committed") if float(start) <= at <= float(end)]
        return summary([copies[bisect.bisect_left(copies, (at,))][1] - at for at in commits])

    # The writer cannot commit during a pause, so a version has the commits before the end of its pause.
    resumed = stamps(state_log, "resumed")
    cuts = [at for at, message in events(agent_log, "saved") if "after a pause" in message]
    versions = [(resumed[bisect.bisect(resumed, at) - 1], at) for at in cuts]
    files = {
        (float(read), float(stored)) for read, stored in map(str.split, Path(replica_times).read_text().splitlines())
    }
    print(json.dumps({"cairn": lag(state_log, versions), "litestream": lag(peer_log, sorted(files))}))


def scattered_lags(start: str, agent_log: str, state_log: str) -> None:
    """Prints as JSON the number of versions since a time, and the seconds from each write until a version has it."""
    # A version has at least the writes before the hook that precedes its cut.
    begun = stamps(state_log, "begun")
    saved = [at for at, _ in events(agent_log, "saved") if at > float(start)]
    cuts = [begun[bisect.bisect(begun, at) - 1] for at in saved]
    writes = [at for at in stamps(state_log, "written") if at > float(start)]
    # The last version also has the writes between its hook and its cut, or another one would have followed.
    lags = [saved[min(bisect.bisect(cuts, at), len(saved) - 1)] - at for at in writes]
    assert min(lags) > 0, "the last writes were not saved"
    print(json.dumps({"count": len(saved), "lags": lags}))


if __name__ == "__main__":
    # A stop is no failure.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    function: Callable[..., None] = globals()[sys.argv[1]]
    function(*sys.argv[2:])
