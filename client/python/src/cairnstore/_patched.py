"""Reads a patched copy in place, from the node's base and its file of patches."""

from __future__ import annotations

import errno
import io
import os
import tempfile
import weakref
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import accumulate
from typing import IO, TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

#: Bytes of a hole that one read returns, at most.
_ZEROS_MAX = 1 << 20
#: Number of files that are read in place at one time. Each takes more descriptors than a plain file.
IN_PLACE_MAX = 8

_in_place: weakref.WeakSet[PatchedFile] = weakref.WeakSet()


def may_read_in_place() -> bool:
    return len(_in_place) < IN_PLACE_MAX


class PatchedFile(io.RawIOBase):
    """A version that consists of ranges of other files.

    A caller that needs a descriptor or a path, for example to map the file, gets those of a plain copy in the spool.
    That copy is written on demand, and serves all later reads.

    Args:
        extents: The length of each range, the index of its file or `None` for zeros, and its offset in that file.
    """

    mode = "rb"

    def __init__(self, paths: Sequence[str], extents: Sequence[tuple[int, int | None, int]], spool: str) -> None:
        self._opened = ExitStack()
        self._files = [self._opened.enter_context(io.FileIO(path)) for path in paths]
        self._extents = extents
        #: The position of each extent, and then the size.
        self._starts = [0, *accumulate(length for length, _, _ in extents)]
        self._position = 0
        self._spool = spool
        self._plain: io.FileIO | None = None
        _in_place.add(self)

    @property
    def name(self) -> str:
        """A path that is valid until the file is closed."""
        return f"/proc/{os.readlink('/proc/self')}/fd/{self.fileno()}"

    def fileno(self) -> int:
        if self.closed:
            raise ValueError("I/O operation on closed file")
        if self._plain is None:
            with tempfile.TemporaryFile(buffering=0, dir=self._spool) as plain:
                self._copy_to(plain)
                plain.seek(self._position)
                self._plain = self._opened.enter_context(io.FileIO(os.dup(plain.fileno())))
        return self._plain.fileno()

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if self._plain or whence not in (os.SEEK_SET, os.SEEK_CUR, os.SEEK_END):
            return os.lseek(self.fileno(), offset, whence)
        position = offset + (0, self._position, self._starts[-1])[whence]
        if position < 0:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        self._position = position
        return position

    def readinto(self, buffer: WriteableBuffer) -> int:
        if self._plain:
            return os.readv(self._plain.fileno(), [buffer])
        target = memoryview(buffer).cast("B")
        if not target or self._position >= self._starts[-1]:
            return 0
        index = bisect_right(self._starts, self._position) - 1
        length, file, offset = self._extents[index]
        skipped = self._position - self._starts[index]
        target = target[: length - skipped]
        if file is None:
            count = min(len(target), _ZEROS_MAX)
            target[:count] = bytes(count)
        else:
            count = _progress(os.preadv(self._files[file].fileno(), [target], offset + skipped))
        self._position += count
        return count

    def readall(self) -> bytes:
        # The inherited method reads in steps of 8 KiB, and needs twice the memory.
        reader = io.BufferedReader(self)
        try:
            return reader.read(max(self._starts[-1] - self.tell(), 0))
        finally:
            reader.detach()

    def close(self) -> None:
        _in_place.discard(self)
        self._opened.close()
        super().close()

    def _copy_to(self, plain: IO[bytes]) -> None:
        plain.truncate(self._starts[-1])
        for start, (length, file, offset) in zip(self._starts, self._extents):
            plain.seek(start)
            end = offset + length
            while file is not None and offset < end:
                offset += _progress(os.sendfile(plain.fileno(), self._files[file].fileno(), offset, end - offset))


def _progress(count: int) -> int:
    if count == 0:
        raise OSError(errno.EIO, "a file of the node has become shorter since it was verified")
    return count
