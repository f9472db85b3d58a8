"""Measures the CPU time and the memory of a tool's processes, without the program that the tool runs."""

import os
import re
import resource
import threading
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import processes


def cpu_of_command(command: list[str], accepted: tuple[int, ...] = (0,)) -> float:
    """Runs a command, and returns its CPU time in seconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    processes.output(command, accepted)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def cpu_seconds(pid: int) -> float:
    """Returns the user and system time of a process and of its reaped children."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def pss_mib(pid: int) -> float:
    """Returns the proportional set size, which divides each shared page among its processes."""
    found = re.search(r"^Pss: +(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
    return int(found[1]) / 1024 if found else 0


class Meter:
    """Samples the memory of a process tree every `period` seconds, and reads its CPU time on request."""

    def __init__(self, cleanup: ExitStack, root: int, program: int | None = None, period: float = 0.1) -> None:
        self._root = root
        self._program = program
        self._samples: list[dict[str, float]] = []
        self._stopped = threading.Event()
        self.begin()
        cleanup.callback(self._stopped.set)
        threading.Thread(target=self._sample, args=(period,), daemon=True).start()

    def begin(self) -> None:
        """Restarts the measured period."""
        self._cpu_before = self._by_role(cpu_seconds)
        self._first_sample = len(self._samples)

    def cpu_per_minute(self, minutes: float) -> dict[str, float]:
        now = self._by_role(cpu_seconds)
        return {role: (seconds - self._cpu_before.get(role, 0)) / minutes for role, seconds in now.items()}

    def peak_mib(self, with_warmup: bool = False) -> dict[str, float]:
        """Returns the sample with the largest sum."""
        samples = self._samples[0 if with_warmup else self._first_sample :]
        return max(samples, key=lambda sample: sum(sample.values()))

    def _sample(self, period: float) -> None:
        while sample := self._by_role(pss_mib):
            self._samples.append(sample)
            if self._stopped.wait(period):
                return

    def _by_role(self, read: Callable[[int], float]) -> dict[str, float]:
        values: dict[str, float] = defaultdict(float)
        for pid in processes.tree(self._root, without=self._program):
            with suppress(FileNotFoundError, ProcessLookupError):
                value = read(pid)
                values[self._role(pid)] += value
        return values

    def _role(self, pid: int) -> str:
        if pid == self._root:
            return "agent"
        executable = Path(f"/proc/{pid}/exe").readlink().name
        return {"cairn": "guard", "cairnd": "node"}.get(executable, executable)
