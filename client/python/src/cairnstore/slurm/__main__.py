"""The command line."""

from __future__ import annotations

import argparse
import logging
import math
import sys
from pathlib import Path

from .._error import Error
from .._input import to_directory, to_seconds
from ._task import Options, Task

#: Slurm kills a job 30 s after SIGTERM, by default. The rest of that time is for the last uploads.
GRACE_SECONDS = 20


def seconds(text: str) -> float:
    value = to_seconds(text) if text[-1:].isalpha() else float(text)
    if not 0 <= value < math.inf:
        raise ValueError(text)
    return value


def setting(text: str) -> tuple[str, str]:
    key, value = text.split("=", 1)
    if key in ("node.name", "node.dir", "global.url", "global.archive") or key.startswith("listen."):
        raise argparse.ArgumentTypeError(f"the job sets {key} itself")
    return key, value


def path(text: str) -> Path:
    if not text or "://" in text:
        raise ValueError(text)
    try:
        return to_directory(text)
    except Error as error:
        raise argparse.ArgumentTypeError(error.message) from error


def parse(words: list[str]) -> Options:
    parser = argparse.ArgumentParser(
        prog="cairnstore.slurm",
        usage="srun python -m cairnstore.slurm [OPTIONS] DIR -- COMMAND...",
        description="Start a Cairn node on each machine of a Slurm job, and run a command in each task.",
    )
    add = parser.add_argument
    add("shared", metavar="DIR", type=path, help="directory on a shared file system, from which the next job resumes")
    add("--scratch", metavar="DIR", type=path, help="directory on a local disk for the node (default: TMPDIR or /tmp)")
    add("--address", metavar="HOST", help="listen only on this address (default: all, reached by the host name)")
    add(
        "--grace",
        metavar="SECONDS",
        type=seconds,
        default=GRACE_SECONDS,
        help="time between SIGTERM and SIGKILL for the command (default: %(default)s)",
    )
    add("--set", metavar="KEY=VALUE", type=setting, action="append", default=[], help="configure every node")
    end = words.index("--") if "--" in words else len(words)
    given = parser.parse_args(words[:end])
    if not (command := words[end + 1 :]):
        parser.error("write the command after --")
    return Options(given.shared, given.scratch, given.address, given.grace, dict(given.set), command)


def main() -> int:
    options = parse(sys.argv[1:])
    logging.basicConfig(format="cairnstore.slurm: %(message)s", level=logging.INFO)
    try:
        return Task(options).run()
    except (Error, OSError) as error:
        logging.error("error: %s", error)
        return 1


if __name__ == "__main__":
    sys.exit(main())
