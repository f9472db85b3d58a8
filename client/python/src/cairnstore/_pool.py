"""The helpers of this process: one for each program and key.

A helper inherits the working directory, the environment, the user and the umask. When the application changes one of
them, the next call starts a new helper, and the old one ends after its last call.
"""

from __future__ import annotations

import atexit
import os
import re
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from ._error import IgnoringSystemErrors
from ._helper import Helper
from ._launch import launch
from ._wrapper import Wrapper

#: Helpers that are kept. The oldest one is released first.
HELPERS_MAX = 8
#: Seconds that a thread waits for another to start the helper. A signal handler may have interrupted that one.
START_WAIT_SECONDS = 1.0

#: The variables that select the program, or that its commands read.
_VARIABLES = (
    b"CAIRN_ENDPOINTS",
    b"CAIRN_EPOCH",
    b"CAIRN_KEY",
    b"CAIRN_LOG",
    b"CAIRN_NAME",
    b"CAIRN_RUNTIME_DIR",
    b"HOME",
    b"PATH",
    b"TMPDIR",
)


class _Entry(NamedTuple):
    helper: Helper | Wrapper
    inherited: object
    umask: object
    directory: str | None


_entries: dict[tuple[str, str | None], _Entry] = {}
_starting = threading.RLock()
#: The mapping raises two exceptions for each unset variable, which a small save would notice.
_environment: Mapping[bytes, bytes] = getattr(os.environb, "_data", os.environb)


def helper_for(program: str, key: str | None, seconds: float, *, needs_umask: bool = False) -> Helper | Wrapper:
    """Returns a helper that behaves like a program that is started now. A start may take `seconds`."""
    if helper := _find(program, key, needs_umask):
        return helper
    lock = _starting
    is_locked = lock.acquire(timeout=START_WAIT_SECONDS)
    try:
        return _find(program, key, needs_umask) or _start(program, key, seconds)
    finally:
        if is_locked:
            lock.release()


def release(helper: Helper | Wrapper) -> None:
    """Gives a helper no further calls."""
    for settings, entry in _entries.copy().items():
        if entry.helper is helper:
            _entries.pop(settings, None)


def _find(program: str, key: str | None, needs_umask: bool) -> Helper | Wrapper | None:
    entry = _entries.get((program, key))
    if entry is None or entry.inherited != _inherited() or entry.directory != _directory_of(entry.helper):
        return None
    return None if needs_umask and entry.umask != _umask() else entry.helper


def _start(program: str, key: str | None, seconds: float) -> Helper | Wrapper:
    _entries.pop((program, key), None)
    before = _inherited(), _umask()
    helper, is_lasting = launch(program, {} if key is None else {"CAIRN_KEY": key}, seconds)
    # After a change by another thread, it is unknown which values the helper has.
    if is_lasting and before == (_inherited(), _umask()):
        _entries[program, key] = _Entry(helper, *before, _directory_of(helper))
        for oldest in list(_entries)[:-HELPERS_MAX]:
            _entries.pop(oldest, None)
    return helper


def _inherited() -> object:
    place = None
    with IgnoringSystemErrors():
        place = os.getcwdb()
    return os.getpid(), os.geteuid(), os.getegid(), os.getgroups(), place, *map(_environment.get, _VARIABLES)


def _directory_of(helper: Helper | Wrapper) -> str | None:
    """Returns a text that changes if a helper ends, or its directory is replaced. A `stat` could hang."""
    if isinstance(helper, Helper):
        with IgnoringSystemErrors():
            return os.readlink(f"/proc/{helper.pid}/cwd")
    return None


def _umask() -> object:
    # `os.umask` reads the value only by changing it, also for the other threads.
    return re.findall(rb"\nUmask:.*", Path("/proc/self/status").read_bytes())


def _forget_after_fork() -> None:
    global _starting
    _starting = threading.RLock()
    while _entries:
        if isinstance(helper := _entries.popitem()[1].helper, Helper):
            helper.close()


os.register_at_fork(after_in_child=_forget_after_fork)
# An exit handler that runs after this one starts a new helper.
atexit.register(_entries.clear)
