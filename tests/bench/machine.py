"""Describes the machine and the programs of a run."""

import os
import re
import shutil
import sqlite3
import sys
from pathlib import Path

from processes import output

VERSION_COMMANDS = {
    "rsync": ["rsync", "--version"],
    "etcd": ["etcd", "--version"],
    "PostgreSQL": ["postgres", "--version"],
    "Litestream": ["litestream", "version"],
    "restic": ["restic", "version"],
    "SeaweedFS": ["weed", "version"],
}


def first_match(pattern: str, text: str) -> str:
    found = re.search(pattern, text)
    return found[1] if found else "unknown"


def file_system(directory: str) -> str:
    return output(["findmnt", "--noheadings", "--output", "FSTYPE", "--target", directory]).split()[-1]


def describe(directory: str) -> str:
    model = first_match(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)
    kernel = first_match(r"(\d+\.\d+)", os.uname().release)
    cores = len(os.sched_getaffinity(0))
    return f"{cores} cores ({model}), {gib:.0f} GiB of memory, {file_system(directory)}, Linux {kernel}"


def versions() -> list[str]:
    peers = [
        name + " " + first_match(r"(\d+(\.\d+)+)", output(command))
        for name, command in VERSION_COMMANDS.items()
        if shutil.which(command[0])
    ]
    if torchrun := shutil.which("torchrun"):
        python = shutil.which("python3", path=Path(torchrun).parent) or sys.executable
        peers.append("PyTorch " + output([python, "-c", "import torch; print(torch.__version__)"]))
    return [output(["cairn", "--version"]), *peers, f"SQLite {sqlite3.sqlite_version}"]
