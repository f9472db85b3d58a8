"""Starting the ranks of a job, and reading their losses."""

import re
import socket
import sys
from contextlib import ExitStack, contextmanager

from cluster import PACKAGE, environment, output_of, started

EXAMPLES = PACKAGE / "examples"


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


@contextmanager
def job(nodes, *arguments):
    """Runs Python with one rank on the machine of each node."""
    group = {"WORLD_SIZE": len(nodes), "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": free_port()}
    with ExitStack() as stack:
        yield [
            stack.enter_context(
                started([sys.executable, *arguments], environment(node, RANK=rank, GLOO_SOCKET_IFNAME="lo", **group))
            )
            for rank, node in enumerate(nodes)
        ]


def run(nodes, *arguments):
    """Runs a job to its end, and returns the output of each rank."""
    with job(nodes, *arguments) as ranks:
        return [output_of(rank) for rank in ranks]


def losses(output):
    """Returns the printed losses by step."""
    return {int(step): loss for step, loss in re.findall(r"^step (\d+) loss (\S+)$", output, re.MULTILINE)}


def after(step, all_losses):
    return {later: loss for later, loss in all_losses.items() if later > step}
