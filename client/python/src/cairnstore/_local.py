"""An embedded node, for a notebook or a test.

The process that gets the lock on the directory starts the node, and passes the lock on to it. The lock therefore says
whether a node runs there, however its parent has ended.
"""

from __future__ import annotations

import fcntl
import os
from datetime import timedelta
from pathlib import Path

from ._bucket import BucketNode
from ._client import Client
from ._error import Error
from ._input import to_directory, to_seconds
from ._node import LOOPBACK, Node, address, polling, try_lock
from ._program import duration

#: The nodes that this process has started, by their data directory.
_started: dict[Path, Node] = {}
#: The clients that were not closed, oldest first. The environment selects the node of the last one.
_open: dict[LocalNode, Node] = {}
#: The variables that select each node. `None` has their values before the first call.
_variables: dict[Path | None, dict[str, str | None]] = {}


class LocalNode(Client):
    """The client that `local` returns. As a context manager, it calls `close` at the end of the block."""

    def __init__(self, node: Node) -> None:
        #: The node's address, as `HOST:PORT`.
        self.endpoint = address(LOOPBACK, node.port)
        self._data_directory = node.directory
        super().__init__(self.endpoint, key=node.key)

    def close(self) -> None:
        """Restores the environment. The last client to close also stops the node, if this process has started it."""
        if self not in _open:
            return
        _open.pop(self).detach()
        _export()
        if all(other._data_directory != self._data_directory for other in _open):
            del _variables[self._data_directory]
            _stop(self._data_directory)

    def __enter__(self) -> LocalNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<cairnstore node in {self._data_directory.parent} at {self.endpoint}>"


def local(
    directory: str | os.PathLike[str],
    *,
    to: str | os.PathLike[str] | None = None,
    unencrypted: bool = False,
    must_exist: bool = False,
    retain_within: float | timedelta | str | None = None,
    retain_daily: int | None = None,
    upload_rate: int | str | None = None,
) -> LocalNode:
    """Starts a cluster of one node on loopback, with its data below `directory`, and returns a client for it.

    It sets `CAIRN_ENDPOINTS` and `CAIRN_KEY`, so this package and child processes use that node by default. The node
    ends with this process. If it already runs, even as the child of another process, the call only selects it.

    Args:
        to: The URL of a bucket, or a directory. The node begins with the names there, and ends with its last user. A
            save returns once the bucket has it, and `rm` deletes a whole history. `CAIRN_GLOBAL_KEY` has the key.
        unencrypted: Use no key.
        must_exist: Fail if the bucket has no name, as after a mistake in the URL.
        retain_within: Keep each version in the bucket that is at most this many seconds older than the newest.
            Default: as before, or 24 hours.
        retain_daily: Also keep the last version of this number of days. Default: as before, or 7.
        upload_rate: Upload at most this number of bytes per second, such as `"200KiB"`. Default: no limit.
    """
    within = None if retain_within is None else duration(to_seconds(retain_within))
    flags: dict[str, object] = {
        "unencrypted": unencrypted,
        "must_exist": must_exist,
        "retain_within": within,
        "retain_daily": retain_daily,
        "upload_rate": upload_rate,
    }
    node = _node_in(to_directory(directory), to, flags)
    try:
        _connect(node)
    except OSError as error:
        hint = "choose a directory on a local disk that you can write to"
        raise Error("io", f"cannot run a node in {directory}: {error}", hint) from error
    client = LocalNode(node)
    own: dict[str, str | None] = {"CAIRN_ENDPOINTS": client.endpoint, "CAIRN_KEY": str(node.key)}
    if not _open:
        _variables[None] = {variable: os.environ.get(variable) for variable in own}
    _open[client] = node
    _variables[node.directory] = own
    _export()
    return client


def _node_in(directory: Path, to: str | os.PathLike[str] | None, flags: dict[str, object]) -> Node:
    """Returns the node of a directory. One of the other kind would lack its names, so a job would begin again."""
    plain, mirrored = directory / "cairn-node", directory / "cairn-bucket"
    if to is None:
        if given := [flag for flag, value in flags.items() if value is not None and value is not False]:
            raise TypeError(f"{given[0]} needs the argument `to`")
        if os.path.exists(mirrored / "node"):
            raise Error("invalid", f"the node in {directory} saves to a bucket", "pass its URL as `to`")
        return Node(plain)
    if os.path.exists(plain):
        raise Error("invalid", f"{directory} has a node without a bucket", "choose a new directory")
    # `cairn` refuses a single word, which may be meant as the name of a bucket.
    is_path = not isinstance(to, str) or ("/" in to and "://" not in to)
    return BucketNode(mirrored, os.path.realpath(os.path.expanduser(to)) if is_path else os.fspath(to), flags)


def _connect(node: Node) -> None:
    """Waits until the node serves requests, and starts it if necessary."""
    node.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    hint = f"see {node.log}, or end the process that has started it"
    try:
        node.attach()
        for _ in polling(node.start_seconds_max, f"the node in {node.directory.parent} has not replied", hint):
            if _try_to_start(node) or node.is_ready():
                return
    except BaseException:
        node.detach()
        raise


def _try_to_start(node: Node) -> bool:
    """Starts the node and returns true, unless it is running or starting."""
    with node.lock.open("ab") as lock:
        if not try_lock(lock, fcntl.LOCK_EX):
            return False
        # An earlier node still runs if its directory was deleted.
        _stop(node.directory)
        _started[node.directory] = node
        try:
            node.prepare_alone()
            node.start(inherited=[lock.fileno()])
        except BaseException:
            _stop(node.directory)
            raise
    return True


def _stop(directory: Path) -> None:
    if node := _started.pop(directory, None):
        node.stop()


def _export() -> None:
    for variable, value in _variables[list(_open)[-1]._data_directory if _open else None].items():
        if value is None:
            os.environ.pop(variable, None)
        else:
            os.environ[variable] = value
