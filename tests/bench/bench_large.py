"""Checks of states that are too large for the tests. They run only when named."""

import os
import re
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import writers
from bench_postgres import AS_USER, create_database, query, start_agent, start_server
from dev_cluster import Agent, Cluster
from processes import Process, output
from results import Result
from settings import MIB, Scale

STANDBY = "--standby --lease 5s"
BUSY_MIB_MAX = 64
FILES_PER_FOLDER = 100
# pgbench ends with its server, so it runs in rounds.
RUN_CLIENTS = "until [ -e finished ]; do pgbench --no-vacuum --client 2 --time 5 || sleep 0.2; done"
COUNT_AND_SUMS = """
    select count(*), sum(delta), (select sum(abalance) from pgbench_accounts),
        (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches)
    from pgbench_history"""


def start_pair(cleanup: ExitStack, scale: Scale) -> tuple[Cluster, dict[str, Agent]]:
    """Starts a large database on n1, and its standby on n2."""
    create_database(cleanup, "state-n1", scale.large_pgbench_scale, "--data-checksums")
    output(["sync", "--file-system", "."])
    cluster = Cluster(cleanup, as_user=AS_USER)
    agents = {"n1": start_agent(cluster, "n1", "state-n1", STANDBY)}
    agents["n1"].wait_until(agents["n1"].pauses_ms)
    agents["n2"] = start_agent(cluster, "n2", "state-n2", STANDBY)
    agents["n2"].wait_for("applied")
    return cluster, agents


def first_version(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    """Measures how long the writes after a takeover stay unsaved, from the start of the server."""
    cluster, agents = start_pair(cleanup, scale)
    Process(cleanup, "clients", ["sh", "-c", RUN_CLIENTS])
    time.sleep(scale.large_seconds / 20)
    owner, standby = roles(cluster)
    cluster.kill(owner, agents[owner])
    agents[standby].wait_for("started")
    started = time.monotonic()
    agents[standby].wait_for("saved", len(agents[standby].events("saved")) + 1)
    yield Result("First version after a takeover", "s", [time.monotonic() - started])


def postgres(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    """Runs pgbench through the loss of a node, its repair and a takeover."""
    cluster, agents = start_pair(cleanup, scale)
    clients = Process(cleanup, "clients", ["sh", "-c", RUN_CLIENTS])
    begun = time.monotonic()

    def run_until(share: float) -> None:
        time.sleep(max(0, begun + share * scale.large_seconds - time.monotonic()))

    run_until(0.2)
    cluster.replace("n3")
    cluster.repeat("show", "db", until=lambda db: db["copies_live"] == 3)
    run_until(0.6)
    yield Result("From a kill to the next server", "s", [lose_owner(cluster, agents)])
    run_until(1)
    Path("finished").touch()
    clients.wait()

    owner, standby = roles(cluster)
    agents[standby].stop()
    agents[owner].stop()
    cluster.check_saved("db", f"state-{owner}")
    committed = sum(map(int, re.findall(r"actually processed: (\d+)", clients.log())))
    yield Result("Lost by takeovers", "transactions", [max(0, committed - check_database(cleanup, "loaded"))])


def roles(cluster: Cluster) -> tuple[str, str]:
    """Returns the owner and the standby. An overloaded machine can cause further takeovers."""
    return ("n1", "n2") if cluster.cairn("show", "db")["owner"] == "n1" else ("n2", "n1")


def lose_owner(cluster: Cluster, agents: dict[str, Agent]) -> float:
    """Kills the owner, and restarts it as a standby. Returns the seconds without a server."""
    owner, standby = roles(cluster)
    cluster.repeat("node", "check", owner)
    killed = time.monotonic()
    cluster.kill(owner, agents[owner])
    cluster.repeat("show", "db", until=lambda db: db["owner"] == standby)
    agents[standby].wait_for_success(["pg_isready"])
    seconds = time.monotonic() - killed
    cluster.restart(owner)
    agents[owner] = start_agent(cluster, owner, f"state-{owner}", STANDBY)
    agents[standby].wait_for_further_cuts(3)
    cluster.repeat("show", "db", until=lambda db: db["copies_live"] == 3)
    return seconds


def check_database(cleanup: ExitStack, data: str) -> int:
    """Fails unless the database is intact. Returns its number of pgbench transactions."""
    output(["pg_checksums", "--check", data])
    server = start_server(cleanup, data)
    output(["pg_amcheck", "--install-missing", "--heapallindexed"])
    count, *sums = query(COUNT_AND_SUMS).split("|")
    if len(set(sums)) != 1:
        raise RuntimeError(f"the sums of pgbench's tables differ: {sums}")
    server.stop(signal.SIGINT)
    return int(count)


def directory(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    """Takes over a directory of many files, with a log and a busy file."""
    busy_mib = min(BUSY_MIB_MAX, scale.large_mib // 2)
    for index in range(scale.large_files):
        path = Path(f"state-n1/{index // FILES_PER_FOLDER}/{index}")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom((scale.large_mib - busy_mib) * MIB // scale.large_files))
    Path("state-n1/busy").write_bytes(os.urandom(busy_mib * MIB))
    cluster = Cluster(cleanup)

    def start(node: str) -> Agent:
        program = writers.command("directory", f"state-{node}")
        return cluster.agent(node, "app", f"state-{node}/", f"--every 1s {STANDBY}", program)

    owner = start("n1")
    owner.wait_for_further_cuts(3)
    standby = start("n2")
    standby.wait_for("applied")
    time.sleep(scale.large_seconds / 20)
    if standby.events("claimed"):
        raise RuntimeError("the standby has taken over before the kill")
    killed = time.monotonic()
    cluster.kill("n1", owner)
    standby.wait_for("started")
    yield Result(f"Takeover of {scale.large_mib} MiB in {scale.large_files:,} files", "s", [time.monotonic() - killed])
    standby.wait_for_further_cuts(2)
    standby.stop()
    output(["diff", "--recursive", "--brief", "--exclude=log", "--exclude=busy", "state-n1", "state-n2"])
    writers.check_directory("state-n2")


def file(_: ExitStack, scale: Scale) -> Iterator[Result]:
    """Restores one file from a directory that serves as a bucket."""
    os.environ["CAIRN_GLOBAL_KEY"] = output(["cairn", "global", "key"])
    Path("bucket").mkdir()
    with open("state", "wb") as state:
        state.writelines(os.urandom(MIB) for _ in range(scale.large_mib))
    output(["cairn", "save", "file", "state", "--to", "./bucket"])
    begun = time.monotonic()
    output(["cairn", "load", "file", "--from", "./bucket", "--out", "loaded"])
    yield Result(f"Restore of {scale.large_mib} MiB", "s", [time.monotonic() - begun])
    output(["cmp", "state", "loaded"])
