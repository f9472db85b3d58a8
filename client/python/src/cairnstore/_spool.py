"""The spool: the directory through which applications hand files to the node on their machine.

A file that is written there becomes the node's copy without being copied. The node removes a file with a name from
`_new_name` once it is unlocked and has not been written to for 2 s, so a killed writer leaves nothing behind.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ._error import ignoring
from ._program import Program


def find(program: Program) -> Path | None:
    """Returns the spool of the node that replies, if it is on this machine and this user may write to it."""
    with ignoring("invalid"), ignoring("denied"):
        (spool,) = program.run(["spool"])
        if os.access(spool["path"], os.W_OK | os.X_OK):
            return Path(spool["path"])
    return None


@contextmanager
def new_file(spool: Path) -> Iterator[tuple[int, Path]]:
    """Creates a locked file in the spool, yields its descriptor and path, and removes it afterwards."""
    path = spool / _new_name()
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        # The node must be able to open the file, to test its lock. The spool's group is the node's.
        with suppress(OSError):
            os.fchown(descriptor, -1, spool.stat().st_gid)
        os.fchmod(descriptor, 0o640)
        # On a file system without locks, the node waits for a day instead.
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        yield descriptor, path
    finally:
        os.close(descriptor)
        path.unlink(missing_ok=True)


def _new_name() -> str:
    """Returns a name with a UUID of version 7. The node waits for an hour if the id holds no time."""
    milliseconds = time.time_ns() // 1_000_000
    bits = milliseconds << 80 | 7 << 76 | secrets.randbits(12) << 64 | 2 << 62 | secrets.randbits(62)
    return f"cairn-{uuid.UUID(int=bits).hex}.part"
