"""Starts a helper, or finds that the program is a wrapper. `serve/launch.rs` of the program is the other side."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import ExitStack, closing

from . import _executables
from ._error import Error, log
from ._helper import Helper, read_waiting, socket_pair
from ._process import Process
from ._wrapper import Wrapper


def launch(program: str, variables: Mapping[str, str], seconds: float) -> tuple[Helper | Wrapper, bool]:
    """Returns the way to make a call, and whether it may be kept for later calls."""
    path = _executables.find(program)
    ours, theirs = socket_pair()
    with ExitStack() as unused:
        unused.enter_context(ours)
        with theirs:
            line = [path, "serve", "--protocol=1", f"--detach={os.fstat(theirs.fileno()).st_ino}"]
            launcher = Process(line, {**os.environ, **variables}, {1: theirs.fileno()}, blocks_signals=True)
        with closing(launcher):
            if not launcher.wait(seconds):
                hint = f"check that `{path} --version` replies, and look for a hung file system"
                raise Error("unavailable", f"{path} has not started within {seconds:.1f} s", hint, retryable=True)
        found = re.search(r'{"helper":(\d+|null)}', read_waiting(ours))
        # If the program has failed, a single call either works or reports the cause.
        if not found or found[1] == "null":
            log.info("%s has started no helper, so each call starts a process", path)
            return Wrapper(path, variables), bool(found)
        unused.pop_all()
    return Helper(int(found[1]), ours), True
