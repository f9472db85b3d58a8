"""The ranks that share a checkpoint, and the steps that they take together.

Each step starts with a roll call. Its messages have their own tag, so they cannot be mistaken for a collective of the
training if a rank has left the step out. With Gloo, a roll call fails as soon as the job is found in a deadlock.
"""

from __future__ import annotations

import threading
import time
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, TypeVar

import torch
import torch.distributed as dist

from . import _torch_deadlock
from ._client import Client
from ._error import Error, log
from ._program import TIMEOUT_SECONDS_DEFAULT

T = TypeVar("T")

#: Number of checks for a deadlock within one time-out.
_CHECKS_PER_TIMEOUT = 4
#: Shortest time between two checks, in seconds. A brief outage of the network must not pass for a deadlock.
_CHECK_SECONDS_MIN = 3.0
#: Number of consecutive checks that a deadlock must span.
_DEADLOCK_CHECKS = 3
#: The tag of a roll call's messages.
_TAG = 0x6361_6972
#: A tag that no message has.
_UNUSED_TAG = _TAG + 1

EVERY_RANK = "make the same calls on every rank; for a subgroup, use Checkpoint(name, process_group=subgroup)"


class Ranks:
    """The members of a process group, counted from 0. Without torch.distributed, this process is the only one.

    A rank detects a deadlock within the client's time-out. It waits for late ranks until the group's own time-out.
    """

    def __init__(self, group: Any = None, client: Client | None = None) -> None:
        self.group = group
        self._timeout = (client or Client())._program.timeout or TIMEOUT_SECONDS_DEFAULT
        # This process may have been forked since the import.
        _torch_deadlock.start_reporting()
        self.rank: int = dist.get_rank(group) if dist.is_initialized() else 0
        if self.rank < 0:
            message = f"rank {dist.get_rank()} is not in the checkpoint's process group"
            raise Error("invalid", message, "use the checkpoint only on the ranks of that subgroup")
        #: The members' ranks in the default group.
        self._members = dist.get_process_group_ranks(group or dist.group.WORLD) if dist.is_initialized() else [0]
        self.count = len(self._members)
        if group is not None and self.count < dist.get_world_size():
            _check_subgroup(self._members)

    def on_first(self, call: str, step: Callable[[], T]) -> T:
        """Runs `step` on rank 0 once all have reached `call`. Every rank returns its result or raises its exception."""
        if self.count == 1:
            return step()
        with self._watching(call):
            differing = self._roll_call(call)
        if differing:
            message = f"cannot {call}: ranks {self._members[0]} and {self._members[differing]} made different calls"
            raise Error("invalid", message, EVERY_RANK)
        outcome: list[Any] = [None]
        if self.rank == 0:
            try:
                outcome[0] = step()
            except Exception as error:
                outcome[0] = error
        try:
            dist.broadcast_object_list(outcome, src=self._members[0], group=self.group)
        except RuntimeError as error:
            raise lost_rank(error) from error
        if isinstance(outcome[0], Exception):
            raise outcome[0]
        result: T = outcome[0]
        return result

    def gather(self, value: T) -> list[T]:
        """Returns the values of all ranks."""
        values = [value] * self.count
        if self.count > 1:
            try:
                dist.all_gather_object(values, value, group=self.group)
            except RuntimeError as error:
                raise lost_rank(error) from error
        return values

    def new_group(self) -> Any:
        """Returns another group of the same ranks, for the collectives of another thread."""
        if not dist.is_initialized():
            return None
        is_subgroup = self.count < dist.get_world_size()
        return dist.new_group(self._members, backend="gloo", use_local_synchronization=is_subgroup)

    def _roll_call(self, call: str) -> int:
        """Waits for all ranks. Returns the first whose call differs from that of rank 0, or 0."""
        if not self._has_gloo():
            # Other backends have no tags.
            return _first_differing(self.gather(call))
        message = torch.tensor([zlib.crc32(call.encode())], device="cpu")

        def transfer(operation: Callable[..., object], peer: int) -> int:
            try:
                operation(message, peer, group=self.group, tag=_TAG)
            except RuntimeError as error:
                failure = f"cannot {call}: rank {peer} has not made this call, or has failed"
                raise Error("unavailable", failure, f"{EVERY_RANK}; after a failure, restart the job") from error
            return int(message)

        first, *others = self._members
        if self.rank > 0:
            transfer(dist.send, first)
            return transfer(dist.recv, first)
        message.fill_(_first_differing([int(message), *(transfer(dist.recv, peer) for peer in others)]))
        for peer in others:
            transfer(dist.send, peer)
        return int(message)

    def _has_gloo(self) -> bool:
        return "gloo" in dist.get_backend_config(self.group)

    @contextmanager
    def _watching(self, call: str) -> Iterator[None]:
        """Warns if the roll call in the block is slow, and ends it with an error in a deadlock."""
        ended = threading.Event()
        errors: list[Error] = []

        def watch() -> None:
            if (absent := self._wait_for_deadlock(call, ended)) and not ended.is_set():
                rank, place = absent
                message = f"cannot {call}: rank {rank} has not made this call, and waits for other ranks at {place}"
                errors.append(Error("invalid", message, EVERY_RANK))
                # Gloo cannot cancel a transfer, but any time-out fails all transfers of the group.
                with suppress(RuntimeError):
                    receiving = dist.irecv(torch.empty(1, device="cpu"), rank, group=self.group, tag=_UNUSED_TAG)
                    receiving.wait(timedelta(milliseconds=1))

        try:
            # Python may refuse new threads in an exit handler.
            with suppress(RuntimeError):
                threading.Thread(target=watch, name="cairnstore-roll-call").start()
            yield
        finally:
            ended.set()
            if errors:
                raise errors[0] from None

    def _wait_for_deadlock(self, call: str, ended: threading.Event) -> tuple[int, str] | None:
        """Returns a member that is blocked outside the roll call, and its place. `None` once the roll call ends."""
        warn_at: float | None = time.monotonic() + self._timeout
        checks: deque[list[_torch_deadlock.Report]] = deque(maxlen=_DEADLOCK_CHECKS)
        while not ended.wait(max(self._timeout / _CHECKS_PER_TIMEOUT, _CHECK_SECONDS_MIN)):
            checks.append(_torch_deadlock.reports() if self._has_gloo() else [])
            *earlier, newest = checks
            if len(checks) == _DEADLOCK_CHECKS and all(_torch_deadlock.is_deadlock(old, newest) for old in earlier):
                for rank in self._members:
                    if newest[rank].module != __name__ and rank != self._members[self.rank]:
                        return rank, newest[rank].place
            if warn_at and time.monotonic() >= warn_at:
                warn_at = None
                log.warning("waiting for the other ranks to %s for over %g s now: %s", call, self._timeout, EVERY_RANK)
        return None


def lost_rank(cause: RuntimeError) -> Error:
    """Returns the error for a failed collective."""
    hint = "check that every rank makes this call, and restart the job; it resumes from the newest complete checkpoint"
    return Error("unavailable", f"another rank is unreachable: {cause}", hint, outcome="unknown")


def _check_subgroup(members: list[int]) -> None:
    """Refuses a subgroup that this release of torch cannot serve.

    A load in torch 2.4 expects keys from every rank of the job. Up to 2.7, a save broadcasts from the job's rank 0.
    """
    kind, oldest = ("a subgroup", "2.5") if members[0] == 0 else ("a subgroup without rank 0", "2.8")
    if torch.__version__ < f"{oldest}.0a0":
        message = f"a checkpoint of {kind} needs torch {oldest} or later, not {torch.__version__}"
        raise Error("invalid", message, "upgrade torch, or save from all ranks")


def _first_differing(calls: list[T]) -> int:
    return next((rank for rank, call in enumerate(calls) if call != calls[0]), 0)
