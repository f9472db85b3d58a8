"""Runs PostgreSQL under Cairn, while restic backs up the same directory at the same interval.

restic reads the files while they change, so those backups show only its cost and need not be consistent. The restore
that is checked comes from one more backup, after the server has stopped.
"""

import math
import os
import shutil
import time
from contextlib import ExitStack
from pathlib import Path

import proxy
import settings
import store
import table
import usage
from processes import Process, output
from replicators import Cairn

STATE = "postgres/data"
MIB_PER_SCALE = 15
# PostgreSQL refuses to run as root.
IS_ROOT = os.geteuid() == 0
AS_USER = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if IS_ROOT else []
BACKUP = ["restic", "backup", "--quiet", STATE]
# restic exits with 3 if a file is deleted during the backup.
LIVE_BACKUP_CODES = (0, 3)


def measure(cleanup: ExitStack) -> None:
    port = store.start(cleanup)
    own = proxy.Proxy(cleanup, port)
    peer = proxy.Proxy(cleanup, port)
    url = store.cairn_url(own.endpoint)
    os.environ.update(RESTIC_REPOSITORY=f"s3:{peer.endpoint}/{store.BUCKET}/restic", RESTIC_PASSWORD=store.CREDENTIAL)
    create_database(cleanup)
    mib = output(["du", "-sm", STATE]).split()[0]
    title = (
        f"**PostgreSQL, {mib} MiB of files, {settings.TPS} transactions a second, every {settings.SLOW_INTERVAL} s**"
    )
    table.row(title, peer=output(["restic", "version"]).partition(" compiled")[0])
    output(["restic", "init"])
    output(BACKUP)

    agent = start_agent(cleanup, url)
    agent.wait_until(lambda: any(each.completes_object and Cairn.whole_key.search(each.key) for each in own.requests))
    postmaster = int(Path(STATE, "postmaster.pid").read_text().split()[0])
    meter = usage.Meter(cleanup, agent.pid, program=postmaster)
    clients = Process(cleanup, "pgbench", ["pgbench", "--no-vacuum", f"--rate={settings.TPS}", "--time=1000000"])
    back_up_for(settings.WARMUP)

    meter.begin()
    begun = time.monotonic()
    backups = back_up_for(settings.DURATION)
    ended = time.monotonic()
    minutes = (ended - begun) / 60
    cpu = meter.cpu_per_minute(minutes)
    clients.check_running()
    traffic = [own.between(begun, ended), peer.between(begun, ended)]
    stored = [request.key for request in traffic[0] if request.completes_object]
    versions = {found[1] for key in stored if (found := Cairn.version_key.search(key))}
    table.compare("versions", "a minute", [len(versions) / minutes, len(backups) / minutes])
    proxy.print_traffic(traffic, minutes)
    table.compare("CPU", "s/min", [sum(cpu.values()), sum(backups) / minutes])
    table.breakdown("s/min", cpu)

    clients.kill()
    agent.stop()
    check_restores(url)


def server_command() -> list[str]:
    return ["postgres", "-D", STATE, "-k", os.environ["PGHOST"], "-h", ""]


def is_ready() -> bool:
    return "accepting connections" in output(["pg_isready"], accepted=(0, 1, 2))


def create_database(cleanup: ExitStack) -> None:
    home = Path(STATE).parent.resolve()
    home.mkdir()
    if IS_ROOT:
        shutil.chown(home, "postgres", "postgres")
    os.environ.update(PGHOST=str(home), PGUSER="postgres", PGDATABASE="postgres")
    output([*AS_USER, "initdb", "--no-sync", "-A", "trust", "-U", "postgres", "-D", STATE])
    # Other users must not reach the socket of a server that asks for no password.
    home.chmod(0o700)
    server = Process(cleanup, "postgres", [*AS_USER, *server_command()])
    server.wait_until(is_ready)
    output(["pgbench", "--initialize", "--quiet", f"--scale={math.ceil(settings.POSTGRES_MIB / MIB_PER_SCALE)}"])
    server.stop()


def start_agent(cleanup: ExitStack, url: str) -> Process:
    command = ["cairn", "run", "db", "--state", f"{STATE}/", "--to", url, "--every", f"{settings.SLOW_INTERVAL}s"]
    command += ["--stop-signal", "INT", "--grace", "5m"]
    if IS_ROOT:
        command += ["--user", "postgres"]
    agent = Process(cleanup, "cairn", [*command, "--", *server_command()])
    agent.wait_until(is_ready)
    return agent


def back_up_for(seconds: int) -> list[float]:
    """Runs restic once in each interval, and returns the CPU seconds of each backup."""
    backups = []
    deadline = time.monotonic() + seconds
    while (begun := time.monotonic()) < deadline:
        backups.append(usage.cpu_of_command(BACKUP, LIVE_BACKUP_CODES))
        time.sleep(max(0, begun + settings.SLOW_INTERVAL - time.monotonic()))
    return backups


def check_restores(url: str) -> None:
    """Compares each tool's newest version with the files of the stopped server."""
    output(["cairn", "load", "db", "--from", url, "--out", "from-cairn"])
    output(BACKUP)
    output(["restic", "restore", "latest", "--target", "from-restic"])
    for restored in ("from-cairn", f"from-restic/{STATE}"):
        if differences := output(["diff", "--recursive", "--brief", STATE, restored], accepted=(0, 1)):
            raise RuntimeError(f"{restored} differs from {STATE}: {differences}")
