"""A writer under `--sync`: the time of its writes, and of its takeover."""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import writers
from bench_saves import bench, samples
from dev_cluster import Agent, Cluster
from processes import workspace
from results import Result
from settings import MIB, TIMEOUT_SECONDS, Scale

STATE_MIB = 16


def start_writer(cluster: Cluster, node: str, flags: str, seconds: int) -> Agent:
    program = writers.command("synced", f"state-{node}/data", str(seconds))
    return cluster.agent(node, "app", f"state-{node}/", f"--sync --every 1s {flags}", program)


def start_owner(cluster: Cluster, node: str, flags: str, seconds: int) -> Agent:
    Path(f"state-{node}").mkdir()
    Path(f"state-{node}/data").write_bytes(os.urandom(STATE_MIB * MIB))
    agent = start_writer(cluster, node, flags, seconds)
    agent.wait_until(writers.ROUNDS_FILE.exists)
    return agent


def write(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    cluster = Cluster(cleanup)
    agent = start_owner(cluster, "n1", "--lease 30s", scale.round_seconds)
    put_ms: list[float] = []
    for _ in range(scale.rounds):
        os.kill(agent.pid, signal.SIGUSR2)
        agent.wait_until(lambda: len(writers.medians_ms()) > len(put_ms))
        # This makes four measurements, of which only the last is used.
        report = bench("small --size 4KiB --clients 1 --replicas 0 --seconds 1")
        put_ms.append(samples(report, "etcd_one_client_p50_ms")[1])
    yield Result("A synced write of 4 KiB under `--sync`", "ms", writers.medians_ms(), "etcd", put_ms)
    agent.stop()
    cluster.check_saved("app", "state-n1")


def takeover(_: ExitStack, scale: Scale) -> Iterator[Result]:
    seconds = [lose_leader(scale) for _ in range(scale.slow_rounds)]
    yield Result("Takeover under `--sync`, with a lease of 5 s", "s", seconds)


def lose_leader(scale: Scale) -> float:
    """Kills the leader with its busy writer, and returns the seconds until the standby has started its program."""
    with workspace() as cleanup:
        cluster = Cluster(cleanup)
        leader = cluster.leader()
        flags = "--standby --lease 5s"
        owner = start_owner(cluster, leader, flags, TIMEOUT_SECONDS)
        standby = start_writer(cluster, "n2" if leader == "n1" else "n1", flags, TIMEOUT_SECONDS)
        standby.wait_for("applied")
        os.kill(owner.pid, signal.SIGUSR2)
        time.sleep(scale.round_seconds)
        killed = time.monotonic()
        cluster.kill(leader, owner)
        standby.wait_for("started")
        seconds = time.monotonic() - killed
        standby.stop()
    return seconds
