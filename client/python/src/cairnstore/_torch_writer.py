"""The storage writer for `torch.distributed.checkpoint`.

Torch gathers the plans of all ranks, and gives each item that several ranks have to one of them. The writer carries
the original plans through that step in `storage_data`, so that the ranks can compare the values that torch drops.
"""

from __future__ import annotations

import math
import pickle
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import torch
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.metadata import MetadataIndex, StorageMeta
from torch.distributed.checkpoint.staging import BlockingAsyncStager
from torch.distributed.checkpoint.storage import WriteResult

from . import _torch_items
from ._error import Error, ignoring
from ._program import log
from ._torch_ranks import EVERY_RANK, Ranks
from ._torch_snapshot import Buffers, snapshot
from ._torch_storage import completed, incomplete_tensors, named
from .sharded import Attempt, ShardedCheckpoint

EVERY_SHARD = "give the Checkpoint a process_group with every rank that holds a shard"


@dataclass
class Series:
    """The state that a rank keeps from one save to the next."""

    #: The keys that were already reported to differ between ranks.
    reported: set[str] = field(default_factory=set)
    #: The position of each tensor in the previous part, by its index and number of elements.
    positions: dict[tuple[MetadataIndex, int], int] = field(default_factory=dict)
    #: The memory of the previous asynchronous save, once that has written its part.
    spare: Buffers = field(default_factory=dict)

    def lay_out(self, items: list[dcp.WriteItem]) -> list[dcp.WriteItem]:
        """Orders the items of a part so that unchanged tensors keep their offsets.

        The tensors of the previous part come first. New and resized ones follow, the largest first. Objects are last,
        because their lengths vary.
        """

        def order(item: dcp.WriteItem) -> tuple[float, int, str]:
            return self.positions.get((item.index, _elements(item)), math.inf), -_elements(item), item.index.fqn

        items = sorted(items, key=order)
        self.positions = {(item.index, _elements(item)): at for at, item in enumerate(items) if item.tensor_data}
        return items


class Writer(dcp.StorageWriter, BlockingAsyncStager):
    """Saves the items of a rank as one part. On rank 0, it then commits the checkpoint as `version`."""

    def __init__(
        self,
        store: ShardedCheckpoint,
        attempt: Attempt,
        labels: Mapping[str, object] | None,
        ranks: Ranks,
        series: Series,
    ) -> None:
        BlockingAsyncStager.__init__(self)
        self.version = attempt.version
        self.has_started = False
        self._store = store
        self._attempt = attempt
        self._labels = dict(labels or {})
        # Torch may send the writer to another process, and a process group cannot be pickled.
        self._rank = ranks.rank
        self._rank_count = ranks.count
        self._series = series
        self._buffers: Buffers = {}

    def stage(self, state_dict: dict[str, Any]) -> dict[str, Any]:
        staged, self._buffers = snapshot(state_dict, self._series.spare)
        return staged

    def storage_meta(self) -> StorageMeta:
        return StorageMeta(checkpoint_id=self._store.name, save_id=str(self._attempt))

    def set_up_storage_writer(self, is_coordinator: bool, *args: Any, **kwargs: Any) -> None:
        self.has_started = True
        if self._rank_count > 1 and not kwargs.get("use_collectives", True):
            message = f"the ranks cannot commit {self._store.name} together without collectives"
            raise Error("invalid", message, "omit use_collectives=False")

    def prepare_local_plan(self, plan: dcp.SavePlan) -> dcp.SavePlan:
        return replace(plan, storage_data=list(plan.items))

    def prepare_global_plan(self, plans: list[dcp.SavePlan]) -> list[dcp.SavePlan]:
        if self._rank != 0:
            message = f"this save of {self._store.name} leaves out rank 0, which commits the checkpoint"
            raise Error("invalid", message, f"omit no_dist, and {EVERY_RANK}")
        holders = Counter(item.index for plan in plans for item in plan.storage_data or ())
        # Each rank gets the number of its part, and the items that other ranks have too.
        return [
            replace(plan, storage_data=(rank, [item for item in plan.storage_data or () if holders[item.index] > 1]))
            for rank, plan in enumerate(plans)
        ]

    def write_data(self, plan: dcp.SavePlan, planner: dcp.SavePlanner) -> torch.futures.Future[list[WriteResult]]:
        rank, duplicates = plan.storage_data
        shared = {item.index: _torch_items.fingerprint(planner.resolve_data(item)) for item in duplicates}
        # The first result describes no item. It takes the fingerprints to `finish`.
        results = [WriteResult(MetadataIndex(""), 0, shared)]
        with self._store.create_part(self._attempt, rank) as part:
            for item in self._series.lay_out(plan.items):
                offset = part.tell()
                _torch_items.write(planner.resolve_data(item), part)
                length = part.tell() - offset
                results.append(WriteResult(item.index, length, (rank, offset, length)))
        self._series.spare.update(self._buffers)
        return completed(results)

    def finish(self, metadata: dcp.Metadata, results: list[list[WriteResult]]) -> None:
        if incomplete := incomplete_tensors(metadata):
            message = f"{self._store.name} was not saved: no rank of its group has the rest of {named(incomplete)}"
            raise Error("invalid", message, EVERY_SHARD)
        if len(results) < self._rank_count:
            self._check_subgroup(metadata, len(results))
        self._report_differences([rank[0].storage_data for rank in results])
        metadata.storage_data = {item.index: item.storage_data for rank in results for item in rank[1:]}
        metadata.storage_meta = self.storage_meta()
        self._store.commit(self._attempt, len(results), pickle.dumps(metadata), self._labels)

    def reset(self, checkpoint_id: object = None) -> None:
        """Does nothing: the name of the `Checkpoint` takes the place of an id."""

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: object) -> bool:
        return False

    def _check_subgroup(self, metadata: dcp.Metadata, ranks: int) -> None:
        """Refuses a save by only some ranks if it lacks keys that the others have saved before, and warns otherwise."""
        span = f"this save of {self._store.name} spans {ranks} of the checkpoint's {self._rank_count} ranks"
        with ignoring("not_found"):
            previous = pickle.loads(self._store.manifest().metadata).storage_data
            of_others = {index.fqn for index, (rank, _, _) in previous.items() if rank >= ranks}
            if lost := of_others - metadata.state_dict_metadata.keys():
                raise Error("invalid", f"{span}, and lacks {named(lost)}", f"omit no_dist, and {EVERY_RANK}")
        log.warning("%s, so any state that only the others have is not saved; %s", span, EVERY_RANK)

    def _report_differences(self, fingerprints: list[dict[MetadataIndex, int]]) -> None:
        variants = Counter(index for index, _ in {pair for rank in fingerprints for pair in rank.items()})
        if differing := {index.fqn for index, count in variants.items() if count > 1} - self._series.reported:
            self._series.reported |= differing
            log.warning(
                "%s keeps only one rank's value of %s, although the values differ between ranks; "
                "to keep all, name their top-level keys in Checkpoint(per_rank=...)",
                self._store.name,
                named(differing),
            )


def _elements(item: dcp.WriteItem) -> int:
    return math.prod(item.tensor_data.chunk.sizes) if item.tensor_data else -1
