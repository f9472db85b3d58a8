"""Runs Cairn and Litestream at the same time, on equal databases with equal writers."""

import shutil
import time
from contextlib import ExitStack
from pathlib import Path

import database
import lag
import processes
import proxy
import settings
import store
import table
import usage
from replicators import Cairn, Litestream, Replicator


def measure(cleanup: ExitStack, interval: int = 1, kind: str = "text", tps: int = settings.TPS) -> None:
    port = store.start(cleanup)
    database.create(Cairn.path, kind, settings.SQLITE_MIB)
    shutil.copy(Cairn.path, Litestream.path)
    mib = Path(Cairn.path).stat().st_size / table.MIB
    peer = f"Litestream {processes.output(['litestream', 'version'])}"
    table.row(f"**SQLite, {mib:.0f} MiB of {kind} rows, {tps} transactions a second, every {interval} s**", peer=peer)
    tools = [Cairn(cleanup, port, interval, kind, tps), Litestream(cleanup, port, interval, kind, tps)]
    for tool in tools:
        tool.process.wait_until(tool.arrivals)
    time.sleep(settings.WARMUP)

    for tool in tools:
        tool.meter.begin()
    begun = time.monotonic()
    time.sleep(settings.DURATION)
    ended = time.monotonic()
    for tool in tools:
        tool.process.check_running()
    print_traffic(tools, begun, ended)
    print_usage(tools, (ended - begun) / 60)

    database.STOP_FILE.touch()
    for tool in tools:
        tool.process.wait_until(Path(f"{tool.path}.done").exists)
        tool.process.stop()
    if tps:
        commits = [sum(begun <= at < ended for at in database.commit_times(tool.path)) for tool in tools]
        table.compare("transactions", "a second", (count / (ended - begun) for count in commits))
    if tps and settings.LAG_SAMPLES:
        table.compare("median lag", "s", (lag.median(tool, begun, ended) for tool in tools))
    restores = [restore(tool) for tool in tools]
    table.compare("restore: bytes downloaded", "MiB", (downloaded for downloaded, _ in restores))
    table.compare("restore: CPU", "s", (cpu for _, cpu in restores))


def print_traffic(tools: list[Replicator], begun: float, ended: float) -> None:
    minutes = (ended - begun) / 60
    traffic = [tool.proxy.between(begun, ended) for tool in tools]
    proxy.print_traffic(traffic, minutes)
    # One whole copy outweighs minutes of changes, and the time of day decides whether a run includes one.
    changes = [
        [request for request in tool.proxy.between(begun, ended) if not tool.whole_key.search(request.key)]
        for tool in tools
    ]
    if proxy.uploaded_mib(changes[0] + changes[1]) < proxy.uploaded_mib(traffic[0] + traffic[1]):
        table.compare("… without whole copies", "MiB/min", (proxy.uploaded_mib(each) / minutes for each in changes))


def print_usage(tools: list[Replicator], minutes: float) -> None:
    cpu = [tool.meter.cpu_per_minute(minutes) for tool in tools]
    table.compare("CPU", "s/min", (sum(roles.values()) for roles in cpu))
    table.breakdown("s/min", cpu[0])
    peaks = [tool.meter.peak_mib() for tool in tools]
    table.compare("peak memory", "MiB", (sum(roles.values()) for roles in peaks))
    table.breakdown("MiB", peaks[0])
    peaks = [tool.meter.peak_mib(with_warmup=True) for tool in tools]
    table.compare("peak memory since the writer's start", "MiB", (sum(roles.values()) for roles in peaks))


def restore(tool: Replicator) -> tuple[float, float]:
    """Restores and checks the newest version. Returns the downloaded MiB and the CPU seconds."""
    out = f"restored-{tool.path}"
    begun = time.monotonic()
    cpu = usage.cpu_of_command(tool.restore_command(out))
    downloaded = sum(request.downloaded for request in tool.proxy.between(begun, time.monotonic()))
    database.check_restore(out, tool.path)
    return downloaded / table.MIB, cpu
