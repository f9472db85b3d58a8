"""The commands of the `cairn` program: their arguments, their JSON and their errors."""

from __future__ import annotations

import json
import math
import os
import re
import time
from collections.abc import Generator, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Any

from . import _pool
from ._call import Call
from ._error import Error
from ._error import log as log
from ._helper import UndeliveredError

#: The program's default time-out, in seconds.
TIMEOUT_SECONDS_DEFAULT = 30.0
#: Seconds for which a helper may be silent, however short the time-out is. It sends two heartbeats a second.
SILENCE_SECONDS_MIN = 5.0
#: Size of the arguments of one call, in bytes. The program has the same limit, which includes its name.
REQUEST_BYTES_MAX = (2 << 20) - len("cairn\0")
#: Helpers that a request is sent to, if they end before they have read it.
DELIVERIES_MAX = 3


def command(verb: str, *operands: str, **flags: object) -> list[str]:
    """Returns the arguments of a command. No operand and no value of a flag can be read as a flag.

    `None` and `False` omit a flag, and a list repeats it.
    """
    arguments = [verb]
    for keyword, value in flags.items():
        flag = "--" + keyword.replace("_", "-")
        if value is True:
            arguments.append(flag)
        elif isinstance(value, list):
            arguments += [f"{flag}={item}" for item in value]
        elif value is not None and value is not False:
            arguments.append(f"{flag}={value}")
    return [*arguments, "--", *map(os.fspath, operands)]


def duration(seconds: float) -> str:
    """Formats a duration for a flag."""
    if not 0 <= seconds < math.inf:
        raise Error("invalid", f"{seconds} seconds is not a duration", "pass a finite, positive number")
    return f"{math.ceil(seconds * 1000)}ms"


def pairs(labels: Mapping[str, object] | None) -> list[str]:
    """Formats labels for the flag `--label`."""
    if labels and not hasattr(labels, "items"):
        raise TypeError(f"the labels must be a dict, not {labels!r}")
    for key in labels or {}:
        if "=" in key:
            raise Error("invalid", f"the label key {key!r} contains '='", "choose a key without '='")
    return [f"{key}={value}" for key, value in (labels or {}).items()]


def file_operand(path: str | os.PathLike[str]) -> str:
    """Formats a path so that it cannot mean a standard stream, a variable or a user. Only `~/` keeps its meaning."""
    text = os.fspath(path)
    if not isinstance(text, str):
        raise TypeError("the path must be a str or a Path; to save bytes, use create()")
    text = "/".join(f"./{part}" if "$" in part else part for part in text.split("/"))
    return f"./{text}" if text == "-" or (text.startswith("~") and not text.startswith("~/")) else text


@dataclass(frozen=True)
class Program:
    """The `cairn` program with its global options. `None` leaves an option to the program and its environment."""

    path: str
    endpoints: str | None
    key: str | None = field(repr=False)
    timeout: float | None

    def within(self, seconds: float) -> Program:
        """Returns the program with this time-out. It divides the time among its endpoints."""
        return replace(self, timeout=seconds)

    def run(self, arguments: list[str], *, file: int | None = None, seconds_max: float = math.inf) -> list[Any]:
        """Runs a command and returns its documents.

        Args:
            file: The descriptor for which `-` stands, or that of the path to save.
            seconds_max: A limit that applies even while the command makes progress.
        """
        return list(self.stream(arguments, file=file, seconds_max=seconds_max))

    def stream(
        self, arguments: list[str], *, file: int | None = None, seconds_max: float = math.inf
    ) -> Generator[Any, None, None]:
        """Runs a command and yields its documents as it prints them. Closing the generator cancels the command."""
        silence_max = max(self.timeout or TIMEOUT_SECONDS_DEFAULT, SILENCE_SECONDS_MIN)
        call = Call(arguments[0], self._encode(arguments), file, silence_max, time.monotonic() + seconds_max)
        for _ in range(DELIVERIES_MAX):
            helper = _pool.helper_for(
                self.path, self.key, min(silence_max, seconds_max), needs_umask=call.verb == "load"
            )
            try:
                yield from _documents(helper.call(call))
                return
            except UndeliveredError:
                _pool.release(helper)
            # The old helper ends before the next starts, so that a wait for all children can end in between.
            del helper
        message = f"{DELIVERIES_MAX} helper processes of cairnstore have ended before they received the call"
        raise Error("unavailable", message, "find out what kills the `cairn` processes", retryable=True)

    def _encode(self, arguments: list[str]) -> bytes:
        words = []
        if self.endpoints is not None:
            words.append(f"--endpoint={self.endpoints}")
        if self.timeout is not None:
            words.append(f"--timeout={duration(self.timeout)}")
        words += arguments
        request = os.fsencode("\0".join(words))
        if request.count(0) >= len(words):
            raise Error("invalid", f"an argument contains a NUL character: {arguments!r}", "remove that character")
        if len(request) > REQUEST_BYTES_MAX:
            message = f"the arguments have {len(request)} bytes, more than the limit of {REQUEST_BYTES_MAX}"
            raise Error("invalid", message, "divide them among several calls")
        return request


def _with_keywords(hint: str) -> str:
    """Replaces the flags in a hint by this package's keywords, except in quoted commands."""
    pieces = hint.replace("`cairn --help`", "help(cairnstore.Client)").split("`")
    for index in range(0, len(pieces), 2):
        switched = re.sub(r"(?<!\S)--(force|move|pin)\b", r"\1=True", pieces[index])
        valued = r"(?<!\S)--(ack|archive|epoch|if-epoch|if-version|keep|replicas|request-id|timeout|version)\b"
        pieces[index] = re.sub(valued, lambda flag: f"`{flag[1].replace('-', '_')}`", switched)
    return "`".join(pieces)


def _documents(reply: Generator[bytes, None, None]) -> Generator[Any, None, None]:
    """Yields the documents of a reply, logs its warnings, and raises its first error unless it ends with success."""
    error = None
    with closing(reply):
        for line in reply:
            if line.startswith(b"1{") or (line.startswith(b'2{"name":') and b'"schema_version":' in line):
                yield json.loads(line[1:].decode())
            elif line.startswith(b"2warning: "):
                log.warning("%s", line.decode().partition(" ")[2])
            elif line.startswith(b'2{"error":'):
                error = error or json.loads(line[1:])["error"]
    if error:
        hint = _with_keywords(error["hint"] or "repeat the call")
        raise Error(error["code"], error["message"], hint, error["retryable"], error["outcome"])
    if line != b"=0":
        message = f"cairn has failed with code {line[1:].decode()} and no error"
        raise Error("internal", message, "check the node's log", outcome="unknown")
