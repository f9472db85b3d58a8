"""The directory that outlives a job's clusters.

    cluster    the id of the cluster from which the next one is restored
    global/    global storage, with a directory for each cluster
    lock       locked while a step uses the directory
    steps/     the markers of that step

`cluster` changes only when global storage has a backup of the new cluster, and before any command runs. A job can
therefore be killed at any moment.
"""

from __future__ import annotations

import errno
import fcntl
import logging
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from .._error import Error
from .._node import START_SECONDS_MAX, Node, polling
from ._markers import write_durably

log = logging.getLogger("cairnstore")

#: Seconds to wait for the lock. An NFS server releases that of a dead machine after 90 s.
LOCK_SECONDS_MAX = 120
#: Names that one `cairn show` receives.
SHOWN_NAMES_MAX = 256


class Shared:
    """The shared directory, as the node of task 0 uses it."""

    def __init__(self, directory: Path, node: Node) -> None:
        self._directory = directory
        self._storage = directory / "global"
        self._pointer = directory / "cluster"
        self._node = node

    def settings(self) -> dict[str, str]:
        """Returns the configuration of every node. A cluster may last for only minutes, so its intervals are short."""
        return {
            "global.url": self._storage.as_uri(),
            "global.archive": "always",
            "global.rate": "1GiB",
            "global.backup_every": "1s",
            "global.backups": "3",
            "global.sweep_every": "1m",
        }

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keeps other steps out of the directory."""
        with (self._directory / "lock").open("ab") as lock:
            if not self._try_to_lock(lock.fileno()):
                log.warning("waiting for another job that uses %s", self._directory)
                failure = f"another job has not released {self._directory}"
                for _ in polling(LOCK_SECONDS_MAX, failure, "give each running job its own directory"):
                    if self._try_to_lock(lock.fileno()):
                        break
            self._storage.mkdir(mode=0o700, exist_ok=True)
            yield

    def take_over(self) -> None:
        """Restores the previous cluster, if any, into the node's new one, and records that as its successor."""
        for _ in polling(START_SECONDS_MAX, f"the node has not reached {self._storage}", "check its space and mode"):
            if any(node["reached"] for node in self._node.cairn("global", "status")[0]["nodes"]):
                break
        if self._pointer.exists():
            self._restore(self._pointer.read_text().strip())
        elif any(self._storage.glob("*/manifests/*/*")):
            hint = f"write the name of the newest directory in {self._storage} into that file"
            raise Error("corrupt", f"{self._storage} holds versions, but {self._pointer} is missing", hint)
        # Later states, and so the backup, refer only to these clusters and the new one.
        objects = [version["global"] for segment in self._segments() for version in segment["versions"]]
        needed = {stored["key"].partition("/")[0] for stored in objects if stored}
        cluster = self._wait_for_backup()
        write_durably(self._pointer, f"{cluster}\n")
        for former in self._storage.glob("????????-????-????-????-????????????"):
            if former.name not in {*needed, cluster}:
                shutil.rmtree(former, ignore_errors=True)

    def flush(self, seconds: float) -> None:
        """Waits until global storage has the kept versions, and the metadata with their pins and removals."""
        failure = f"the last versions have not reached {self._storage}"
        for _ in polling(seconds, failure, "check the space on that file system"):
            up = {node["name"] for node in self._node.cairn("node", "ls") if node["state"] != "down"}
            if not any(_awaits_upload(segment, up) for segment in self._segments()):
                break
        self._wait_for_backup()
        log.info("the next job can resume from %s", self._directory)

    def _try_to_lock(self, descriptor: int) -> bool:
        try:
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if error.errno in (errno.EACCES, errno.EAGAIN):
                return False
            log.warning("cannot lock %s (%s): never let two jobs use it at once", self._directory, error.strerror)
        return True

    def _restore(self, cluster: str) -> None:
        backup = str(self._node.directory / "former.backup")
        self._node.cairn("global", "backup", backup, f"--cluster={cluster}")
        self._node.cairn("meta", "restore", backup, "--yes")
        self._node.cairn("cluster", "recovery", "--end", "--yes")
        # The parts of a checkpoint come before its manifest, whose rollback checks them.
        for segment in sorted(self._segments(), key=lambda segment: segment["name"], reverse=True):
            self._replace_lost_head(segment)
        log.info("restored the cluster from %s", self._directory)

    def _replace_lost_head(self, segment: Any) -> None:
        """Goes back to the newest uploaded version, if the previous job was killed before it had uploaded the head."""
        name = segment["name"]
        uploaded = sorted(
            (version["version"] for version in segment["versions"] if _is_uploaded(version)), reverse=True
        )
        if max(uploaded, default=0) == segment["head"]:
            return
        newest = next((version for version in uploaded if self._try_to_roll_back(name, version)), None)
        outcome = f"going back to version {newest}" if newest else "removing the name"
        log.warning("version %s of %s was not uploaded before its job ended: %s", segment["head"], name, outcome)
        if not newest:
            self._node.cairn("rm", name, "--yes")

    def _try_to_roll_back(self, name: str, version: int) -> bool:
        """Returns `False` for a checkpoint that lacks a part."""
        # A rollback needs a copy on a node.
        self._node.cairn("load", name, f"--version={version}")
        try:
            self._node.cairn("rollback", name, f"--version={version}")
        except Error as error:
            if error.code != "corrupt" or "lacks its part" not in error.message:
                raise
            log.warning("%s", error.message)
            return False
        return True

    def _wait_for_backup(self) -> str:
        """Waits until global storage has a backup of the present state, and returns the id of the cluster."""
        (now,) = self._node.cairn("meta", "backup", str(self._node.directory / "present.backup"), "--force")
        backups = self._storage / now["cluster"] / "backups"
        for _ in polling(START_SECONDS_MAX, f"no backup has reached {backups}", "check the space on that file system"):
            if any(path.name.isdigit() and int(path.name) >= now["revision"] for path in backups.glob("*")):
                break
        return str(now["cluster"])

    def _segments(self) -> Iterator[Any]:
        names = [found["name"] for found in self._node.cairn("ls") if found["head"]]
        for start in range(0, len(names), SHOWN_NAMES_MAX):
            yield from self._node.cairn("show", *names[start : start + SHOWN_NAMES_MAX])


def _is_uploaded(version: Any) -> bool:
    return bool(version["global"] and version["global"]["state"] == "durable")


def _awaits_upload(segment: Any, up: set[str]) -> bool:
    """Returns whether a node that is up holds a version that the segment's policy has yet to upload."""
    policy, _, interval = (segment["archive"] or "always").partition(":")
    for version in segment["versions"]:
        number = version["version"]
        is_selected = number == segment["head"] if policy == "background" else number % int(interval or 1) == 0
        is_held = any(holder["state"] == "durable" and holder["node"] in up for holder in version["holders"])
        if policy != "never" and is_selected and is_held and not _is_uploaded(version):
            return True
    return False
