"""One rank of the workload `torch`: `torchrun ranks.py MIB ROUNDS`, in the directory of a cluster.

Each rank saves its own random tensors. Rank 0 writes the times of the slowest rank to `times.json`.
"""

import ctypes
import json
import re
import shutil
import sys
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from cairnstore import Client
from cairnstore.torch import Checkpoint

TENSOR_MIB = 8
# Largest share of the state that the nodes may send when 1 % of it has changed.
SENT_SHARE_MAX = 0.02
# Pause before each measurement.
SETTLE_SECONDS = 0.3
# Pause before a measurement that writes to the disk. The nodes delete the previous checkpoint only after 2 s.
DISK_SETTLE_SECONDS = 2.5


class Rank:
    """The state and the measurements of one rank."""

    def __init__(self, mib: int, directory: Path, nodes: list[dict[str, Any]]) -> None:
        self.rank = dist.get_rank()
        self.directory = directory
        self.local_saves = 0
        self.nodes = nodes
        self.checkpoint = self.claim(self.rank)
        self.background = dist.new_group(backend="gloo")
        elements = mib << 18
        self.adapter = torch.empty(elements // 100)
        frozen = torch.empty(elements - len(self.adapter)).split(TENSOR_MIB << 18)
        tensors = [self.adapter, *(tensor.clone() for tensor in frozen)]
        self.state = {f"{self.rank}.{index}": tensor for index, tensor in enumerate(tensors)}
        # Milliseconds, by row and by writer.
        self.times: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        # Bytes that the nodes have sent for each save of frozen weights.
        self.sent: list[float] = []

    def run(self) -> None:
        self.checkpoint.claim()
        self.change()
        self.save("stall of a save")

        self.adapter.uniform_()
        before = sum(map(sent_bytes, self.nodes))
        self.save("stall with 99 % of the weights frozen")
        self.sent.append(sum(map(sent_bytes, self.nodes)) - before)
        self.resume("resume after a save with frozen weights", self.rank)

        self.checkpoint = self.claim(self.rank)
        self.async_save("stall of the first asynchronous save", is_first=True)
        self.async_save("stall of a later asynchronous save")

        self.resume("resume on the same nodes", self.rank)
        self.resume("resume on other nodes", self.rank + 1)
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


def main(mib: int, rounds: int) -> None:
    dist.init_process_group("gloo")
    rank = Rank(mib, Path("local"), json.loads(Path("nodes/cluster.json").read_text())["nodes"])
    # The first round only warms up.
    rank.run()
    rank.times.clear()
    for _ in range(rounds):
        rank.run()
    sent_share = max(rank.sent) / (dist.get_world_size() * mib << 20)
    assert 0 < sent_share < SENT_SHARE_MAX, f"a save of frozen weights has sent {sent_share:.1%} of the state"
    if dist.get_rank() == 0:
        Path("times.json").write_text(json.dumps(rank.times))
    dist.barrier()
    dist.destroy_process_group()


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
