"""A local cluster of real nodes, and helpers that wait for events."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

import cairnstore

PACKAGE = Path(__file__).parents[1]
MANUAL = PACKAGE.parents[1] / "docs/python.md"
#: Seconds after which a test stops waiting and fails.
WAIT_SECONDS_MAX = 120


@dataclass(frozen=True)
class Node:
    name: str
    endpoint: str
    pid: int
    dir: Path

    @property
    def client(self) -> cairnstore.Client:
        return cairnstore.Client(self.endpoint)

    def spooled(self) -> list[Path]:
        return list(self.dir.glob("spool/*.part"))

    def kill(self) -> None:
        os.kill(self.pid, signal.SIGKILL)


@contextmanager
def cluster(directory: Path) -> Iterator[list[Node]]:
    """Runs three nodes on free ports."""
    line = ["cairnd", "dev", "--nodes=3", "--storage-nodes=0", "--base-port=0", f"--dir={directory}"]
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as dev:
        try:
            read_until(dev, "ready")
            nodes = json.loads((directory / "cluster.json").read_text())["nodes"]
            yield [Node(node["name"], node["endpoint"], node["pid"], Path(node["dir"])) for node in nodes]
        finally:
            dev.terminate()


def environment(node: Node, **variables: object) -> dict[str, str]:
    """Returns the environment of a process on the machine of `node`."""
    own = {"CAIRN_ENDPOINTS": node.endpoint, "PYTHONPATH": PACKAGE / "src", "PYTHONUNBUFFERED": 1, "OMP_NUM_THREADS": 1}
    return {**os.environ, **{key: str(value) for key, value in {**own, **variables}.items()}}


@contextmanager
def started(line: list[object], env: dict[str, str], cwd: Path | None = None) -> Iterator[subprocess.Popen[str]]:
    """Runs a command with pipes, and kills it and its children when the block ends."""
    pipe = subprocess.PIPE
    arguments = [str(argument) for argument in line]
    with subprocess.Popen(
        arguments, env=env, cwd=cwd, stdin=pipe, stdout=pipe, text=True, start_new_session=True
    ) as process:
        try:
            yield process
        finally:
            kill(process)


def python(node: Node, code: str):
    """Runs Python code on the machine of `node`, as `started` does."""
    return started([sys.executable, "-c", code], environment(node))


def kill(process: subprocess.Popen[str]) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def read_until(process: subprocess.Popen[str], start: str) -> str:
    """Returns the output of a process up to the first line with this start."""
    lines = []
    for line in process.stdout:
        lines.append(line)
        if line.startswith(start):
            return "".join(lines)
    pytest.fail(f"the output ended before {start!r}: {lines}")


def output_of(process: subprocess.Popen[str]) -> str:
    """Returns the remaining output of a process, which must succeed."""
    output = process.stdout.read()
    assert process.wait() == 0, output
    return output


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.05)


@contextmanager
def fails(code: str, match: str | None = None) -> Iterator[pytest.ExceptionInfo[cairnstore.Error]]:
    """Expects an error with this code and a hint."""
    with pytest.raises(cairnstore.Error, match=match) as caught:
        yield caught
    assert caught.value.code == code, caught.value
    assert caught.value.hint


def code_blocks(page: Path) -> list[str]:
    return re.findall(r"^```python\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL)


def put(client: cairnstore.Client, name: str, content: bytes, **options) -> None:
    with client.create(name, **options) as file:
        file.write(content)


def get(client: cairnstore.Client, name: str, **which) -> bytes:
    with client.open(name, **which) as file:
        return file.read()
