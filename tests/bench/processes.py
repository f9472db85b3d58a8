"""Starts, awaits and stops child processes, and gives them a directory to work in."""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from settings import TIMEOUT_SECONDS

POLL_SECONDS = 0.2
# After a failure, the ends of the most recently written logs are printed.
LOGS_SHOWN = 8
LOG_LINES_SHOWN = 15
# Exit code of the project's scripts for a machine that cannot run them.
EXIT_UNSUPPORTED = 77


class CommandError(RuntimeError):
    """A command has exited with a code other than 0."""


class UnsupportedError(RuntimeError):
    """This machine cannot run a workload."""


def output(command: list[str]) -> str:
    """Runs a command and returns its output."""
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if result.returncode != 0:
        raise CommandError(f"{' '.join(command)} exited with {result.returncode}: {result.stdout}{result.stderr}")
    return result.stdout.strip()


def tree(pid: int, without: int | None = None) -> list[int]:
    """Returns a process and its descendants, except for the process `without` and its descendants."""
    if pid == without:
        return []
    children: list[str] = []
    # A process or a thread can exit at any time.
    with suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                children += (thread / "children").read_text().split()
    return [pid, *(descendant for child in children for descendant in tree(int(child), without))]


def memory_mib(pids: list[int]) -> float:
    """Returns the proportional set size, which divides each shared page among its processes."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024


def cpu_seconds(pids: list[int]) -> float:
    """Returns the user and system time of processes and of their reaped children."""
    ticks = 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def io_bytes(pids: list[int]) -> int:
    """Returns the bytes that processes and their reaped children have read and written, including those from caches."""
    lines = (line.split() for pid in pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(value) for key, value in lines if key in ("rchar:", "wchar:"))


@contextmanager
def workspace(parent: str | None = None) -> Iterator[ExitStack]:
    """Enters a temporary directory and replaces the environment, so that no tool finds the user's cluster or keys."""
    with ExitStack() as cleanup:
        directory = os.path.realpath(tempfile.mkdtemp(prefix="bench-", dir=parent))
        cleanup.callback(remove_workspace, directory)
        cleanup.callback(enter, os.getcwd(), dict(os.environ))
        paths = {"HOME": directory, "TMPDIR": directory, "CAIRN_RUNTIME_DIR": f"{directory}/run"}
        enter(directory, {"PATH": os.environ["PATH"], **paths})
        try:
            yield cleanup
        except Exception:
            for log in sorted(Path(directory).glob("*.log"), key=os.path.getmtime)[-LOGS_SHOWN:]:
                lines = log.read_text(errors="replace").splitlines()
                print(f"-- {log.name}", *lines[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)
            raise


def enter(directory: str, environment: dict[str, str]) -> None:
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)


def remove_workspace(directory: str) -> None:
    # A killed agent leaves its mount behind.
    for mount in output(["findmnt", "--list", "--noheadings", "--output", "TARGET"]).splitlines():
        if mount.startswith(f"{directory}/"):
            with suppress(CommandError):
                output(["fusermount3", "-uz", mount])
    # A killed process may still be writing.
    wait_until(lambda: output(["rm", "-rf", directory]) == "", f"the removal of {directory}")


def wait_until(condition: Callable[[], object], subject: str) -> None:
    """Polls a condition. It counts as false if one of its commands fails."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    failure = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except CommandError as error:
            failure = error
        time.sleep(POLL_SECONDS)
    raise TimeoutError(f"gave up waiting for {subject} after {TIMEOUT_SECONDS} s") from failure


class Process:
    """A background process that logs to NAME.log. `cleanup` kills it with its descendants."""

    def __init__(self, cleanup: ExitStack, name: str, command: list[str]) -> None:
        self.name = name
        with open(f"{name}.log", "ab") as log:
            self._child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.pid = self._child.pid
        cleanup.callback(self.kill)

    def check_running(self) -> None:
        if self._child.poll() is not None:
            raise RuntimeError(f"{self.name} exited early with {self._child.returncode}")

    def log(self) -> str:
        return Path(f"{self.name}.log").read_text(errors="replace")

    def wait_until(self, condition: Callable[[], object]) -> None:
        def is_met() -> object:
            self.check_running()
            return condition()

        wait_until(is_met, self.name)

    def wait_for_success(self, command: list[str]) -> None:
        self.wait_until(lambda: output(command) is not None)

    def wait(self) -> None:
        if self._child.wait(TIMEOUT_SECONDS) != 0:
            raise RuntimeError(f"{self.name} exited with {self._child.returncode}")

    def stop(self, stop_signal: int = signal.SIGTERM) -> None:
        self.check_running()
        self._child.send_signal(stop_signal)
        self.wait()

    def kill(self) -> None:
        if self._child.poll() is None:
            for pid in tree(self.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self._child.wait()
