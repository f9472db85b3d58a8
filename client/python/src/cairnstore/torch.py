"""One checkpoint over the ranks of a PyTorch job, without a shared file system.

    checkpoint = Checkpoint("train/llm")
    if checkpoint.claim():
        checkpoint.load(state)
    checkpoint.save(state)

This module adapts `cairnstore.sharded` to `torch.distributed.checkpoint`. A part holds the items of one rank, one after
the other. The manifest holds torch's metadata, which records the rank, offset and length of each item. The metadata are
a pickle: load only checkpoints that you trust.
"""

from __future__ import annotations

import io
import pickle
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import contextmanager
from typing import Any, BinaryIO, TypeVar

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.planner import LoadItemType
from torch.distributed.checkpoint.storage import WriteResult

from ._client import Ack, Client
from ._error import Error
from ._program import log
from .sharded import Attempt, Manifest, ShardedCheckpoint

__all__ = ["Checkpoint"]

T = TypeVar("T")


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
        self._store = ShardedCheckpoint(name, client=client, replicas=replicas, ack=ack, keep=keep)
        self._background: Future[int] | None = None
        self._background_group: Any = None

    def claim(self) -> bool:
        """Takes the name from any earlier job, and returns whether it has a checkpoint. Call it before any save."""
        return _on_rank_zero(self._store.claim)

    def load(
        self, state: dict[str, Any], *, version: int | None = None, labels: Mapping[str, object] | None = None
    ) -> int:
        """Loads a checkpoint into `state` and returns its version. Any number of ranks may have saved it."""
        reader = self.reader(version=version, labels=labels)
        with _unwrapped(reader):
            dcp.load(state, storage_reader=reader, no_dist=not dist.is_initialized())
        return reader.version

    def save(self, state: dict[str, Any], *, labels: Mapping[str, object] | None = None) -> int:
        """Saves `state` and returns the new version."""
        writer = self.writer(labels=labels)
        with _unwrapped(writer):
            dcp.save(state, storage_writer=writer, no_dist=not dist.is_initialized())
        return writer.version

    def async_save(self, state: dict[str, Any], *, labels: Mapping[str, object] | None = None) -> Future[int]:
        """Copies `state` in memory and saves it in the background. Wait for the result before the next save."""
        writer = self.writer(labels=labels)
        if dist.is_initialized() and self._background_group is None:
            # The background thread must not share a group with the collectives of the training.
            self._background_group = dist.new_group(backend="gloo")
        saving: Any = dcp.async_save(state, storage_writer=writer, process_group=self._background_group)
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

    def reader(self, *, version: int | None = None, labels: Mapping[str, object] | None = None) -> Reader:
        """Returns the `storage_reader` for a call of `dcp.load`: of the newest checkpoint, or of the selected one."""
        return Reader(self._store, _on_rank_zero(lambda: self._store.manifest(version, labels)))

    def writer(self, *, labels: Mapping[str, object] | None = None) -> Writer:
        """Returns the `storage_writer` for one call of `dcp.save` or `dcp.async_save`."""
        attempt = _on_rank_zero(self._begin)
        if self._background is not None:
            # The previous save has ended on rank 0, and is about to end here.
            wait([self._background])
        return Writer(self._store, attempt, labels)

    def _begin(self) -> Attempt:
        if self._background is not None and not self._background.done():
            message = f"the previous save of {self._store.name} is still running"
            raise Error("conflict", message, "call result() on its future before the next save", retryable=True)
        return self._store.begin()


class Writer(dcp.StorageWriter):
    """Saves the items of a rank as one part. On rank 0, it then commits the checkpoint as `version`."""

    def __init__(self, store: ShardedCheckpoint, attempt: Attempt, labels: Mapping[str, object] | None) -> None:
        self.version = attempt.version
        self.has_started = False
        self._store = store
        self._attempt = attempt
        self._labels = labels
        self._rank = dist.get_rank() if dist.is_initialized() else 0

    def set_up_storage_writer(self, is_coordinator: bool, *args: Any, **kwargs: Any) -> None:
        self.has_started = True

    def write_data(self, plan: dcp.SavePlan, planner: dcp.SavePlanner) -> torch.futures.Future[list[WriteResult]]:
        results = []
        with self._store.create_part(self._attempt, self._rank) as part:
            for item in plan.items:
                offset = part.tell()
                _write_item(planner.resolve_data(item), part)
                length = part.tell() - offset
                results.append(WriteResult(item.index, length, (self._rank, offset, length)))
        return _completed(results)

    def finish(self, metadata: dcp.Metadata, results: list[list[WriteResult]]) -> None:
        metadata.storage_data = {item.index: item.storage_data for rank in results for item in rank}
        self._store.commit(self._attempt, len(results), pickle.dumps(metadata), self._labels)

    def prepare_local_plan(self, plan: dcp.SavePlan) -> dcp.SavePlan:
        return plan

    def prepare_global_plan(self, plans: list[dcp.SavePlan]) -> list[dcp.SavePlan]:
        return plans

    def reset(self, checkpoint_id: object = None) -> None:
        """Does nothing: the name of the `Checkpoint` takes the place of an id."""

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: object) -> bool:
        return False


class Reader(dcp.StorageReader):
    """Reads the checkpoint `version`. A rank loads only the parts that hold items which it needs."""

    def __init__(self, store: ShardedCheckpoint, manifest: Manifest) -> None:
        self.version = manifest.version
        self._store = store
        self._manifest = manifest
        self.has_started = False
        self._metadata: dcp.Metadata = pickle.loads(manifest.metadata)

    def read_metadata(self, *args: Any, **kwargs: Any) -> dcp.Metadata:
        return self._metadata

    def read_data(self, plan: dcp.LoadPlan, planner: dcp.LoadPlanner) -> torch.futures.Future[None]:
        by_rank: dict[int, list[tuple[dcp.ReadItem, int, int]]] = {}
        for item in plan.items:
            rank, offset, length = self._metadata.storage_data[item.storage_index]
            by_rank.setdefault(rank, []).append((item, offset, length))
        for rank, items in by_rank.items():
            with self._store.open_part(self._manifest, rank) as part:
                for item, offset, length in items:
                    part.seek(offset)
                    _read_item(item, io.BytesIO(part.read(length)), planner)
        return _completed(None)

    def set_up_storage_reader(self, metadata: dcp.Metadata, is_coordinator: bool, *args: Any, **kwargs: Any) -> None:
        self.has_started = True

    def prepare_local_plan(self, plan: dcp.LoadPlan) -> dcp.LoadPlan:
        return plan

    def prepare_global_plan(self, plans: list[dcp.LoadPlan]) -> list[dcp.LoadPlan]:
        return plans

    def reset(self, checkpoint_id: object = None) -> None:
        """Does nothing: the name of the `Checkpoint` takes the place of an id."""

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: object) -> bool:
        return False


def _write_item(data: torch.Tensor | io.BytesIO, part: BinaryIO) -> None:
    if isinstance(data, io.BytesIO):
        part.write(data.getbuffer())
        return
    tensor = data.detach().cpu()
    # For a view, torch would save the whole storage.
    torch.save(tensor if tensor.untyped_storage().nbytes() == tensor.nbytes else tensor.clone(), part)


def _read_item(item: dcp.ReadItem, data: io.BytesIO, planner: dcp.LoadPlanner) -> None:
    if item.type == LoadItemType.BYTE_IO:
        planner.load_bytes(item, data)
        return
    tensor = torch.load(data, map_location="cpu", weights_only=True)
    for dimension, (start, length) in enumerate(zip(item.storage_offsets, item.lengths)):
        tensor = tensor.narrow(dimension, start, length)
    target = planner.resolve_tensor(item).detach()
    target.copy_(tensor)
    planner.commit_tensor(item, target)


def _completed(value: T) -> torch.futures.Future[T]:
    future: torch.futures.Future[T] = torch.futures.Future()
    future.set_result(value)
    return future


def _on_rank_zero(step: Callable[[], T]) -> T:
    """Runs `step` on rank 0. Every rank returns its result, or raises its exception."""
    if not dist.is_initialized():
        return step()
    outcome: list[Any] = [None]
    if dist.get_rank() == 0:
        try:
            outcome[0] = step()
        except Exception as error:
            outcome[0] = error
    try:
        dist.broadcast_object_list(outcome, src=0)
    except RuntimeError as error:
        raise _lost_rank(error) from error
    if isinstance(outcome[0], Exception):
        raise outcome[0]
    result: T = outcome[0]
    return result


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
        raise
    except RuntimeError as error:
        # After the start, torch wraps every failure except those of its collectives.
        if storage.has_started:
            raise _lost_rank(error) from error
        raise


def _lost_rank(cause: RuntimeError) -> Error:
    hint = "restart the job; it resumes from the newest complete checkpoint"
    return Error("unavailable", f"another rank is unreachable: {cause}", hint, outcome="unknown")
