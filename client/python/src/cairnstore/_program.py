"""Running the `cairn` program: its command line, its JSON and its errors."""

from __future__ import annotations

import json
import logging
import math
import os
import subprocess
import tempfile
from collections.abc import Generator, Mapping
from dataclasses import dataclass, replace
from typing import IO, Any

from ._error import Error

log = logging.getLogger("cairnstore")

#: Characters of standard error that an `Error` quotes if they hold no error document.
QUOTED_CHARACTERS_MAX = 1000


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
    return [*arguments, "--", *operands]


def duration(seconds: float) -> str:
    """Formats a duration for a flag."""
    return f"{math.ceil(seconds * 1000)}ms"


def pairs(labels: Mapping[str, object] | None) -> list[str]:
    """Formats labels for the flag `--label`."""
    for key in labels or {}:
        if "=" in key:
            raise Error("invalid", f"the label key {key!r} contains '='", "choose a key without '='")
    return [f"{key}={value}" for key, value in (labels or {}).items()]


def file_operand(path: str | os.PathLike[str]) -> str:
    """Formats a path so that it cannot mean standard input or output."""
    text = os.fspath(path)
    if not isinstance(text, str):
        raise TypeError("the path must be a str or a Path; to save bytes, use create()")
    return "./-" if text == "-" else text


@dataclass(frozen=True)
class Program:
    """The `cairn` program with its global options. `None` leaves an option to the program and its environment."""

    path: str
    endpoints: str | None
    key: str | None
    timeout: float | None

    def within(self, seconds: float) -> Program:
        """Returns the program with this time-out. It divides the time among its endpoints."""
        return replace(self, timeout=seconds)

    def run(
        self,
        arguments: list[str],
        *,
        stdin: IO[bytes] | None = None,
        stdout: IO[bytes] | None = None,
        kill_after: float | None = None,
    ) -> list[Any]:
        """Runs a command and returns its documents, or none if `stdout` receives the output.

        `kill_after` limits the run time in seconds, even if the program hangs.
        """
        with self._start(arguments, stdin, stdout or subprocess.PIPE, subprocess.PIPE) as process:
            try:
                output, errors = process.communicate(timeout=kill_after)
            except subprocess.TimeoutExpired:
                process.kill()
                message = f"cairn {arguments[0]} did not finish within {kill_after:.1f} s"
                raise Error("unavailable", message, "see `cairn cluster health`", True, "unknown") from None
            finally:
                # After an interruption, SIGTERM lets the program remove its temporary files.
                process.terminate()
        _check(process.returncode, errors)
        return [json.loads(line) for line in (output or b"").splitlines()]

    def stream(self, arguments: list[str]) -> Generator[Any, None, None]:
        """Runs a command and yields its documents as it prints them. Closing the generator ends the command."""
        # Standard error goes to a file, because a full pipe would block the program.
        with tempfile.TemporaryFile() as errors:
            with self._start(arguments, None, subprocess.PIPE, errors) as process:
                try:
                    yield from map(json.loads, process.stdout or ())
                    process.wait()
                finally:
                    process.kill()
            errors.seek(0)
            _check(process.returncode, errors.read())

    def _start(
        self, arguments: list[str], stdin: IO[bytes] | None, stdout: IO[bytes] | int, stderr: IO[bytes] | int
    ) -> subprocess.Popen[bytes]:
        line = [self.path, "--output=jsonl"]
        if self.endpoints is not None:
            line.append(f"--endpoint={self.endpoints}")
        if self.timeout is not None:
            line.append(f"--timeout={duration(self.timeout)}")
        line += arguments
        if any("\0" in argument for argument in line):
            raise Error("invalid", f"an argument contains a NUL character: {arguments!r}", "remove that character")
        environment = None if self.key is None else {**os.environ, "CAIRN_KEY": self.key}
        try:
            return subprocess.Popen(
                line, stdin=stdin or subprocess.DEVNULL, stdout=stdout, stderr=stderr, env=environment
            )
        except (FileNotFoundError, PermissionError) as error:
            hint = "install Cairn and add `cairn` to PATH, or pass its path as Client(program=...)"
            raise Error("no_program", f"cannot run {self.path}: {error.strerror}", hint) from error


def _check(status: int, stderr: bytes) -> None:
    """Logs the program's warnings, and raises its first error if it has failed."""
    text = stderr.decode(errors="replace")
    for line in text.splitlines():
        if line.startswith("warning: "):
            log.warning("%s", line.removeprefix("warning: "))
        elif status != 0 and line.startswith('{"error":'):
            error = json.loads(line)["error"]
            hint = error["hint"] or "repeat the call"
            raise Error(error["code"], error["message"], hint, error["retryable"], error["outcome"])
    if status < 0:
        hint = "run `cairn show NAME` to check whether the request took effect"
        raise Error("interrupted", f"cairn was killed by signal {-status}", hint, outcome="unknown")
    if status > 0:
        message = f"cairn exited with code {status}: {text[-QUOTED_CHARACTERS_MAX:].strip()}"
        raise Error("internal", message, "check that `cairn --version` prints 0.2.0 or later", outcome="unknown")
