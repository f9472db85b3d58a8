"""Runs the parts that ../bucket-bench.sh names, each in a temporary directory with a store of its own.

The modules `part_*` hold the scenarios. `store` and `proxy` provide the bucket and record its requests, `usage`
measures CPU time and memory, and `lag` measures the time from a commit to its upload.
"""

import os
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import part_memory
import part_postgres
import part_sqlite
import processes
import settings
import store
import table

LOG_LINES_SHOWN = 15
PARTS: dict[str, Callable[[ExitStack], None]] = {
    "sqlite": part_sqlite.measure,
    "slow": partial(part_sqlite.measure, interval=settings.SLOW_INTERVAL),
    "idle": partial(part_sqlite.measure, tps=0),
    "lengths": partial(part_sqlite.measure, kind="variable-length"),
    "random": partial(part_sqlite.measure, kind="random"),
    "postgres": part_postgres.measure,
    "memory": part_memory.measure,
}


def isolate(directory: str) -> None:
    """Enters the directory and replaces the environment, so that no tool finds the user's credentials or proxy."""
    os.chdir(directory)
    # The user postgres must reach its files.
    os.chmod(directory, 0o711)
    path = os.environ["PATH"]
    os.environ.clear()
    os.environ.update(store.ENVIRONMENT, PATH=path, HOME=directory, TMPDIR=directory)
    os.environ["CAIRN_RUNTIME_DIR"] = f"{directory}/run"
    os.environ["CAIRN_GLOBAL_KEY"] = processes.output(["cairn", "global", "key"])


def run_part(part: str) -> bool:
    """Returns whether the part has succeeded."""
    with tempfile.TemporaryDirectory(prefix="bucket-bench-") as directory, ExitStack() as cleanup:
        cleanup.callback(os.chdir, Path.cwd())
        try:
            isolate(directory)
            PARTS[part](cleanup)
        except Exception:
            for log in sorted(Path(directory).glob("*.log")):
                lines = log.read_text(errors="replace").splitlines()
                print(f"== {log.name}", *lines[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)
            traceback.print_exc()
            table.row(part, "**failed**")
            return False
    return True


if __name__ == "__main__":
    for stop_signal in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop_signal, lambda number, _: sys.exit(128 + number))
    table.header()
    succeeded = [run_part(part) for part in sys.argv[1:]]
    sys.exit(0 if all(succeeded) else 1)
