"""Measures the stall per save and the time to resume, beside torch's own writer into a local directory.

    python benchmark.py --mebibytes 128 --runs 7

It starts three nodes and two ranks on this machine, in a temporary directory. Each rank saves its own random tensors,
which change completely before each save, or only in 1 % of their bytes. A time is that of the slower rank. Torch syncs
one copy, and Cairn two. A resume includes the claim, and finds the helper process running and the page cache filled.
Cairn's asynchronous save reuses the memory of its previous copy, so the first one has a row of its own. In
that row, both writers start without freed memory, as in a new job.
"""

import argparse
import ctypes
import json
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from cairnstore import Client
from cairnstore.torch import Checkpoint

RANKS = 2
TENSOR_MEBIBYTES = 8
#: Saves of 1 KiB for each run, by the seconds between them.
SMALL_SAVES = {0: 200, 0.2: 10}
#: Pause before each measurement.
SETTLE_SECONDS = 0.3
#: Pause before a measurement that writes to the disk. The nodes delete the previous checkpoint only after 2 s.
DISK_SETTLE_SECONDS = 2.5


class Rank:
    """The state and the measurements of one rank."""

    def __init__(self, mebibytes: int, directory: Path, nodes: list[dict[str, Any]]) -> None:
        self.rank = dist.get_rank()
        self.directory = directory
        self.local_saves = 0
        self.nodes = nodes
        self.checkpoint = self.claim(self.rank)
        self.background = dist.new_group(backend="gloo")
        elements = mebibytes << 18
        self.adapter = torch.empty(elements // 100)
        frozen = torch.empty(elements - len(self.adapter)).split(TENSOR_MEBIBYTES << 18)
        tensors = [self.adapter, *(tensor.clone() for tensor in frozen)]
        self.state = {f"{self.rank}.{index}": tensor for index, tensor in enumerate(tensors)}
        #: Milliseconds, by row and by writer.
        self.times: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        #: Bytes that the nodes have sent for each save of frozen weights.
        self.sent: list[float] = []

    def run(self) -> None:
        self.checkpoint.claim()
        self.change()
        self.save("save")

        self.adapter.uniform_()
        before = sum(map(sent_bytes, self.nodes))
        self.save("save, 99 % frozen")
        self.sent.append(sum(map(sent_bytes, self.nodes)) - before)
        self.resume("resume after that", self.rank)

        self.checkpoint = self.claim(self.rank)
        self.async_save("asynchronous, first", is_first=True)
        self.async_save("asynchronous, later")

        self.resume("resume, same nodes", self.rank)
        self.resume("resume, other nodes", self.rank + 1)
        if self.rank == 0:
            shutil.rmtree(self.directory)

    def change(self) -> None:
        for tensor in self.state.values():
            tensor.uniform_()

    def claim(self, node: int) -> Checkpoint:
        checkpoint = Checkpoint("benchmark", client=Client(self.nodes[node]["endpoint"]), replicas=1, keep=1)
        checkpoint.claim()
        return checkpoint

    def local_writer(self) -> dcp.FileSystemWriter:
        self.local_saves += 1
        return dcp.FileSystemWriter(self.directory / str(self.local_saves), sync_files=True)

    def save(self, row: str) -> None:
        with self.timed(row, "torch", DISK_SETTLE_SECONDS):
            dcp.save(self.state, storage_writer=self.local_writer())
        with self.timed(row, "Cairn", DISK_SETTLE_SECONDS):
            self.checkpoint.save(self.state)

    def async_save(self, row: str, *, is_first: bool = False) -> None:
        self.change()
        if is_first:
            release_freed_memory()
        with self.timed(row, "torch"):
            saving = dcp.async_save(self.state, storage_writer=self.local_writer(), process_group=self.background)
        saving.result()
        if is_first:
            release_freed_memory()
        with self.timed(row, "Cairn"):
            saving = self.checkpoint.async_save(self.state)
        saving.result()

    def resume(self, row: str, node: int) -> None:
        with self.restoring(), self.timed(row, "torch"):
            dcp.load(self.state, checkpoint_id=self.directory / str(self.local_saves))
        with self.restoring(), self.timed(row, "Cairn"):
            self.claim(node).load(self.state)

    @contextmanager
    def restoring(self) -> Iterator[None]:
        """Erases the state, and checks that the block restores it."""
        sums = [tensor.sum() for tensor in self.state.values()]
        for tensor in self.state.values():
            tensor.zero_()
        yield
        assert sums == [tensor.sum() for tensor in self.state.values()], "the resume has not restored the state"

    @contextmanager
    def timed(self, row: str, writer: str, pause: float = SETTLE_SECONDS) -> Iterator[None]:
        time.sleep(pause)
        dist.barrier()
        start = time.perf_counter()
        yield
        elapsed = torch.tensor(time.perf_counter() - start)
        dist.all_reduce(elapsed, dist.ReduceOp.MAX)
        self.times[row][writer].append(elapsed.item() * 1000)


def release_freed_memory() -> None:
    """Makes glibc return its unused pages. A copy into those would take no page faults."""
    ctypes.CDLL(None).malloc_trim(0)


def sent_bytes(node: dict[str, Any]) -> float:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{node['http']}/metrics") as reply:
        return sum(map(float, re.findall(rb'cairn_transfer_bytes_total{direction="sent"} (\S+)', reply.read())))


def helper_cpu_seconds() -> float:
    """Returns the CPU time of cairnstore's helper, which is no child of this process but has its environment."""
    variable = f"CAIRN_RUNTIME_DIR={os.environ['CAIRN_RUNTIME_DIR']}\0".encode()
    ticks = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "comm").read_text() == "cairn\n" and variable in (process / "environ").read_bytes():
                ticks += (process / "stat").read_text().split()[13:15]
    assert ticks, "the helper process was not found"
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def small_save_milliseconds(client: Client, saves: int, pause: float) -> float:
    client.ls()  # Starts the helper.
    start = helper_cpu_seconds() + time.process_time()
    for _ in range(saves):
        if pause:
            time.sleep(pause)
        with client.create("small", replicas=1) as file:
            file.write(os.urandom(1024))
    return (time.process_time() + helper_cpu_seconds() - start) * 1000 / saves


def summary(runs: list[float]) -> str:
    return f"{statistics.median(runs):.0f} ms ({min(runs):.0f} to {max(runs):.0f})"


def measure(index: int, arguments: argparse.Namespace, scratch: Path, nodes: list[dict[str, Any]]) -> None:
    dist.init_process_group("gloo", init_method=f"file://{scratch}/rendezvous", rank=index, world_size=RANKS)
    rank = Rank(arguments.mebibytes, scratch / "local", nodes)
    # The first run only warms up.
    rank.run()
    rank.times.clear()
    for _ in range(arguments.runs):
        rank.run()

    if index == 0:
        print(f"torch {torch.__version__}, {RANKS} ranks with {arguments.mebibytes} MiB each, {arguments.runs} runs")
        print(f"{'':22}{'torch':26}{'Cairn':26}ratio")
        for row, times in rank.times.items():
            ratio = statistics.median(times["Cairn"]) / statistics.median(times["torch"])
            print(f"{row:22}{summary(times['torch']):26}{summary(times['Cairn']):26}{ratio:.2f}")
        print(f"sent with 99 % frozen: at most {100 * max(rank.sent) / (RANKS * arguments.mebibytes << 20):.2f} %")
    dist.barrier()
    dist.destroy_process_group()


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--mebibytes", type=int, default=128, help="the state of one rank")
    parser.add_argument("--runs", type=int, default=7)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        os.environ.pop("CAIRN_KEY", None)
        os.environ.update(CAIRN_RUNTIME_DIR=f"{scratch}/run", GLOO_SOCKET_IFNAME="lo", OMP_NUM_THREADS="1")
        line = ["cairnd", "dev", "--nodes=3", "--storage-nodes=0", "--base-port=0", f"--dir={scratch}/cluster"]
        with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as cluster:
            try:
                if "ready\n" not in cluster.stdout:
                    raise SystemExit("the cluster did not start")
                nodes = json.loads(Path(scratch, "cluster/cluster.json").read_text())["nodes"]
                client = Client(nodes[0]["endpoint"])
                for pause, saves in SMALL_SAVES.items():
                    cpu = small_save_milliseconds(client, saves * arguments.runs, pause)
                    print(f"saves of 1 KiB, {pause} s apart: {cpu:.2f} ms of CPU in Python and cairn", flush=True)
                torch.multiprocessing.spawn(measure, (arguments, Path(scratch), nodes), nprocs=RANKS)
            finally:
                cluster.terminate()


if __name__ == "__main__":
    main()
