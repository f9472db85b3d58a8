"""Two applications that write files. `writers.py synced FILE SECONDS` and `writers.py directory PATH` run them."""

import itertools
import os
import random
import signal
import statistics
import sys
import time
from pathlib import Path

PAGE = 4096
LINE_BYTES = 200
CHANGES_PER_SECOND = 100
# The synced writer creates this file when it is ready, and adds a line after each round.
ROUNDS_FILE = Path("rounds")


def command(*arguments: str) -> list[str]:
    return [sys.executable, __file__, *arguments]


def write_synced(path: str, seconds: float) -> None:
    """Plays a round at each SIGUSR2, in which it writes and syncs one random page after the other."""
    descriptor = os.open(path, os.O_RDWR)
    pages = os.fstat(descriptor).st_size // PAGE
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    with ROUNDS_FILE.open("a", buffering=1) as rounds:
        while signal.sigwaitinfo([signal.SIGUSR2]):
            times = [time.monotonic()]
            while times[-1] - times[0] < seconds:
                os.pwrite(descriptor, random.randbytes(PAGE), random.randrange(pages) * PAGE)
                os.fdatasync(descriptor)
                times.append(time.monotonic())
            print(1000 * statistics.median(after - before for before, after in zip(times, times[1:])), file=rounds)


def medians_ms() -> list[float]:
    """Returns the median time of a synced write in each round."""
    return [float(line) for line in ROUNDS_FILE.read_text().splitlines()]


def change(number: int, busy_bytes: int) -> tuple[int, bytes]:
    """Returns the offset and the bytes of one write to the busy file."""
    generator = random.Random(number)
    return generator.randrange(busy_bytes // PAGE) * PAGE, generator.randbytes(PAGE)


def write_directory(path: str) -> None:
    """Overwrites a page of the busy file and then appends a line to the log, again and again."""
    with open(f"{path}/log", "ab", buffering=0) as log, open(f"{path}/busy", "r+b", buffering=0) as busy:
        size = os.fstat(busy.fileno()).st_size
        for number in itertools.count(log.tell() // LINE_BYTES):
            offset, page = change(number, size)
            os.pwrite(busy.fileno(), page, offset)
            log.write(b"%*d\n" % (LINE_BYTES - 1, number + 1))
            time.sleep(1 / CHANGES_PER_SECOND)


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


if __name__ == "__main__":
    # A stop is no failure.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    if sys.argv[1] == "synced":
        write_synced(sys.argv[2], float(sys.argv[3]))
    else:
        write_directory(sys.argv[2])
