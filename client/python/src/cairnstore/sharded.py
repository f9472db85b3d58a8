"""One checkpoint that many processes save in parts. This module needs no framework.

    NAME                         a version for each checkpoint: the manifest, which lists its parts
    NAME/<epoch>-<version>-<id>/ one attempt to save that version in that epoch
        0, 1, 2, ...             the part of each rank, saved through the node on its own machine

1. One process, the coordinator, claims NAME. The new epoch fences every earlier job.
2. The coordinator begins an attempt, and sends it to all ranks.
3. Each rank saves its part under a new name, so no part is ever overwritten. It names its part of the previous
   checkpoint as the base, so only the bytes that differ at the same offset travel.
4. The coordinator saves the manifest, on condition that the epoch and the head are still those of step 2. This one save
   is the commit: until then, readers get the previous checkpoint.
5. The coordinator removes the parts that are no longer needed.

The condition of step 4 makes step 5 safe without a lock. Once NAME has reached the version of an attempt, or a later
epoch, that attempt can never be committed. Its parts are then needed only if a kept version lists them.

A bucket keeps more manifests than a node does, and a rollback can return to any of them. Step 5 therefore removes
nothing while the newest checkpoint lacks a part. After a rollback it removes no committed part until the next commit.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, BinaryIO, TypeVar

from ._client import Ack, Client, SaveOptions
from ._error import Error, ignoring
from ._program import log
from ._results import Segment, Version

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Attempt", "Manifest", "ShardedCheckpoint"]

T = TypeVar("T")

#: The first line of a manifest. A line of JSON follows, and then the application's metadata.
_MAGIC = b"cairnstore checkpoint 1\n"
#: Names that one `cairn rm` receives.
_REMOVED_NAMES_MAX = 256
#: Number of checkpoints that a reader tries while retention keeps removing them.
READS_MAX = 8


class Removed(Error):
    """The removal of a checkpoint while it was read."""


@dataclass(frozen=True)
class Attempt:
    """One attempt to save a checkpoint. It can be committed only as this version, and only in this epoch."""

    epoch: int
    version: int
    id: str
    #: The attempt that saved the previous checkpoint, if there is one.
    base: str | None = field(default=None, compare=False)

    def __str__(self) -> str:
        return f"{self.epoch}-{self.version}-{self.id}"

    def is_open(self, segment: Segment) -> bool:
        """Returns whether the attempt may still be committed after this state of the checkpoint's name."""
        return (self.epoch, self.version) > (segment.epoch, segment.head)

    @classmethod
    def of(cls, part: str) -> Attempt | None:
        """Returns the attempt of a part, given the name below the checkpoint's. `None` for any other name."""
        found = re.fullmatch(r"(\d+)-(\d+)-([0-9a-f]{16})/\d+", part)
        return cls(int(found[1]), int(found[2]), found[3]) if found else None


@dataclass(frozen=True)
class Manifest:
    """A committed checkpoint: the names of its parts below the checkpoint's, by rank, and the job's metadata."""

    version: int
    parts: list[str]
    metadata: bytes


class ShardedCheckpoint:
    """The checkpoints under one name. Each rank has an instance, with a client for the node on its machine.

    `replicas` and `ack` apply to the parts and the manifest. `keep` is the number of checkpoints to keep.
    """

    def __init__(
        self,
        name: str,
        *,
        client: Client | None = None,
        replicas: int | None = None,
        ack: Ack | None = None,
        keep: int | None = None,
    ) -> None:
        if ack == "local":
            # The commit would remove the previous parts while the new ones are only on the machines of their ranks.
            raise Error("invalid", 'a checkpoint cannot use ack="local"', 'use ack="one", or save in the background')
        self.name = name
        self._client = client or Client()
        self._replicas = replicas
        self._ack = ack
        self._keep = keep
        self._epoch: int | None = None
        #: The parts that the kept manifests list, by the manifest's digest.
        self._listed: dict[str, list[str]] = {}

    # The coordinator's steps.

    def claim(self) -> bool:
        """Takes the name from any earlier job, and returns whether it has a checkpoint."""
        # Refuse a name that holds other data before its owner is fenced.
        if despite_retention(self._newest_parts) is None:
            # Only an existing name can be claimed, so a new one starts with a manifest without parts.
            with ignoring("conflict"):
                self._write([], b"", if_version=0)
        claimed = self._client.claim(self.name)
        self._epoch = claimed.epoch
        if not claimed.head:
            # An earlier job has died in its first save.
            self._write([], b"", epoch=claimed.epoch)
            return False
        self._try_to_collect()
        return bool(self._newest_parts())

    def begin(self) -> Attempt:
        """Begins the next checkpoint. Of several attempts that overlap, only the first to commit succeeds."""
        segment = self._owned()
        previous = self._listed.get(segment.versions[-1].digest) if segment.versions else None
        base = previous[0].partition("/")[0] if previous else None
        return Attempt(segment.epoch, segment.head + 1, secrets.token_hex(8), base)

    def commit(
        self, attempt: Attempt, ranks: int, metadata: bytes = b"", labels: Mapping[str, object] | None = None
    ) -> None:
        """Makes the parts of ranks 0 to `ranks - 1` the newest checkpoint, and then runs `collect`."""
        if not attempt.is_open(self._owned()):
            message = f"another save of {self.name} has committed version {attempt.version} first"
            raise Error("conflict", message, "wait for each save to finish before you start the next")
        parts = [f"{attempt}/{rank}" for rank in range(ranks)]
        if missing := self._first_missing(parts):
            message = f"version {attempt.version} of {self.name} was not committed: its part {missing} was not saved"
            raise Error("durability", message, "check that rank and its node, and save again")
        self._write(parts, metadata, epoch=attempt.epoch, if_version=attempt.version - 1, labels=labels)
        self._try_to_collect()

    # The steps of every rank.

    def create_part(self, attempt: Attempt, rank: int) -> AbstractContextManager[BinaryIO]:
        """Returns the file for this rank's part, as `cairnstore.create` does."""
        name = f"{self.name}/{attempt}/{rank}"
        base = attempt.base and f"{self.name}/{attempt.base}/{rank}"
        return self._client.create(
            name, replicas=self._replicas, ack=self._ack, if_version=0, base=base, keep_unsaved=False
        )

    def open_part(self, manifest: Manifest, rank: int) -> BinaryIO:
        """Opens the part that this rank has saved. Any process can open any part."""
        try:
            return self._client.open(f"{self.name}/{manifest.parts[rank]}", version=1)
        except Error as error:
            if error.code == "not_found":
                raise self._incomplete(manifest, manifest.parts[rank]) from error
            raise

    # These need no claim.

    def manifest(self, version: int | None = None, labels: Mapping[str, object] | None = None) -> Manifest:
        """Returns the newest checkpoint, or the newest with this version and these labels. All its parts exist."""
        return despite_retention(lambda: self._select(version, labels))

    def collect(self) -> None:
        """Removes the parts that no kept checkpoint lists and no open attempt needs. It is safe at any time.

        It removes nothing unless the newest checkpoint has all its parts.
        """
        # The segment is read once. A later commit lists parts of an attempt that is open now, and a later rollback
        # those of a version that is kept now.
        segment = self._client.show(self.name)
        self._listed = {kept.digest: self._parts_of(kept) for kept in segment.versions}
        heads = self._below()
        newest = next((self._listed[kept.digest] for kept in segment.versions if kept.version == segment.head), None)
        if newest is None or not all(heads.get(part) for part in newest):
            return
        # A rollback repeats the manifest of an earlier version, and the first manifest lists no parts.
        is_commit = any((attempt := Attempt.of(part)) and attempt.version == segment.head for part in newest)
        listed = {part for parts in self._listed.values() for part in parts}
        unused = [
            f"{self.name}/{part}"
            for part in heads
            if part not in listed
            and (attempt := Attempt.of(part))
            and not attempt.is_open(segment)
            and (is_commit or attempt.version == segment.head + 1)
        ]
        for start in range(0, len(unused), _REMOVED_NAMES_MAX):
            with ignoring("not_found"):
                self._client.rm(*unused[start : start + _REMOVED_NAMES_MAX])

    def _select(self, version: int | None, labels: Mapping[str, object] | None) -> Manifest:
        wanted = {key: str(value) for key, value in (labels or {}).items()}
        found = [
            kept.version
            for kept in self._client.history(self.name)
            if version in (None, kept.version) and wanted.items() <= kept.labels.items()
        ]
        manifest = self._read(found[-1]) if found else None
        if manifest is None or not manifest.parts:
            which = "" if version is None and not wanted else f" with version={version} and labels={wanted}"
            raise Error("not_found", f"{self.name} has no checkpoint{which}", f"see `cairn history {self.name}`")
        if missing := self._first_missing(manifest.parts):
            raise self._incomplete(manifest, missing)
        return manifest

    def _newest_parts(self) -> list[str] | None:
        """Returns the parts that the newest version lists, or `None` without a version."""
        with ignoring("not_found"):
            if versions := self._client.history(self.name):
                return self._parts_of(versions[-1])
        return None

    def _try_to_collect(self) -> None:
        try:
            self.collect()
        except Error as error:
            log.warning("cannot remove old parts of %s; the next save tries again: %s", self.name, error.message)

    def _owned(self) -> Segment:
        """Returns the checkpoint's segment, if this coordinator still owns it."""
        if self._epoch is None:
            raise Error("invalid", f"{self.name} was not claimed", "call claim() before the first save")
        segment = self._client.show(self.name)
        if segment.epoch != self._epoch:
            message = f"{self.name} was claimed by another job, or rolled back: epoch {self._epoch} has ended"
            raise Error("conflict", message, "stop this job, or give each job its own name")
        return segment

    def _write(self, parts: list[str], metadata: bytes, **options: Unpack[SaveOptions]) -> None:
        options.update({"replicas": self._replicas, "ack": self._ack, "keep": self._keep})
        with self._client.create(self.name, keep_unsaved=False, **options) as file:
            file.writelines([_MAGIC, json.dumps({"parts": parts}).encode(), b"\n", metadata])

    def _read(self, version: int) -> Manifest:
        try:
            file = self._client.open(self.name, version=version)
        except Error as error:
            if error.code == "not_found":
                raise self._removed(version) from error
            raise
        with file:
            if file.read(len(_MAGIC)) != _MAGIC:
                message = f"version {version} of {self.name} is not a checkpoint of cairnstore"
                raise Error("invalid", message, "choose another name for the checkpoint")
            return Manifest(version, json.loads(file.readline())["parts"], file.read())

    def _parts_of(self, kept: Version) -> list[str]:
        if kept.digest not in self._listed:
            self._listed[kept.digest] = self._read(kept.version).parts
        return self._listed[kept.digest]

    def _below(self) -> dict[str, int]:
        """Returns the head of each name below the checkpoint's, without that prefix."""
        return {found.name.removeprefix(f"{self.name}/"): found.head for found in self._client.ls(f"{self.name}/")}

    def _first_missing(self, parts: list[str]) -> str | None:
        # A save registers its name first, so a rank that dies in it leaves a name without a version.
        heads = self._below()
        return next((part for part in parts if not heads.get(part)), None)

    def _incomplete(self, manifest: Manifest, part: str) -> Error:
        if manifest.version not in [kept.version for kept in self._client.history(self.name)]:
            return self._removed(manifest.version)
        # The code is not `not_found`, which a caller would take for a job without a checkpoint.
        message = f"version {manifest.version} of {self.name} lacks its part {part}"
        hint = f"load an older version from `cairn history {self.name}`, or make it the newest with `cairn rollback`"
        return Error("corrupt", message, hint)

    def _removed(self, version: int) -> Removed:
        message = f"version {version} of {self.name} was removed while it was loaded"
        return Removed("unavailable", message, "load again, or pin the version first", retryable=True)


def despite_retention(read: Callable[[], T]) -> T:
    """Returns the result of `read`, which starts over if retention removes its checkpoint."""
    removals: list[Removed] = []
    while len(removals) < READS_MAX:
        try:
            return read()
        except Removed as removed:
            removals.append(removed)
        except Error as error:
            # A caller would take `not_found` for a job without a checkpoint.
            if error.code != "not_found" or not removals:
                raise
            break
    raise removals[-1]
