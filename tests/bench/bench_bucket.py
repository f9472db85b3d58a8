"""Runs Cairn and Litestream at the same time, on equal databases with equal writers."""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import database
import lag
import store
from processes import cpu_seconds, memory_mib, output
from replicators import Cairn, Litestream, Replicator
from results import Result
from settings import MIB, Scale

# Litestream compacts its first whole copy again at the next multiple of five minutes on the clock.
COMPACTION_INTERVAL_SECONDS = 300
COMPACTION_SECONDS = 10


def avoid_compaction(seconds: int) -> None:
    """Waits for a period without that compaction, so that the time of day does not decide Litestream's CPU time."""
    until_end = (COMPACTION_SECONDS - time.time()) % COMPACTION_INTERVAL_SECONDS
    if until_end < seconds + COMPACTION_SECONDS:
        time.sleep(until_end)


def compare(title: str, unit: str, values: list[float]) -> Result:
    cairn, litestream = values
    return Result(f"SQLite to a bucket: {title}", unit, [cairn], "Litestream", [litestream])


def cpu_per_minute(tools: list[Replicator], seconds: int) -> list[float]:
    before = [cpu_seconds(tool.pids()) for tool in tools]
    time.sleep(seconds)
    return [(cpu_seconds(tool.pids()) - earlier) * 60 / seconds for tool, earlier in zip(tools, before, strict=True)]


def sqlite(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    os.environ.update(store.ENVIRONMENT, CAIRN_GLOBAL_KEY=output(["cairn", "global", "key"]))
    port = store.start(cleanup)
    database.create(Cairn.path, scale.sqlite_mib)
    shutil.copy(Cairn.path, Litestream.path)
    tools = [Cairn(cleanup, port), Litestream(cleanup, port)]
    for tool in tools:
        tool.process.wait_until(tool.arrivals)
    time.sleep(scale.bucket_warmup_seconds)
    avoid_compaction(scale.bucket_seconds)

    begun = time.monotonic()
    cpu = cpu_per_minute(tools, scale.bucket_seconds)
    ended = time.monotonic()
    minutes = (ended - begun) / 60
    yield compare("CPU time", "s/min", cpu)
    yield compare("memory", "MiB", [memory_mib(tool.pids()) for tool in tools])
    yield compare("PUT and LIST", "/min", [tool.puts_and_lists(begun, ended) / minutes for tool in tools])
    yield compare("uploaded changes", "MiB/min", [tool.uploaded_bytes(begun, ended) / MIB / minutes for tool in tools])

    database.STOP_FILE.touch()
    for tool in tools:
        tool.process.wait_until(Path(f"{tool.path}.done").exists)
    time.sleep(scale.bucket_warmup_seconds / 2)
    avoid_compaction(scale.bucket_seconds)
    yield compare("CPU time with an idle program", "s/min", cpu_per_minute(tools, scale.bucket_seconds))
    for tool in tools:
        tool.process.stop()
    yield compare("lag", "s", [lag.median(tool, begun, ended, scale.lag_samples) for tool in tools])
    for tool in tools:
        output(tool.restore_command(f"restored-{tool.path}"))
        database.check_restore(f"restored-{tool.path}", tool.path)
