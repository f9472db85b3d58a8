"""A node whose names are also in a bucket, for `local`. The command `cairn embed` runs it.

Each user has a shared lock on one file, and the command ends when it can lock that file itself. The rank that has
started the node can therefore exit while another one saves.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from ._error import Error
from ._node import Node, polling, try_lock
from ._program import command, log

#: Seconds that the command gets to release its histories.
_STOP_SECONDS_MAX = 30
#: The beginnings of the variables with the key and with Cairn's own credentials.
_STORE_VARIABLES = ("CAIRN_GLOBAL_KEY", "CAIRN_AWS_", "CAIRN_AZURE_", "CAIRN_GOOGLE_")


class BucketNode(Node):
    """The directory holds the command's output, and the node's data below `node`."""

    #: The start downloads every name, and fails by itself if the store does not reply.
    start_seconds_max = 24 * 3600

    def __init__(self, directory: Path, url: str, flags: Mapping[str, object]) -> None:
        super().__init__(directory)
        self.key = directory / "node" / "operator.key"
        self._url = url
        self._flags = flags
        self._port = 0
        #: Number of lines that were passed to the logger. Only the parent of the command does that.
        self._logged = 0
        self._users = directory / "users.lock"
        self._lock: int | None = None

    @property
    def port(self) -> int:
        return self._port

    def attach(self) -> None:
        # A file object would be closed before the last save of an exiting interpreter.
        self._lock = os.open(self._users, os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.flock(self._lock, fcntl.LOCK_SH)

    def detach(self) -> None:
        """Also waits for the releases, if this was the last user."""
        if self._lock is None:
            return
        os.close(self._lock)
        self._lock = None
        with suppress(FileNotFoundError), self._users.open("r+b") as users, self.lock.open("r+b") as running:
            # Only other users allow a shared lock, but no exclusive one.
            is_in_use = not try_lock(users, fcntl.LOCK_EX) and try_lock(users, fcntl.LOCK_SH)
            users.close()
            with suppress(Error):
                for _ in polling(_STOP_SECONDS_MAX, "the node has not stopped", f"see {self.log}"):
                    if is_in_use or try_lock(running, fcntl.LOCK_EX):
                        return

    def stop(self) -> None:
        """Leaves the node to its other users."""

    def prepare_alone(self) -> None:
        self.log.unlink(missing_ok=True)

    def is_ready(self) -> bool:
        """Returns whether the node has every name. It replies to requests before that."""
        if not (line := self._announcement()) or not super().is_ready() or self._announcement() != line:
            return False
        running = json.loads(line)
        if running["url"] != self._url:
            message = f"the node in {self.directory.parent} saves to {running['url']}, not to {self._url}"
            raise Error("invalid", message, "use one directory for each bucket")
        self._port = int(running["endpoint"].rpartition(":")[2])
        return True

    def _announcement(self) -> str | None:
        with suppress(FileNotFoundError):
            lines = self.log.read_text(errors="replace").split("\n")[:-1]
            if self._started:
                for line in lines[self._logged :]:
                    if not line.startswith("{"):
                        log.warning("%s", line.strip().removeprefix("WARN ").removeprefix("warning: "))
                self._logged = len(lines)
            return next((line for line in lines if line.startswith('{"endpoint":')), None)
        return None

    def _command(self) -> list[str]:
        flags = {"to": self._url, "node_dir": self.key.parent, "users": self._users, **self._flags}
        return ["cairn", *command("embed", **flags)]

    def _variables(self) -> dict[str, str]:
        return {**super()._variables(), **{k: v for k, v in os.environ.items() if k.startswith(_STORE_VARIABLES)}}
