"""A node that runs as a child of this process, for `local` and `cairnstore.slurm`."""

from __future__ import annotations

import fcntl
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from ._error import Error
from ._executables import INSTALL_HINT, find

#: Seconds that a node gets to start, and a command to finish.
START_SECONDS_MAX = 120
#: Seconds between two checks of a condition.
POLL_SECONDS = 0.1
#: Characters of a program's output that an error quotes.
QUOTED_CHARACTERS_MAX = 1000
#: The ports of a node, as keys of `[listen]`.
PORTS = ("rpc", "data", "http")
LOOPBACK = "127.0.0.1"


def polling(seconds: float, failure: str, hint: str) -> Iterator[None]:
    """Yields at intervals, and raises an `Error` when the time is over."""
    deadline = time.monotonic() + seconds
    while True:
        yield
        if time.monotonic() >= deadline:
            raise Error("unavailable", f"{failure} within {seconds:g} s", hint, retryable=True)
        time.sleep(POLL_SECONDS)


class Node:
    """The node of a data directory, which also holds its configuration and its log.

    Its process, and those of its commands, do not receive the signals in `blocked`.
    """

    start_seconds_max: float = START_SECONDS_MAX

    def __init__(self, directory: Path, blocked: Sequence[signal.Signals] = ()) -> None:
        self.directory = directory
        self.key = directory / "operator.key"
        self.log = directory / "cairnd.log"
        #: The file that a node of `local` keeps locked while it runs.
        self.lock = directory / "local.lock"
        self._configuration = directory / "cairnd.toml"
        self._blocked = blocked
        self._started: Future[subprocess.Popen[bytes]] | None = None
        self._parent = os.getpid()

    @property
    def port(self) -> int:
        """The port for requests."""
        return self._ports()[0]

    def configure(self, name: str, host: str, settings: Mapping[str, str]) -> None:
        """Writes the configuration. The node listens on `host`, and keeps its former ports if they are free."""
        ports = _free_ports(host, self._ports())
        listen = {
            f"listen.{key}": address(LOOPBACK if key == "http" else host, port) for key, port in zip(PORTS, ports)
        }
        values = {"log.level": "warn", "listen.unix": "", **settings, "node.name": name, "node.dir": ".", **listen}
        lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in values.items()]
        self._configuration.write_text("".join(lines), encoding="utf-8")

    def create_cluster(self) -> None:
        """Makes the node the first member of a new cluster, unless it is already a member of one."""
        if not (self.directory / "node.toml").exists():
            self._run("cairnd", ["init", f"--config={self._configuration}"], self.key)

    def attach(self) -> None:
        """Counts this object as a user of the node. That matters only to a node that outlives its parent."""

    def detach(self) -> None:
        """Undoes `attach`."""

    def prepare_alone(self) -> None:
        """Prepares a cluster of one node on loopback."""
        self.configure("local", LOOPBACK, {})
        self.create_cluster()

    def join(self, seed: str, key: Path) -> None:
        self._run("cairnd", ["join", f"--config={self._configuration}", f"--seed={seed}"], key)

    def start(self, inherited: Sequence[int] = ()) -> None:
        """Starts the process, which inherits these descriptors, and waits until it serves requests."""
        self._started = Future()
        threading.Thread(target=self._host, args=(self._started, inherited), name="cairnd", daemon=True).start()
        for _ in polling(self.start_seconds_max, "the node has not started", f"see {self.log}"):
            self.check()
            if self.is_ready():
                return

    def check(self) -> None:
        """Raises the node's last error if its process has exited."""
        if self._started and self._started.result().returncode is not None:
            text = self.log.read_text(errors="replace")
            raise _reported(text) or _crashed("cairnd start", text)

    def is_ready(self) -> bool:
        try:
            return bool(self.cairn("--timeout=1s", "cluster", "status"))
        except Error as error:
            if error.code == "no_program":
                raise
            return False

    def stop(self) -> None:
        """Kills the process, if this process has started it. Everything that it has acknowledged is durable."""
        if self._started and self._parent == os.getpid() and not self._started.exception():
            self._started.result().kill()
            self._started.result().wait()

    def cairn(self, *arguments: str) -> list[Any]:
        """Runs `cairn` as the operator of this node, and returns its documents. The key file has the endpoint."""
        return self._run("cairn", arguments, self.key)

    def _command(self) -> list[str]:
        return ["cairnd", "start", f"--config={self._configuration}", f"--die-with-parent={os.getpid()}"]

    def _variables(self) -> dict[str, str]:
        # The caller's variables describe another node, and would override the configuration.
        return {k: v for k, v in os.environ.items() if not k.startswith("CAIRN_") or k == "CAIRN_RUNTIME_DIR"}

    def _host(self, started: Future[subprocess.Popen[bytes]], inherited: Sequence[int]) -> None:
        # The kernel kills the node when the thread that started it ends, so this thread waits for the node.
        program, *arguments = self._command()
        try:
            with self.log.open("wb") as log:
                process = self._spawn(program, arguments, self.key, log.fileno(), inherited)
        except Exception as error:
            started.set_exception(error)
        else:
            started.set_result(process)
            process.wait()

    def _run(self, program: str, arguments: Sequence[str], key: Path) -> list[Any]:
        # A pipe would stay open in a process that another thread forks meanwhile.
        with tempfile.TemporaryFile() as output:
            with self._spawn(program, arguments, key, output.fileno()) as process:
                try:
                    process.wait(START_SECONDS_MAX)
                except subprocess.TimeoutExpired:
                    message = f"`{program} {arguments[0]}` has not finished within {START_SECONDS_MAX} s"
                    raise Error("unavailable", message, f"see {self.log}", True, "unknown") from None
                finally:
                    process.kill()
            output.seek(0)
            text = output.read().decode(errors="replace")
        # A process that ignores SIGCHLD sees only the status 0.
        if error := _reported(text):
            raise error
        if process.returncode != 0:
            raise _crashed(f"{program} {arguments[0]}", text)
        return [json.loads(line) for line in text.split("\n") if line.startswith("{")]

    def _spawn(
        self, program: str, arguments: Sequence[str], key: Path, output: int, inherited: Sequence[int] = ()
    ) -> subprocess.Popen[bytes]:
        try:
            with _blocking(self._blocked):
                return subprocess.Popen(
                    [find(program), "--output=jsonl", *arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    env={**self._variables(), "CAIRN_KEY": str(key)},
                    pass_fds=inherited,
                    start_new_session=True,
                )
        except OSError as error:
            raise Error("no_program", f"cannot run {program}: {error.strerror}", INSTALL_HINT) from error

    def _ports(self) -> list[int]:
        """Returns the configured ports, or zeros."""
        with suppress(FileNotFoundError):
            found = re.findall(rb'^listen\.\w+ = ".*:(\d+)"$', self._configuration.read_bytes(), re.MULTILINE)
            if len(found) == len(PORTS):
                return [int(port) for port in found]
        return [0] * len(PORTS)


def try_lock(file: IO[bytes], operation: int) -> bool:
    with suppress(BlockingIOError):
        fcntl.flock(file, operation | fcntl.LOCK_NB)
        return True
    return False


def address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _free_ports(host: str, preferred: Sequence[int]) -> list[int]:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    ports = []
    with ExitStack() as probes:
        for port in preferred:
            try:
                probe = socket.create_server((host, port), family=family)
            except OSError:
                probe = socket.create_server((host, 0), family=family)
            ports.append(probes.enter_context(probe).getsockname()[1])
    return ports


@contextmanager
def _blocking(signals: Sequence[signal.Signals]) -> Iterator[None]:
    """Blocks signals in this thread. A child keeps them blocked, even if it installs handlers."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _reported(text: str) -> Error | None:
    """Returns the first error document in a program's output."""
    for line in text.split("\n"):
        if line.startswith('{"error":'):
            error = json.loads(line)["error"]
            hint = error["hint"] or "try again"
            return Error(error["code"], error["message"], hint, error["retryable"], error["outcome"])
    return None


def _crashed(command: str, text: str) -> Error:
    message = f"`{command}` has ended unexpectedly: {text[-QUOTED_CHARACTERS_MAX:].strip() or 'no output'}"
    return Error("internal", message, "check whether it was killed, for example for lack of memory", outcome="unknown")
