"""Distinguishes a rank that has left out a call from one that is late.

A late rank may compute or sleep for any length of time. A rank that has left out the call soon blocks in the next
collective of the training, and then no rank of the job can continue.

A thread in each process notices when the main thread is blocked in torch's communication, and reports that in the job's
key-value store. A rank that waits for the others reads these reports. A rank without fresh reports counts as late.
"""

from __future__ import annotations

import atexit
import json
import os
import sys
import threading
import time
import traceback
from contextlib import suppress
from functools import cache
from typing import NamedTuple

import torch
import torch.distributed as dist

#: Seconds between two checks of the main thread.
_REPORT_SECONDS = 0.5
#: Share of a core above which a process is at work.
_IDLE_CPU_MAX = 0.05
#: Written bytes per second above which a process is at work, for example on a large collective over a slow link.
_IDLE_BYTES_MAX = 4 << 10
#: Seconds for which the exit of a process waits for a report in progress.
_EXIT_SECONDS_MAX = 5.0
#: The modules of torch in which a thread blocks only to wait for other ranks.
_COMMUNICATION = (
    "torch.distributed.distributed_c10d",
    "torch.distributed._functional_collectives",
    "torch.nn.parallel.distributed",
)


class Report(NamedTuple):
    """The state of a rank whose main thread is blocked. The times are in seconds, on that rank's clocks."""

    #: The module that has called torch.
    module: str
    #: The file and line of that call.
    place: str
    time: float
    thread_cpu: float
    process_cpu: float
    written_bytes: int

    def is_idle_since(self, earlier: Report) -> bool:
        # For a stale report, no time has passed, and the comparisons fail.
        seconds = self.time - earlier.time
        return (
            self.thread_cpu == earlier.thread_cpu
            and self.process_cpu - earlier.process_cpu < seconds * _IDLE_CPU_MAX
            and self.written_bytes - earlier.written_bytes < seconds * _IDLE_BYTES_MAX
        )


def reports() -> list[Report]:
    """Returns the newest report of every rank of the job, or nothing if a rank has none."""
    # The job may be ending.
    with suppress(RuntimeError, ValueError):
        store = dist.distributed_c10d._get_default_store()
        keys = [_key(rank) for rank in range(dist.get_world_size())]
        if store.check(keys):
            return [Report(*json.loads(value)) for value in store.multi_get(keys)]
    return []


def is_deadlock(earlier: list[Report], later: list[Report]) -> bool:
    """Returns whether every rank was blocked for the whole time between two results of `reports`."""
    return bool(earlier and later) and all(new.is_idle_since(old) for old, new in zip(earlier, later))


def start_reporting() -> None:
    """Starts this process's thread, unless it is running."""
    _start_once(os.getpid())


@cache
def _start_once(_pid: int) -> None:
    exiting = threading.Event()
    thread = threading.Thread(target=_report_until, args=[exiting], name="cairnstore-deadlock", daemon=True)

    def stop() -> None:
        # A thread that returns from torch during the interpreter's shutdown aborts the process.
        if thread.is_alive():
            exiting.set()
            thread.join(_EXIT_SECONDS_MAX)

    # Python may refuse new threads in an exit handler.
    with suppress(RuntimeError):
        thread.start()
        atexit.register(stop)


def _report_until(exiting: threading.Event) -> None:
    main = threading.main_thread().ident
    assert main is not None
    clock = time.pthread_getcpuclockid(main)
    used = None
    while not exiting.wait(_REPORT_SECONDS):
        before = used
        used = time.clock_gettime(clock)
        if used == before and dist.is_initialized() and (caller := _caller_of_communication(main)):
            report = Report(*caller, time.monotonic(), used, time.process_time(), _written_bytes())
            with suppress(RuntimeError, ValueError):
                dist.distributed_c10d._get_default_store().set(_key(dist.get_rank()), json.dumps(report))


def _caller_of_communication(thread: int) -> tuple[str, str] | None:
    """Returns the module and the place from which a thread has entered torch's communication, if it is there."""
    stack = [
        (frame.f_globals.get("__name__", ""), f"{frame.f_code.co_filename}:{line}")
        for frame, line in traceback.walk_stack(sys._current_frames().get(thread))
    ]
    innermost = next((module for module, _ in stack if module != "torch._ops"), "")
    # A backward pass waits for the gradients of other ranks. With a GPU, it also waits for the device's thread.
    if innermost in _COMMUNICATION or (innermost == "torch.autograd.graph" and not torch.cuda.is_initialized()):
        return next(((module, place) for module, place in stack if not module.startswith("torch.")), None)
    return None


def _written_bytes() -> int:
    """Returns the bytes that this process has written, also to Gloo's sockets. 0 if the kernel does not count them."""
    with suppress(OSError), open("/proc/self/io") as counters:
        return sum(int(line.split()[1]) for line in counters if line.startswith("wchar:"))
    return 0


def _key(rank: int) -> str:
    return f"cairnstore/blocked/{rank}"
