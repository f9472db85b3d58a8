"""The restore of `cairnstore.slurm`, after a job that was killed before its uploads had ended."""

from __future__ import annotations

from pathlib import Path

import pytest

from cairnstore import Error
from cairnstore.slurm._shared import Shared


class RestoredNode:
    """Has the checkpoints 2 to 4, each with one part. The manifest of the newest was not uploaded."""

    directory = Path("node")

    def __init__(self, lost_parts):
        self.names = {"job": {2: True, 3: True, 4: False}}
        self.names.update({f"job/{version}": {1: version not in lost_parts} for version in (2, 3, 4)})
        self.rolled_back = None

    def cairn(self, command, *arguments):
        if command in ("ls", "show"):
            return [self._shown(name) for name in self.names]
        if command == "rm":
            del self.names[arguments[0]]
        if command == "rollback":
            version = int(arguments[1].removeprefix("--version="))
            if f"job/{version}" not in self.names:
                raise Error("corrupt", f"it lacks its part job/{version}", "choose another version")
            self.rolled_back = version
        return []

    def _shown(self, name):
        versions = [{"version": at, "global": up and {"state": "durable"}} for at, up in self.names[name].items()]
        return {"name": name, "head": max(self.names[name]), "versions": versions}


@pytest.mark.parametrize(("lost_parts", "expected"), [([4], 3), ([3, 4], 2), ([2, 3, 4], None)])
def test_restore_goes_back_to_the_newest_whole_checkpoint(tmp_path, lost_parts, expected):
    node = RestoredNode(lost_parts)
    Shared(tmp_path, node)._restore("cluster")
    assert node.rolled_back == expected
    assert ("job" in node.names) == (expected is not None)
