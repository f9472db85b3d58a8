"""The spool: the directory through which applications hand files to the node on their machine.

A file that is written there becomes the node's copy without being copied. The node removes a file with a name from
`_new_name` once it is unlocked and has not been written to for 2 s, so a killed writer leaves nothing behind.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import stat
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

DEFAULT_ENDPOINT = "127.0.0.1:7420"


def find(endpoints: str | None) -> Path | None:
    """Returns the spool of the first endpoint, if that node is on this machine and this user may write to it."""
    endpoint = (endpoints or os.environ.get("CAIRN_ENDPOINTS") or DEFAULT_ENDPOINT).split(",")[0].strip()
    for data_directory in _data_directories(endpoint):
        spool = data_directory / "spool"
        if os.path.isfile(spool / ".node") and os.access(spool, os.W_OK | os.X_OK):
            return spool
    return None


@contextmanager
def new_file(spool: Path) -> Iterator[tuple[int, Path]]:
    """Creates a locked file in the spool, yields its descriptor and path, and removes it afterwards."""
    path = spool / _new_name()
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o666)
    try:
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


def _data_directories(endpoint: str) -> Iterator[Path]:
    """Yields candidates for the data directory of a local node: it holds the socket and the local keys."""
    if endpoint.startswith("unix:"):
        socket = Path(endpoint.removeprefix("unix:")).absolute()
        yield from (socket.parent, socket.parent.parent)
        return
    host, _, port = endpoint.rpartition(":")
    addresses = [endpoint]
    if host in ("localhost", "127.0.0.1", "[::1]"):
        addresses += [f"{local}:{port}" for local in ("127.0.0.1", "0.0.0.0", "[::]")]
    for directory in _runtime_directories():
        for address in addresses:
            with suppress(OSError):
                network = os.stat("/proc/self/ns/net").st_ino
                yield (directory / f"{network}-{address}-application.key").readlink().parent


def _runtime_directories() -> Iterator[Path]:
    """Yields the directories in which nodes link to their local keys, except those that a stranger could write to."""
    user = os.geteuid()
    named = os.environ.get("CAIRN_RUNTIME_DIR")
    own = [f"/tmp/cairn-{user}", f"/run/user/{user}/cairn"]
    for directory in [named] if named else [*own, "/run/cairn"]:
        with suppress(OSError):
            found = os.lstat(directory)
            is_private = stat.S_ISDIR(found.st_mode) and not found.st_mode & 0o022
            if is_private and (found.st_uid == user or directory not in own):
                yield Path(directory)
