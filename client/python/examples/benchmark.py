"""Measures the stall per save and the time to resume, beside torch's own writer into a local directory.

    python benchmark.py --mebibytes 128 --runs 7

It starts three nodes and two ranks on this machine, in a temporary directory. Each rank saves its own random tensors,
which change completely before each save. A time is that of the slower rank.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from cairnstore import Client
from cairnstore.torch import Checkpoint

RANKS = 2
TENSOR_MEBIBYTES = 8


def measure(rank, arguments, scratch, endpoints):
    dist.init_process_group("gloo", init_method=f"file://{scratch}/rendezvous", rank=rank, world_size=RANKS)
    background = dist.new_group(backend="gloo")
    tensors = arguments.mebibytes // TENSOR_MEBIBYTES
    state = {f"{rank}.{index}": torch.empty(TENSOR_MEBIBYTES << 18) for index in range(tensors)}
    times = defaultdict(list)

    @contextmanager
    def timed(label):
        dist.barrier()
        start = time.perf_counter()
        yield
        elapsed = torch.tensor(time.perf_counter() - start)
        dist.all_reduce(elapsed, dist.ReduceOp.MAX)
        times[label].append(elapsed.item() * 1000)

    def changed():
        for tensor in state.values():
            tensor.uniform_()
        return state

    def resume(label, endpoint):
        with timed(label):
            checkpoint = Checkpoint("benchmark", client=Client(endpoint), replicas=1, keep=1)
            checkpoint.claim()
            checkpoint.load(state)
        return checkpoint

    own = Client(endpoints[rank])
    for _ in range(1 + arguments.runs):
        checkpoint = Checkpoint("benchmark", client=own, replicas=1, keep=1)
        checkpoint.claim()
        changed()
        with timed("save: torch"):
            dcp.save(state, checkpoint_id=scratch / "local/sync")
        with timed("save: Cairn"):
            checkpoint.save(state)

        changed()
        with timed("async_save: torch"):
            saving = dcp.async_save(state, checkpoint_id=scratch / "local/async", process_group=background)
        saving.result()
        with timed("async_save: Cairn"):
            saving = checkpoint.async_save(state)
        saving.result()

        with timed("resume: torch"):
            dcp.load(state, checkpoint_id=scratch / "local/async")
        resume("resume: Cairn, same nodes", endpoints[rank])
        resume("resume: Cairn, other nodes", endpoints[rank + 1])
        if rank == 0:
            shutil.rmtree(scratch / "local")

    if rank == 0:
        print(f"torch {torch.__version__}, {RANKS} ranks with {arguments.mebibytes} MiB each, {arguments.runs} runs")
        for label, (_warm_up, *runs) in times.items():
            print(f"{label:28}{statistics.median(runs):6.0f} ms  ({min(runs):.0f} to {max(runs):.0f})")
    dist.destroy_process_group()


def main():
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
                endpoints = [node["endpoint"] for node in nodes]
                torch.multiprocessing.spawn(measure, (arguments, Path(scratch), endpoints), nprocs=RANKS)
            finally:
                cluster.terminate()


if __name__ == "__main__":
    main()
