"""pgbench against PostgreSQL under an agent, beside PostgreSQL alone or with its own replication."""

import os
import re
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from dev_cluster import Agent, Cluster
from processes import Process, output, workspace
from results import Result
from settings import Scale

# PostgreSQL refuses to run as root. The shared memory of a killed server ends with its namespace.
AS_POSTGRES = ["unshare", "--ipc", "setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
AS_USER = AS_POSTGRES if os.geteuid() == 0 else []
# The ports only name sockets in the working directory.
PORT = 5432
PEER_PORT = 5433
STANDBY_PORTS = (5434, 5435)
CLIENTS = 8
WARMUP_CUTS = 2
# Idle time after a round, so that its last save does not slow the other server.
SETTLE_SECONDS = 1.5


def prepare_workspace() -> None:
    if AS_USER:
        shutil.chown(".", "postgres", "postgres")
    os.environ.update(PGHOST=os.getcwd(), PGPORT=str(PORT), PGUSER="postgres", PGDATABASE="postgres")


def server_command(data: str, port: int = PORT) -> list[str]:
    return ["postgres", "-D", data, f"-p{port}", "-k", os.getcwd(), "-h", "", "-c", "dynamic_shared_memory_type=sysv"]


def start_server(cleanup: ExitStack, data: str, port: int = PORT) -> Process:
    server = Process(cleanup, f"server-{port}", [*AS_USER, *server_command(data, port)])
    server.wait_for_success(["pg_isready", f"--port={port}"])
    return server


def start_agent(cluster: Cluster, node: str, data: str, flags: str) -> Agent:
    return cluster.agent(
        node, "db", f"{data}/", f"--every 1s --stop-signal INT --grace 5m {flags}", server_command(data)
    )


def start_owner(cluster: Cluster, flags: str) -> Agent:
    agent = start_agent(cluster, "n1", "state", f"--lease 30s {flags}")
    agent.wait_for_success(["pg_isready"])
    # Version 1 precedes the start of the server, and the first cut after it takes longer than later ones.
    cluster.repeat("show", "db", until=lambda db: (db["head"] or 0) >= 2)
    return agent


def create_database(cleanup: ExitStack, data: str, pgbench_scale: int, *flags: str) -> None:
    prepare_workspace()
    output([*AS_USER, "initdb", "--no-sync", "-A", "trust", "-U", "postgres", "-D", data, *flags])
    server = start_server(cleanup, data)
    output(["pgbench", "--initialize", "--quiet", f"--scale={pgbench_scale}"])
    server.stop(signal.SIGINT)


def query(statement: str, port: int = PORT) -> str:
    return output(["psql", "--no-psqlrc", "--tuples-only", "--no-align", f"--port={port}", "--command", statement])


def pgbench(seconds: int, clients: int = CLIENTS, port: int = PORT) -> float:
    """Returns the transactions per second of one round."""
    report = output(["pgbench", "--no-vacuum", f"--client={clients}", f"--time={seconds}", f"--port={port}"])
    return float(re.findall(r"^tps = ([\d.]+)", report, re.MULTILINE)[-1])


def warm_up(scale: Scale, port: int = PORT) -> None:
    """Plays a round that does not count, because the first change of each page logs the whole page."""
    output(["sync", "--file-system", "."])
    pgbench(scale.pgbench_seconds // 2, port=port)


def start_replicated_peer(cleanup: ExitStack, data: str) -> None:
    primary = start_server(cleanup, data, PEER_PORT)
    backup = [*AS_USER, "pg_basebackup", f"--port={PEER_PORT}", "--checkpoint=fast", "--write-recovery-conf"]
    for port in STANDBY_PORTS:
        output([*backup, "-D", f"standby-{port}"])
        start_server(cleanup, f"standby-{port}", port)
    query("alter system set synchronous_standby_names = 'first 2 (*)'", PEER_PORT)
    query("select pg_reload_conf()", PEER_PORT)
    standbys = "select count(*) from pg_stat_replication where sync_state = 'sync'"
    primary.wait_until(lambda: query(standbys, PEER_PORT) == "2")


def sync(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    create_database(cleanup, "state", scale.pgbench_scale)
    output(["cp", "-a", "state", "peer"])
    start_replicated_peer(cleanup, "peer")
    cluster = Cluster(cleanup, as_user=AS_USER)
    agent = start_owner(cluster, "--sync")
    for port in (PORT, PEER_PORT):
        warm_up(scale, port)
    for clients, label in ((CLIENTS, f"{CLIENTS} clients"), (1, "1 client")):
        rates: dict[int, list[float]] = {PORT: [], PEER_PORT: []}
        for port in [PORT, PEER_PORT] * scale.slow_rounds:
            time.sleep(SETTLE_SECONDS)
            rates[port].append(pgbench(scale.pgbench_seconds, clients, port))
        title = f"pgbench under `--sync`, {label}"
        yield Result(title, "/s", rates[PORT], "synchronous standbys", rates[PEER_PORT], "higher")
    agent.stop()
    cluster.check_saved("db", "state")


def cuts(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    create_database(cleanup, "first", scale.pgbench_scale)
    rates: dict[str | None, list[float]] = {None: [], "auto": [], "mount": []}
    pauses_ms: dict[str | None, list[float]] = {capture: [] for capture in rates}
    for capture in list(rates) * scale.slow_rounds:
        rate, pauses = round_from_copy(Path("first").resolve(), scale, capture)
        rates[capture].append(rate)
        pauses_ms[capture] += pauses
    for capture, label in (("auto", "default cuts"), ("mount", "`--capture mount`")):
        yield Result(f"pgbench, {label} every second", "/s", rates[capture], "no agent", rates[None], "higher")
        yield Result(f"PostgreSQL's pause under {label}", "ms", pauses_ms[capture])


def round_from_copy(data: Path, scale: Scale, capture: str | None) -> tuple[float, list[float]]:
    """Returns the transactions per second and the pauses of a new server. Without `capture`, it has no agent."""
    seconds = scale.pgbench_seconds
    with workspace() as cleanup:
        prepare_workspace()
        output(["cp", "-a", str(data), "state"])
        if capture is None:
            start_server(cleanup, "state")
            warm_up(scale)
            return pgbench(seconds), []
        cluster = Cluster(cleanup, as_user=AS_USER)
        agent = start_owner(cluster, f"--capture {capture}")

        def is_warm() -> bool:
            warm_up(scale)
            return len(agent.pauses_ms()) >= WARMUP_CUTS

        agent.wait_until(is_warm)
        earlier = len(agent.pauses_ms())
        rate = pgbench(seconds)
        pauses_ms = agent.pauses_ms()[earlier:]
        print(f"{capture}: {len(pauses_ms)} cuts in {seconds} s")
        if failures := agent.events("save_failed"):
            raise RuntimeError(f"a save has failed, which would raise the rate: {failures[0]}")
        agent.stop()
        cluster.check_saved("db", "state")
    return rate, pauses_ms
