"""Measures the lag: the time from a commit until the store has accepted the first object that contains it.

The method is the same for both tools, and uses none of their logs or time stamps. The writer records the time of each
commit, and the proxy that of each upload, on the same clock. After the run, evenly spaced versions are restored, each
with its predecessor. The difference between the two shows which commits an upload has added.
"""

import statistics
import tempfile
from functools import cache

import database
import processes
from replicators import Replicator


def median(tool: Replicator, begun: float, ended: float, samples: int) -> float:
    """Returns the median lag in seconds, over all commits of the sampled uploads."""

    @cache
    def last_transaction(version: str) -> int:
        with tempfile.TemporaryDirectory(dir=".") as directory:
            processes.output(tool.restore_command(f"{directory}/db", version))
            return database.last_transaction(f"{directory}/db")

    commits = database.commit_times(tool.path)
    arrivals = tool.arrivals()
    candidates = [index for index, (_, at) in enumerate(arrivals) if index > 0 and begun <= at < ended]
    count = min(samples, len(candidates))
    lags: list[float] = []
    for sample in range(count):
        index = candidates[sample * len(candidates) // count]
        previous, _ = arrivals[index - 1]
        version, arrived = arrivals[index]
        lags += [arrived - at for at in commits[last_transaction(previous) : last_transaction(version)]]
    if not lags:
        raise RuntimeError(f"{tool.process.name} uploaded no commit in {ended - begun:.0f} s")
    return statistics.median(lags)
