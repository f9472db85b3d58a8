"""Starts, awaits and stops child processes."""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import settings

POLL_SECONDS = 0.2


def output(command: list[str], accepted: tuple[int, ...] = (0,)) -> str:
    """Runs a command and returns its output. Fails unless its exit code is accepted."""
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode not in accepted:
        raise RuntimeError(f"{' '.join(command)} exited with {result.returncode}: {result.stderr}")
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

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + settings.TIMEOUT
        while not condition():
            self.check_running()
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self.name} is not ready after {settings.TIMEOUT} s")
            time.sleep(POLL_SECONDS)

    def wait(self) -> None:
        if self._child.wait(settings.TIMEOUT) != 0:
            raise RuntimeError(f"{self.name} exited with {self._child.returncode}")

    def stop(self) -> None:
        self.check_running()
        self._child.terminate()
        self.wait()

    def kill(self) -> None:
        if self._child.poll() is None:
            for pid in tree(self.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self._child.wait()
