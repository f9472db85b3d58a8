"""One call: its arguments and its time limits."""

from __future__ import annotations

import select
import time
from collections.abc import Iterator
from dataclasses import dataclass

from ._error import Error

#: Seconds between checks that a silent process exists.
CHECK_SECONDS = 0.25
#: Characters of a process's output that an `Error` quotes.
QUOTED_CHARACTERS_MAX = 1000

CHECK_OUTCOME = "check with show() whether the call took effect; the next call starts a new process"


@dataclass
class Call:
    """A command for a helper or a wrapper."""

    verb: str
    #: The arguments of `cairn`, separated by NUL.
    words: bytes
    #: The descriptor of the file that is saved or loaded.
    file: int | None
    #: Seconds without a heartbeat after which the process is killed.
    silence_max: float
    #: The value of `time.monotonic` at which even a call with heartbeats is given up.
    deadline: float

    def events(self, poll: select.poll) -> Iterator[dict[int, int]]:
        """Yields the events of each short wait, by descriptor. Ends when there were none for `silence_max`."""
        # The silence is counted in waits, so that a suspension of the whole job does not count.
        silence = 0.0
        while silence < self.silence_max:
            left = self.deadline - time.monotonic()
            if left <= 0:
                message = f"cairn {self.verb} did not finish in time"
                raise Error("unavailable", message, "see `cairn cluster health`", True, "unknown")
            ready = dict(poll.poll(min(left, CHECK_SECONDS) * 1000))
            silence += 0 if ready else CHECK_SECONDS
            yield ready

    def silent(self, process: str) -> Error:
        """Returns the error for a process that has sent no heartbeat."""
        hint = f"look for a hung file system or for what has stopped the `cairn` process, and {CHECK_OUTCOME}"
        return Error("unavailable", f"{process} has not replied for {self.silence_max:g} s", hint, True, "unknown")

    def killed(self, process: str, output: str) -> Error:
        """Returns the error for a process that has ended during the call."""
        message = f"{process} was killed during `cairn {self.verb}`{output and ': '}{output}"
        hint = f"find out what has killed the `cairn` process, such as a lack of memory, and {CHECK_OUTCOME}"
        return Error("interrupted", message, hint, outcome="unknown")


def started_before_fork() -> Error:
    return Error("invalid", "this call was started before a fork", "start the call in this process")
