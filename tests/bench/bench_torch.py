"""A training job's checkpoints, beside torch's own writer into a local directory."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from dev_cluster import Cluster
from processes import Process
from results import Result
from settings import Scale

RANKS = 2
HERE = Path(__file__).resolve().parent


def checkpoints(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    # With one more node than ranks, each rank can resume on another node.
    Cluster(cleanup, nodes=RANKS + 1)
    package = HERE.parents[1] / "client/python/src"
    os.environ.update(PYTHONPATH=str(package), PYTHONDONTWRITEBYTECODE="1", GLOO_SOCKET_IFNAME="lo")
    launcher = ["torchrun", "--standalone", "--local-addr=127.0.0.1", f"--nproc-per-node={RANKS}"]
    Process(cleanup, "ranks", [*launcher, str(HERE / "ranks.py"), str(scale.rank_mib), str(scale.rounds)]).wait()
    for row, times in json.loads(Path("times.json").read_text()).items():
        yield Result(f"PyTorch: {row}", "ms", times["Cairn"], "no replica", times["torch"])
