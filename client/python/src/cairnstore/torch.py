"""One checkpoint over the ranks of a PyTorch job, without a shared file system.

    checkpoint = Checkpoint("train/llm")
    if checkpoint.claim():
        checkpoint.load(state)
    checkpoint.save(state)

This module adapts `cairnstore.sharded` to `torch.distributed.checkpoint`. A part holds the items of one rank, one after
the other. The manifest holds torch's metadata, which records the rank, offset and length of each item. The metadata are
a pickle: load only checkpoints that you trust.

- `_torch_writer`, `_torch_reader`: torch's storage interface. `_torch_storage` has their common helpers.
- `_torch_items`: the bytes of an item.
- `_torch_ranks`: the steps that all ranks take together. `_torch_deadlock` detects a rank that omits one.
- `_torch_snapshot`: the copy for an asynchronous save.
- `_torch_state`: the values that each rank keeps for itself.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import contextmanager
from typing import Any

import torch

if torch.__version__ < "2.4.0a0":
    raise ImportError(f"cairnstore.torch needs torch 2.4 or later, not {torch.__version__}")

import torch.distributed.checkpoint as dcp

from . import _torch_deadlock, _torch_state
from ._client import Ack, Client
from ._error import Error, log
from ._torch_ranks import Ranks, lost_rank
from ._torch_reader import CheckingPlanner, Reader
from ._torch_writer import EVERY_SHARD, Series, Writer
from .sharded import Attempt, ShardedCheckpoint, despite_retention

__all__ = ["Checkpoint"]

# A rank that omits a save may never create a `Checkpoint`.
_torch_deadlock.start_reporting()


class Checkpoint:
    """The checkpoints of a job. Every rank creates one, and calls the same methods in the same order.

    Each rank uses the node of its own machine, and rank 0 coordinates. A failure of Cairn on one rank raises the same
    `Error` on all. Without a process group, the process is the only rank.

    Args:
        name: The name of the checkpoint. Its parts get names below it.
        client: The client of this rank. Default: that of the environment.
        replicas: Number of other nodes that must hold a durable copy of each part.
        ack: The durable copies to wait for.
        keep: Number of checkpoints to keep, besides pinned ones.
        per_rank: The top-level keys of the state whose values each rank keeps for itself, such as its random state.
        process_group: The ranks that share the checkpoint. The first of them coordinates. Default: all.
    """

    def __init__(
        self,
        name: str,
        *,
        client: Client | None = None,
        replicas: int | None = None,
        ack: Ack | None = None,
        keep: int | None = None,
        per_rank: Collection[str] = (),
        process_group: Any = None,
    ) -> None:
        self._store = ShardedCheckpoint(name, client=client, replicas=replicas, ack=ack, keep=keep)
        self._per_rank = {per_rank} if isinstance(per_rank, str) else set(per_rank)
        self._client = client
        self._group = process_group
        self._series = Series()
        self._background: Future[int] | None = None
        self._background_group: Any = None

    def claim(self) -> bool:
        """Takes the name from any earlier job, and returns whether it has a checkpoint. Call it before any save."""
        return self._ranks().on_first(f"claim {self._store.name}", self._store.claim)

    def load(
        self,
        state: dict[str, Any],
        *,
        version: int | None = None,
        labels: Mapping[str, object] | None = None,
        partial: bool = False,
    ) -> int:
        """Loads a checkpoint into `state` and returns its version. Any number of ranks may have saved it.

        Only the keys that `state` already has are restored. A warning names the others, unless `partial` is set.
        """
        reader = self.reader(version=version, labels=labels, partial=partial)
        return despite_retention(lambda: self._load(state, reader))

    def save(self, state: dict[str, Any], *, labels: Mapping[str, object] | None = None) -> int:
        """Saves `state` and returns the new version."""
        writer = self.writer(labels=labels)
        values = _torch_state.to_save(state, self._per_rank, self._ranks())
        with _unwrapped(writer):
            dcp.save(values, storage_writer=writer, process_group=self._group)
        return writer.version

    def async_save(self, state: dict[str, Any], *, labels: Mapping[str, object] | None = None) -> Future[int]:
        """Copies `state` in memory and saves it in the background. Wait for the result before the next save."""
        writer = self.writer(labels=labels)
        ranks = self._ranks()
        if self._background_group is None:
            # The background thread must not share a group with the collectives of the training.
            self._background_group = ranks.new_group()
        values = _torch_state.to_save(state, self._per_rank, ranks)
        saving: Any = dcp.async_save(values, storage_writer=writer, process_group=self._background_group)
        result: Future[int] = Future()
        result.set_running_or_notify_cancel()

        def report(saved: Future[object]) -> None:
            try:
                with _unwrapped(writer):
                    saved.result()
            except BaseException as error:  # torch's CheckpointException is no Exception.
                log.error("the background save of %s has failed: %s", self._store.name, error)
                result.set_exception(error)
            else:
                result.set_result(writer.version)

        saving.add_done_callback(report)
        self._background = result
        return result

    def reader(
        self, *, version: int | None = None, labels: Mapping[str, object] | None = None, partial: bool = False
    ) -> Reader:
        """Returns the `storage_reader` for a call of `dcp.load`: of the newest checkpoint, or of the selected one."""
        return Reader(self._store, self._ranks(), lambda: self._store.manifest(version, labels), partial)

    def writer(self, *, labels: Mapping[str, object] | None = None) -> Writer:
        """Returns the `storage_writer` for one call of `dcp.save` or `dcp.async_save`."""
        ranks = self._ranks()
        attempt = ranks.on_first(f"save {self._store.name}", self._begin)
        if self._background is not None:
            # The previous save has ended on rank 0, and is about to end here.
            wait([self._background])
        return Writer(self._store, attempt, labels, ranks, self._series)

    def _ranks(self) -> Ranks:
        return Ranks(self._group, self._client)

    def _load(self, state: dict[str, Any], reader: Reader) -> int:
        ranks = self._ranks()
        values = _torch_state.to_load(state, ranks, reader.read_metadata().state_dict_metadata)
        planner = CheckingPlanner(f"version {reader.version} of {self._store.name}")
        with _unwrapped(reader):
            dcp.load(values, storage_reader=reader, planner=planner, process_group=self._group)
        _torch_state.restore(state, values, ranks)
        return reader.version

    def _begin(self) -> Attempt:
        if self._background is not None and not self._background.done():
            message = f"the previous save of {self._store.name} is still running"
            raise Error("conflict", message, "call result() on its future before the next save", retryable=True)
        return self._store.begin()


@contextmanager
def _unwrapped(storage: Reader | Writer) -> Iterator[None]:
    """Raises the `Error` that torch has wrapped, or one for a rank that was lost while `storage` was in use."""
    try:
        yield
    except dcp.CheckpointException as wrapped:
        for _, (error, _) in sorted(wrapped.failures.items()):
            if isinstance(error, Error):
                raise error from None
            if isinstance(error, OSError):
                raise Error("io", f"cannot use a part: {error}", "free space in the spool or in TMPDIR") from error
            if str(error).startswith("Failed to validate global plan"):
                raise Error("invalid", f"the shards of a tensor do not fit together: {error}", EVERY_SHARD) from error
        raise
    except RuntimeError as error:
        # After the start, torch wraps every failure except those of its collectives.
        if storage.has_started:
            raise lost_rank(error) from error
        raise
