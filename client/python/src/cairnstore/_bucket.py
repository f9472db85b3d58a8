"""A node whose names are also in a bucket, for `local`. The command `cairn embed` runs it."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from ._error import Error
from ._node import Node
from ._program import command

#: Seconds that the command gets to release its histories.
_STOP_SECONDS_MAX = 15
_KEY_VARIABLE = "CAIRN_GLOBAL_KEY"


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

    @property
    def port(self) -> int:
        return self._port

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
            return next((line for line in lines if line.startswith('{"endpoint":')), None)
        return None

    def _command(self) -> list[str]:
        flags = {"to": self._url, "node_dir": self.key.parent, "parent": os.getpid(), **self._flags}
        return ["cairn", *command("embed", **flags)]

    def _variables(self) -> dict[str, str]:
        return {**super()._variables(), _KEY_VARIABLE: os.environ.get(_KEY_VARIABLE, "")}

    def _end(self, process: subprocess.Popen[bytes]) -> None:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(_STOP_SECONDS_MAX)
        super()._end(process)
