"""A file of `cairn://` that is being written. It is saved, or discarded on request, or else reported as unsaved."""

from __future__ import annotations

import atexit
import io
import multiprocessing.util
import os
import sys
import weakref
from contextlib import closing
from functools import cache
from typing import Any

from ._create import Creation
from ._draft import FileDraft
from ._error import Error, IgnoringSystemErrors, log

#: Exceptions that signal no failure.
_ORDINARY_ENDS = (GeneratorExit, StopAsyncIteration, StopIteration)


class Writer(io.BufferedIOBase):
    """A draft that is committed when it is closed, or at the end of fsspec's transaction.

    Wrappers for text and compression, `fsspec.open` and `finally` clauses close a file without passing on their
    exception. `close` therefore sets the file aside if an exception is being handled that is newer than the file.
    """

    mode = "wb"
    _pending: FileDraft | None = None

    def __init__(self, path: str, creation: Creation, autocommit: bool) -> None:
        self.path = path
        self._creation = creation
        self._autocommit = autocommit
        self._is_inherited = False
        self._older_exceptions = [_uncaught_exception(), *_handled_exceptions()]
        self._pending = creation.file_draft()
        self._file = self._pending.open("r+b")
        _writers.add(self)
        _watch_exit_of_worker(os.getpid())

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if self._is_inherited:
            self._is_inherited = False
            log.warning("cairn://%s was opened before a fork, and this process's writes may be lost", self.path)
        try:
            return self._file.write(data)
        except OSError as error:
            log.warning("cairn://%s is not saved, because a write has failed: %s", self.path, error)
            # The caller's clean-up closes the file, which must not commit a part of it.
            self.discard()
            raise

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        return self._file.seek(offset, whence)

    def tell(self) -> int:
        return self._file.tell()

    def truncate(self, size: int | None = None) -> int:
        return self._file.truncate(size)

    def fileno(self) -> int:
        # Without a descriptor to sync, torch syncs all file systems of the machine.
        return self._file.fileno()

    def flush(self) -> None:
        if self._pending and not self._file.closed:
            self._file.flush()

    def close(self) -> None:
        if self.closed:
            return
        try:
            self.abandon_after(sys.exc_info()[1])
            if self._autocommit:
                self.commit()
            elif self._pending and self._pending.is_own:
                self._defer(self._pending)
        finally:
            super().close()

    def commit(self) -> None:
        if draft := self._take():
            if not self._autocommit and not self.closed:
                log.warning("cairn://%s is committed while it is open, and may be incomplete", self.path)
            with closing(draft):
                self._creation.commit(draft)

    def discard(self) -> None:
        if draft := self._take():
            draft.close()

    def abandon(self, reason: str) -> None:
        """Keeps the content as that of a failed save."""
        if draft := self._take():
            with closing(draft):
                if draft.is_own:
                    message = f"cairn://{self.path} is not saved, because {reason}"
                    log.warning("%s", message)
                    with IgnoringSystemErrors():
                        draft.finish()
                    draft.keep(self._creation.name, Error("interrupted", message, "write the file again"))

    def abandon_after(self, exception: BaseException | None) -> None:
        """Abandons the file if this exception may have interrupted its writer."""
        if not self._pending or exception is None or isinstance(exception, _ORDINARY_ENDS):
            return
        if not any(exception is older for older in self._older_exceptions):
            self.abandon(f"it may be incomplete after {exception!r}")

    def _defer(self, draft: FileDraft) -> None:
        try:
            draft.finish()
            draft.defer()
        except BaseException as error:
            self.abandon(f"closing it has raised {error!r}")
            raise

    def _take(self) -> FileDraft | None:
        draft, self._pending = self._pending, None
        self._older_exceptions.clear()
        return draft

    def _dealloc_warn(self, _source: object) -> None:
        """Reports a file that was not closed. The finaliser of a text wrapper calls this too, before it closes."""
        self.abandon_after(sys.exc_info()[1])
        self.abandon_after(_uncaught_exception())
        if self._pending and self._pending.is_own and self._autocommit:
            log.warning("cairn://%s was not closed, and may be incomplete; write it in a `with` block", self.path)

    def __del__(self) -> None:
        # The inherited method hides a failure.
        try:
            self._dealloc_warn(self)
            if not self._autocommit:
                self.abandon("it was never committed")
            self.close()
        except Exception as error:
            log.error("cannot save cairn://%s, which was not closed: %s", self.path, error)

    def __exit__(self, _kind: object, exception: BaseException | None, _traceback: object) -> None:
        if exception is not None and not self.closed:
            self.abandon(f"it may be incomplete after {exception!r}")
        self.close()


_writers: weakref.WeakSet[Writer] = weakref.WeakSet()


def _disown_after_fork() -> None:
    """A child neither saves nor discards the files of its parent."""
    while _writers:
        _writers.pop()._is_inherited = True


os.register_at_fork(after_in_child=_disown_after_fork)


@atexit.register
def _report_at_exit() -> None:
    """Reports the unsaved files. Python may never finalise them, and forgets an uncaught exception before it does."""
    while _writers:
        writer = _writers.pop()
        writer.abandon_after(_uncaught_exception())
        if writer._pending:
            log.warning("cairn://%s is still unsaved at exit, and may be lost; close and commit it", writer.path)


@cache
def _watch_exit_of_worker(_pid: int) -> None:
    """A forked worker of `multiprocessing` runs only the exit handlers that it has registered with that module."""
    if multiprocessing.parent_process():
        multiprocessing.util.Finalize(None, _report_at_exit, exitpriority=0)


def _uncaught_exception() -> BaseException | None:
    return getattr(sys, "last_value", None)


def _handled_exceptions() -> list[BaseException]:
    """Returns the exception that is being handled, and those during whose handling it was raised."""
    chain: dict[int, BaseException] = {}
    exception = sys.exc_info()[1]
    while exception is not None and id(exception) not in chain:
        chain[id(exception)] = exception
        exception = exception.__context__
    return list(chain.values())
