"""One task of the step: the node of its machine, and its command."""

from __future__ import annotations

import json
import logging
import math
import os
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from .._error import Error, ignoring
from .._executables import find
from .._node import START_SECONDS_MAX, Node, address, polling
from ._markers import Markers
from ._shared import Shared

log = logging.getLogger("cairnstore")

#: The signals that stop the command.
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
#: The signals that are only passed on to the command, as for `sbatch --signal`.
USER_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2)
#: Seconds that the other tasks get to restore the cluster and to join it.
SETUP_SECONDS_MAX = 900
#: Seconds for the uploads at the end of a step, and after the failure of a node.
UPLOAD_SECONDS_MAX = 3600
RESCUE_SECONDS_MAX = 60
#: Seconds that the other tasks get to remove their data directories.
CLEAN_UP_SECONDS_MAX = 10
#: Seconds between two checks for a reason to stop the command.
CHECK_SECONDS = 0.5
#: The name of the key with which nodes join.
JOIN_KEY = "slurm-join"


@dataclass(frozen=True)
class Options:
    shared: Path
    scratch: Path | None
    address: str | None
    grace: float
    settings: dict[str, str]
    command: list[str]


class Task:
    def __init__(self, options: Options) -> None:
        self._options = options
        self._rank = _number("SLURM_PROCID")
        self._tasks = _number("SLURM_STEP_NUM_TASKS")
        self._machine = _number("SLURM_NODEID")
        self._machines = _number("SLURM_STEP_NUM_NODES")
        self._runs_node = _number("SLURM_LOCALID") == 0
        step = f"{_number('SLURM_JOB_ID')}.{os.environ.get('SLURM_RESTART_COUNT', 0)}.{_number('SLURM_STEP_ID')}"
        self._markers = Markers(options.shared / "steps" / f"step-{step}")
        scratch = options.scratch or Path(tempfile.gettempdir())
        # Slurm may signal every process of the step, and the node must outlast the command's last save.
        self._node = Node(scratch / f"cairn-{step}-{secrets.token_hex(4)}", STOP_SIGNALS + USER_SIGNALS)
        self._shared = Shared(options.shared, self._node)
        self._command: subprocess.Popen[bytes] | None = None
        self._is_stopping = False
        self._has_sent_sigterm = False

    def run(self) -> int:
        """Runs the task, and returns the exit code of its command."""
        for number in STOP_SIGNALS + USER_SIGNALS:
            signal.signal(number, self._on_signal)
        with ExitStack() as resources:
            resources.callback(self._leave)
            try:
                if self._rank == 0:
                    resources.enter_context(self._shared.locked())
                resources.callback(shutil.rmtree, self._node.directory, ignore_errors=True)
                resources.callback(self._node.stop)
                status = self._run_command(self._set_up())
                self._finish()
            except (Error, OSError) as error:
                self._give_up(error)
                raise
        return status

    def _set_up(self) -> dict[str, str]:
        """Waits until the cluster is complete, and returns the environment of the command."""
        if self._runs_node:
            self._start_node()
        if self._rank == 0:
            self._admit_nodes()
        self._wait_in_setup("ready")
        # The nodes end with the job, so a save is durable only in global storage.
        environment = {
            "CAIRNSTORE_ACK": "global",
            **os.environ,
            **json.loads(self._markers.read(f"node-{self._machine}")),
        }
        # The command may be `cairn run`, from an environment that is not activated.
        environment["PATH"] = os.pathsep.join([*os.get_exec_path(), os.path.dirname(find("cairn"))])
        return environment

    def _start_node(self) -> None:
        node = self._node
        node.directory.mkdir(mode=0o700, parents=True)
        host = self._options.address or socket.gethostname()
        settings = {**self._shared.settings(), "node.advertise": host, **self._options.settings}
        if self._rank != 0:
            self._wait_in_setup("seed")
        node.configure(f"n{self._machine}", self._options.address or "0.0.0.0", settings)
        if self._rank == 0:
            node.create_cluster()
        else:
            node.join(self._markers.read("seed"), self._markers.directory / "join.key")
        node.start()
        variables = {"CAIRN_ENDPOINTS": address(settings["node.advertise"], node.port), "CAIRN_KEY": str(node.key)}
        self._markers.write(f"node-{self._machine}", json.dumps(variables))

    def _admit_nodes(self) -> None:
        """Restores the cluster, and lets the other nodes join with a key that is valid only meanwhile."""
        self._shared.take_over()
        self._markers.remove_earlier_steps()
        # The backup of a killed step may still have its key.
        with ignoring("not_found"):
            self._node.cairn("key", "rm", JOIN_KEY)
        (key,) = self._node.cairn("key", "new", JOIN_KEY, "--may=join", "--for=1h")
        self._markers.write("join.key", key["key"])
        self._markers.write("seed", json.loads(self._markers.read(f"node-{self._machine}"))["CAIRN_ENDPOINTS"])
        self._wait_in_setup(*(f"node-{machine}" for machine in range(self._machines)))
        hint = "allow TCP between the job's machines, or pass --address"
        for _ in polling(START_SECONDS_MAX, "the nodes have not reached each other", hint):
            if all(node["state"] == "up" for node in self._node.cairn("node", "ls")):
                break
        self._node.cairn("key", "rm", JOIN_KEY)
        self._markers.write("ready")

    def _wait_in_setup(self, *markers: str) -> None:
        def check() -> None:
            self._check()
            if self._is_stopping:
                raise Error("interrupted", "the job was stopped before its command started", "submit it again")

        check()
        self._markers.wait(markers, SETUP_SECONDS_MAX, check)

    def _run_command(self, environment: dict[str, str]) -> int:
        # The command inherits the descriptors that Slurm has opened for MPI.
        command = self._command = subprocess.Popen(self._options.command, env=environment, close_fds=False)
        try:
            while command.poll() is None and not self._is_stopping and "stop" not in self._markers.present():
                self._check()
                with suppress(subprocess.TimeoutExpired):
                    command.wait(CHECK_SECONDS)
        finally:
            self._terminate_command()
            try:
                command.wait(self._options.grace)
            except subprocess.TimeoutExpired:
                log.warning("killing the command, which has not ended within %g s", self._options.grace)
                command.kill()
        status = command.wait()
        if status != 0:
            self._markers.write("stop")
        return status if status >= 0 else 128 - status

    def _finish(self) -> None:
        """Keeps the node running for the other tasks and the uploads. The job's time limit bounds the waits."""
        self._markers.write(f"done-{self._rank}")
        if self._rank == 0:
            self._markers.wait(self._of_all_tasks("done"), math.inf, self._check)
            self._shared.flush(UPLOAD_SECONDS_MAX)
            self._markers.write("flushed")
        self._markers.wait(["flushed"], math.inf, self._check)

    def _give_up(self, error: Exception) -> None:
        """Reports a failure to the other tasks, and lets the remaining nodes upload their versions."""
        seconds = self._options.grace + RESCUE_SECONDS_MAX
        with suppress(Error, OSError):
            if "failed" not in self._markers.present():
                self._markers.write("failed", f"task {self._rank} has failed: {getattr(error, 'message', error)}")
            if "ready" not in self._markers.present():
                return
            self._markers.write(f"done-{self._rank}")
            if self._rank == 0:
                self._markers.wait(self._of_all_tasks("done"), seconds)
                self._node.check()
                self._shared.flush(RESCUE_SECONDS_MAX)
                self._markers.write("flushed")
        # If the node of task 0 has died, the marker never appears, and the uploads get the whole time.
        with suppress(Error, OSError):
            self._markers.wait(["flushed"], seconds)

    def _leave(self) -> None:
        """Waits for the clean-up of all tasks, which the first exit would interrupt under --kill-on-bad-exit."""
        with suppress(Error, OSError):
            self._markers.write(f"clean-{self._rank}")
            self._markers.wait(self._of_all_tasks("clean"), CLEAN_UP_SECONDS_MAX)

    def _check(self) -> None:
        """Raises if this task's node or another task has failed."""
        self._node.check()
        if "failed" in self._markers.present():
            raise Error("unavailable", self._markers.read("failed"), "see the error of that task")

    def _terminate_command(self) -> None:
        if self._command and not self._has_sent_sigterm:
            self._has_sent_sigterm = True
            self._command.terminate()

    def _of_all_tasks(self, marker: str) -> set[str]:
        return {f"{marker}-{rank}" for rank in range(self._tasks)}

    def _on_signal(self, number: int, _frame: object) -> None:
        if number in STOP_SIGNALS:
            self._is_stopping = True
            self._terminate_command()
        elif self._command:
            self._command.send_signal(number)


def _number(variable: str) -> int:
    value = os.environ.get(variable, "")
    if not value.isdecimal():
        raise Error("invalid", f"this is no task of a Slurm step: {variable} is {value!r}", "start it with `srun`")
    return int(value)
