"""A child process that does not depend on how the application forks, handles signals or reaps children.

`subprocess` waits for the end of a pipe, which a worker keeps open if another thread forks it at the wrong moment. It
also reports the exit code 0 for every child if SIGCHLD is ignored.
"""

from __future__ import annotations

import fcntl
import os
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from typing import Any

from ._error import Error, IgnoringSystemErrors
from ._executables import INSTALL_HINT

#: Bytes that one read takes from a socket or a pipe.
READ_BYTES_MAX = 64 << 10
#: Seconds that a process gets to clean up after a cancelled call, or to end.
CLEANUP_SECONDS = 3.0
#: Seconds between checks whether a process has ended.
_WAIT_STEP_SECONDS = 0.002


def wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    """Returns whether the condition has become true within this time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(_WAIT_STEP_SECONDS)
    return True


class Process:
    """A child in a process group of its own, unless there is a terminal, on which ssh or sudo may ask for a password.

    Args:
        streams: The descriptors of the standard streams, by their number. The default is /dev/null.
        blocks_signals: Block all signals. A scheduler sends its warning to every process of a job, and the application
            must be able to save then.

    Attributes:
        exit_code: The exit code, or the negated signal. `None` while the process runs, or if another part of the
            application has reaped it.
    """

    def __init__(
        self, line: list[str], environment: Mapping[str, str], streams: Mapping[int, int], blocks_signals: bool = False
    ) -> None:
        self.exit_code: int | None = None
        self._has_ended = False
        self._owner = os.getpid()
        self._has_group = not _has_terminal()
        self._end_signals = [signal.SIGKILL] if blocks_signals else [signal.SIGTERM, signal.SIGKILL]
        options: dict[str, Any] = {"setpgroup": 0} if self._has_group else {}
        # A wrapper must be able to wait for its own children.
        options["setsigmask"] = signal.valid_signals() - {signal.SIGCHLD} if blocks_signals else ()
        options["setsigdef"] = signal.SIGCHLD, signal.SIGPIPE
        with ExitStack() as copies:
            actions: list[tuple[Any, ...]] = []
            for stream in range(3):
                if stream in streams:
                    # The descriptor may have the number of another stream, if the application has closed its own.
                    copy = fcntl.fcntl(streams[stream], fcntl.F_DUPFD_CLOEXEC, 3)
                    copies.callback(os.close, copy)
                    actions.append((os.POSIX_SPAWN_DUP2, copy, stream))
                else:
                    actions.append((os.POSIX_SPAWN_OPEN, stream, os.devnull, os.O_RDWR, 0))
            actions += [(os.POSIX_SPAWN_CLOSE, descriptor) for descriptor in _inheritable()]
            try:
                self.pid = os.posix_spawn(line[0], line, environment, file_actions=actions, **options)
            except OSError as error:
                if error.errno is None:
                    raise
                raise Error("no_program", f"cannot run {line[0]}: {error.strerror}", INSTALL_HINT) from error

    @property
    def is_own(self) -> bool:
        """Whether this process has started the child, and not inherited the object."""
        return self._owner == os.getpid()

    def has_ended(self) -> bool:
        if not self._has_ended:
            try:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
            except ChildProcessError:
                self._has_ended = True
            else:
                if pid:
                    self.exit_code = os.waitstatus_to_exitcode(status)
                    self._has_ended = True
        return self._has_ended

    def wait(self, seconds: float) -> bool:
        """Returns whether the process has ended within this time."""
        return wait_until(self.has_ended, seconds)

    def close(self) -> None:
        """Ends the process, if it still runs."""
        for number in self._end_signals:
            if self.is_own and not self.has_ended():
                # The application may have given up its privileges since the start.
                with suppress(ProcessLookupError, PermissionError):
                    os.kill(-self.pid if self._has_group else self.pid, number)
                self.wait(CLEANUP_SECONDS)


def _has_terminal() -> bool:
    with IgnoringSystemErrors():
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
        return True
    return False


def _inheritable() -> list[int]:
    """Returns the descriptors besides the standard streams that a child would keep open."""
    found = []
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with IgnoringSystemErrors():
            if descriptor > 2 and os.get_inheritable(descriptor):
                found.append(descriptor)
    return found
