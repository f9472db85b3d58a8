"""The work of the nodes in a large cluster, and in a cluster with many names."""

import math
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

from dev_cluster import Agent, Cluster
from processes import cpu_seconds, output, workspace
from results import Result
from settings import TIMEOUT_SECONDS, Scale

# The nodes' directories are in memory, because real nodes do not share a disk.
IN_MEMORY = "/dev/shm"
NODES_PER_APPLICATION = 10
SCRAPE_INTERVAL_SECONDS = 5
SCRAPES_PER_ROUND = 40
APPEND_NODE_NAME = 'while :; do echo "$0" >> "$CAIRN_STATE"; sleep 10; done'


def get(cluster: Cluster, node: str, route: str) -> None:
    with urlopen(f"http://{cluster.nodes[node]['http']}{route}", timeout=TIMEOUT_SECONDS) as response:
        response.read()


def start_applications(cluster: Cluster, count: int, lease: str) -> Agent:
    """Starts applications with a standby each. Returns the first one's agent on n1, whose standby is on n2."""

    def start(app: int, offset: int) -> Agent:
        node = f"n{(2 * app + offset) % len(cluster.nodes) + 1}"
        program = ["sh", "-c", APPEND_NODE_NAME, node]
        return cluster.agent(node, f"app/{app}", f"state-{app}-{node}", f"--standby --lease {lease}", program)

    owners = [start(app, 0) for app in range(count)]
    cluster.repeat("apps", until=lambda report: sum(bool(app["head"]) for app in report["apps"]) == count)
    for app in range(count):
        start(app, 1)
    cluster.repeat("apps", until=lambda report: all(a["state"] == "running" and a["standbys"] for a in report["apps"]))
    return owners[0]


def sent_messages(pid: int) -> dict[str, int]:
    """Returns the number of TCP segments with data that a process has sent on each of its connections."""
    return {
        " ".join(line.split()[3:5]): int(found[1])
        for line in output(["ss", "-HOtinp"]).splitlines()
        if f"pid={pid}," in line and (found := re.search(r" data_segs_out:(\d+)", line))
    }


def measure_leader(cluster: Cluster, seconds: int) -> Iterator[Result]:
    size = len(cluster.nodes)
    leader = cluster.leader()
    pid = cluster.nodes[leader]["pid"]
    # `ss` takes seconds in a large cluster, so the messages have a period of their own.
    sent_before = sent_messages(pid)
    begun = time.monotonic()
    cpu_before = cpu_seconds([pid])
    for count, node in enumerate(list(cluster.nodes) * (seconds // SCRAPE_INTERVAL_SECONDS), start=1):
        get(cluster, node, "/metrics")
        time.sleep(max(0, begun + count * SCRAPE_INTERVAL_SECONDS / size - time.monotonic()))
    share = (cpu_seconds([pid]) - cpu_before) / (time.monotonic() - begun)
    sent = sum(count - sent_before.get(connection, 0) for connection, count in sent_messages(pid).items())
    rate = sent / (time.monotonic() - begun)
    if cluster.leader() != leader:
        raise RuntimeError(f"the leader of {size} nodes has changed during the measurement")
    yield Result(f"Leader of {size} nodes: share of a core", "%", [100 * share])
    yield Result(f"Leader of {size} nodes: messages", "/s", [rate])


def check_failover(cluster: Cluster, owner: Agent) -> None:
    cluster.cairn("cluster", "health")
    cluster.kill("n1", owner)
    state = Path("state-0-n2")
    cluster.wait_until(lambda: state.exists() and "n2" in state.read_text().split())
    if "n1" not in state.read_text().split():
        raise RuntimeError("the standby has started without the state")


def nodes(_: ExitStack, scale: Scale) -> Iterator[Result]:
    for size in scale.cluster_sizes:
        with workspace(IN_MEMORY) as cleanup:
            cluster = Cluster(cleanup, size - 1, storage_nodes=1)
            # Each renewal goes to every node, so the lease is long enough for one machine to carry that.
            owner = start_applications(cluster, math.ceil(size / NODES_PER_APPLICATION), lease="15s")
            # The nodes connect to each other meanwhile.
            time.sleep((scale.cluster_seconds + size) / 2)
            yield from measure_leader(cluster, scale.cluster_seconds)
            check_failover(cluster, owner)


def scrape(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    cluster = Cluster(cleanup.enter_context(workspace(IN_MEMORY)))
    cluster.cairn("bench", "fill", "idle/", f"--segments={scale.names}", "--replicas=0")
    start_applications(cluster, scale.applications, lease="30s")
    pids = [node["pid"] for node in cluster.nodes.values()]
    cpu_ms = []
    for _ in range(scale.rounds):
        before = cpu_seconds(pids)
        for _ in range(SCRAPES_PER_ROUND):
            get(cluster, "n2", "/metrics")
        cpu_ms.append(1000 * (cpu_seconds(pids) - before) / SCRAPES_PER_ROUND)
    yield Result(f"CPU time of a scrape, with {scale.names:,} names and {2 * scale.applications} agents", "ms", cpu_ms)

    check_reports(cluster)
    cluster.kill("n3")
    cluster.repeat("node", "ls", until=lambda report: report["nodes"][2]["state"] == "down")
    check_reports(cluster)


def check_reports(cluster: Cluster) -> None:
    cluster.cairn("apps")
    for route in ("/", "/page.json", "/page.json?search=nothing", "/metrics"):
        get(cluster, "n2", route)
