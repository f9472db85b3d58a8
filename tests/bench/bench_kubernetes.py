"""PostgreSQL as a StatefulSet in the Kubernetes lab. The lab's cases do the work, and print the figures."""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from processes import EXIT_UNSUPPORTED, UnsupportedError
from results import Result
from settings import TIMEOUT_SECONDS, Scale

SCRIPTS = Path(__file__).resolve().parents[1] / "kubernetes"
# The lab installs its programs with the user's settings and cache, which a workspace hides.
USER_ENVIRONMENT = dict(os.environ)
# Longest time for a case, including the start of the lab.
CASE_TIMEOUT_SECONDS = 3 * TIMEOUT_SECONDS
# The lab's names for its storage classes, and the manual's.
CLASSES = {"cuts": "default class", "sync": "`sync`"}
FAULTS = {"postgres_drain": "drained", "postgres_kill": "killed"}


def postgres(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    lab = Lab(cleanup, scale)
    rates = lab.run("pgbench")
    host = figure(rates, "host: transactions/s")
    for name, title in CLASSES.items():
        samples = figure(rates, f"{name}: transactions/s")
        yield Result(f"pgbench in a pod, {title}", "/s", samples, "host directory", host, better="higher")
    for case, fault in FAULTS.items():
        times = lab.run(case)
        for name, title in CLASSES.items():
            yield Result(f"Pod's move off a {fault} host, {title}", "s", figure(times, f"{name}: resumes after"))


class Lab:
    """A lab that starts with its first case. `cleanup` deletes it."""

    def __init__(self, cleanup: ExitStack, scale: Scale) -> None:
        self._directory = Path("lab").resolve()
        self._environment = USER_ENVIRONMENT | {
            "CAIRN_TEST_DATABASES": " ".join(CLASSES),
            "CAIRN_TEST_ROUNDS": str(scale.slow_rounds),
            "CAIRN_TEST_INTERVALS": str(scale.volume_saves),
        }
        cleanup.callback(self._delete)

    def run(self, case: str) -> str:
        """Runs a case, and returns its output."""
        programs = Path(shutil.which("cairn") or "cairn").parent
        command = [str(SCRIPTS / "run"), "--lab", str(self._directory), str(programs), case]
        log = Path(f"{case}.log")
        with log.open("w") as file:
            script = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                env=self._environment,
                start_new_session=True,
            )
        try:
            code = script.wait(CASE_TIMEOUT_SECONDS)
        finally:
            # An interrupted case must not start hosts while the lab is deleted.
            if script.poll() is None:
                os.killpg(script.pid, signal.SIGKILL)
                script.wait()
        if code == EXIT_UNSUPPORTED:
            raise UnsupportedError(log.read_text().strip())
        if code != 0:
            raise RuntimeError(f"the case {case} exited with {code}:\n{log.read_text()}")
        return log.read_text()

    def _delete(self) -> None:
        if (self._directory / "state").exists():
            command = [str(SCRIPTS / "lab"), "reset", str(self._directory)]
            subprocess.check_call(command, env=self._environment, timeout=TIMEOUT_SECONDS)


def figure(output: str, name: str) -> list[float]:
    """Returns the numbers that a case has printed for this figure."""
    found = re.search(rf"^ +{re.escape(name)}: ([\d. ]+)", output, re.MULTILINE)
    if not found:
        raise RuntimeError(f"the case has not printed the figure {name!r}")
    return [float(number) for number in found[1].split()]
