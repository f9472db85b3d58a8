"""The helper: a process of `cairn serve`, which runs the commands of this process.

Each call has a socket to itself, a *channel*, whose format `terminal/channel.rs` of the program describes. Calls share
no lock, so a signal handler can make a call in the middle of another.
"""

from __future__ import annotations

import array
import os
import select
import signal
import socket
import time
from collections.abc import Generator
from contextlib import suppress

from ._call import CHECK_OUTCOME, QUOTED_CHARACTERS_MAX, Call, started_before_fork
from ._error import Error, IgnoringSystemErrors, log
from ._process import CLEANUP_SECONDS, READ_BYTES_MAX, wait_until

#: Idle channels that are kept. Each has a thread and connections in the helper.
IDLE_CHANNELS_MAX = 16


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """Returns a socket that does not block, and its peer for another process."""
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    return ours, theirs


def read_waiting(source: socket.socket) -> str:
    """Returns the text that has arrived on such a socket."""
    try:
        return source.recv(READ_BYTES_MAX).decode(errors="replace")
    except (BlockingIOError, ConnectionError):
        return ""


class UndeliveredError(Exception):
    """The helper has ended or closed a channel before it read the request, which can therefore be sent again."""


class Helper:
    """A helper process. It ends when this object is released, and at the latest with this process.

    It is no child of this process, unless that is PID 1 or a subreaper. It then ends after a few seconds by itself.
    """

    _owner: int | None = None

    def __init__(self, pid: int, control: socket.socket) -> None:
        self.pid = pid
        self._control = control
        self._idle: list[socket.socket] = []
        self._last_output = ""
        self._is_killed = False
        self._is_adopted = self._is_running_child()
        self._owner = os.getpid()

    def __str__(self) -> str:
        return f"the helper process {self.pid} of cairnstore"

    def __del__(self) -> None:
        if self._owner is not None:
            self.close()

    def close(self) -> None:
        """Ends the helper. In a forked child, closes only the child's descriptors."""
        is_owner = self._owner == os.getpid()
        self._owner = None
        if is_owner:
            with IgnoringSystemErrors():
                self._control.shutdown(socket.SHUT_WR)
            if not self._is_killed and not wait_until(self._has_ended, CLEANUP_SECONDS):
                self._kill()
            if self._is_adopted:
                wait_until(lambda: not self._is_running_child(), CLEANUP_SECONDS)
        for unused in (self._control, *self._idle):
            unused.close()

    def call(self, call: Call) -> Generator[bytes, None, None]:
        """Yields the lines of the reply, up to that with the exit code. Closing the generator cancels the call."""
        if self._is_killed:
            raise UndeliveredError
        request = b"cairn\0" + call.words
        channel = None
        try:
            channel = self._take_channel(call)
            self._send(channel, len(request).to_bytes(4, "big") + request, call.file, call)
            lines = self._receive(channel, call)
            while not (line := next(lines)).startswith(b"="):
                if line == b"!":
                    raise UndeliveredError
                yield line
                self._check_owner()
            finished, channel = channel, None
        except ConnectionError:
            # The kernel resets a socket only if its peer has left bytes unread.
            raise UndeliveredError from None
        finally:
            if channel is not None:
                self._cancel(channel, call)
        if len(self._idle) < IDLE_CHANNELS_MAX:
            self._idle.append(finished)
        else:
            self._cancel(finished, call)
        yield line

    def _check_owner(self) -> None:
        if self._owner != os.getpid():
            raise started_before_fork()

    def _is_running_child(self) -> bool:
        """Returns whether the helper is a child that runs. Reaps it if it has ended."""
        with suppress(ChildProcessError):
            return os.waitpid(self.pid, os.WNOHANG)[0] == 0
        return False

    def _has_ended(self) -> bool:
        if self._control.fileno() < 0:
            # The garbage collector has closed the socket first, which ends the helper.
            return True
        # The socket shows the end even if the id has a new process, but a forked child may keep it open.
        poll = select.poll()
        poll.register(self._control, select.POLLHUP)
        return bool(poll.poll(0)) or not self._signal(0)

    def _signal(self, number: int) -> bool:
        """Sends a signal, and returns whether the process exists."""
        try:
            os.kill(self.pid, number)
        except ProcessLookupError:
            return False
        except PermissionError:
            # The application has given up its privileges since the start.
            pass
        return True

    def _kill(self) -> None:
        self._is_killed = True
        if not self._has_ended():
            self._signal(signal.SIGKILL)
            wait_until(self._has_ended, CLEANUP_SECONDS)

    def _take_channel(self, call: Call) -> socket.socket:
        with suppress(IndexError):
            return self._idle.pop()
        ours, theirs = socket_pair()
        with theirs:
            try:
                self._send(self._control, b"\0", theirs.fileno(), call)
            except BaseException:
                ours.close()
                raise
        return ours

    def _send(self, to: socket.socket, data: bytes, descriptor: int | None, call: Call) -> None:
        passed = [] if descriptor is None else [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [descriptor]))]
        while data:
            try:
                # The application may have made SIGPIPE fatal.
                data = data[to.sendmsg([data], passed, socket.MSG_NOSIGNAL) :]
                passed = []
            except BlockingIOError:
                self._wait(to, select.POLLOUT, call)

    def _receive(self, channel: socket.socket, call: Call) -> Generator[bytes, None, None]:
        """Yields the lines on a channel, without the heartbeats."""
        rest = b""
        while True:
            self._wait(channel, select.POLLIN, call)
            received = channel.recv(READ_BYTES_MAX)
            if not received:
                raise self._explain_end(call)
            *lines, rest = (rest + received).split(b"\n")
            yield from filter(None, lines)

    def _wait(self, waited: socket.socket, event: int, call: Call) -> None:
        """Waits until a socket is ready, and logs the helper's own output meanwhile."""
        poll = select.poll()
        poll.register(self._control, select.POLLIN)
        poll.register(waited, event)
        for ready in call.events(poll):
            self._check_owner()
            if events := ready.get(self._control.fileno()):
                self._read_output()
                if events & select.POLLHUP:
                    poll.unregister(self._control)
            if waited.fileno() in ready:
                return
            # A forked child may keep the helper's end of a socket open.
            if not ready and self._has_ended():
                raise self._explain_end(call)
        self._kill()
        raise call.silent(str(self))

    def _read_output(self) -> None:
        output = read_waiting(self._control)
        self._last_output = (self._last_output + output)[-QUOTED_CHARACTERS_MAX:]
        for line in output.splitlines():
            level, _, text = line.strip().partition(" ")
            if level in ("WARN", "ERROR"):
                log.warning("%s", text)
            else:
                log.info("%s", line)

    def _cancel(self, channel: socket.socket, call: Call) -> None:
        """Closes a channel, and waits until its call has removed its temporary files and restored a moved one."""
        with channel:
            if self._owner != os.getpid():
                return
            channel.shutdown(socket.SHUT_WR)
            poll = select.poll()
            poll.register(channel, select.POLLIN)
            deadline = min(call.deadline, time.monotonic() + CLEANUP_SECONDS)
            with suppress(ConnectionError):
                while (left := deadline - time.monotonic()) > 0 and poll.poll(left * 1000):
                    if not channel.recv(READ_BYTES_MAX):
                        break

    def _explain_end(self, call: Call) -> Error:
        """Returns the error for a call whose channel has closed without a result."""
        has_ended = wait_until(self._has_ended, min(CLEANUP_SECONDS, call.deadline - time.monotonic()))
        self._read_output()
        output = self._last_output.strip()
        if has_ended:
            self._is_killed = True
            return call.killed(str(self), output)
        message = f"{self} gave no result for `cairn {call.verb}`: {output}"
        return Error("internal", message, CHECK_OUTCOME, outcome="unknown")
