"""`cairn://` for fsspec, and so for pandas, Lightning and torch. Installing the package registers it.

    frame.to_parquet("cairn://tables/orders.parquet")

A file is a segment, and closing it commits a version. A directory is a prefix of names, so it exists only while it
holds a file. A writer takes a name from its owner, and each file is committed alone: there is no fencing, and no atomic
checkpoint of several files.
"""

from __future__ import annotations

import atexit
import errno
import io
import os
import posixpath
import shutil
import sys
import weakref
from collections.abc import Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from typing import Any, BinaryIO

from fsspec import AbstractFileSystem

from . import _lightning_last
from ._client import Ack, Client, SaveOptions
from ._create import IncompleteError
from ._error import Error, ignoring
from ._escape import name_of, path_of
from ._program import log
from ._results import Segment, Summary

__all__ = ["CairnFileSystem"]

#: Maximum length of a segment name, in bytes.
_NAME_BYTES_MAX = 255
#: Bytes that a copy reads at a time.
_COPY_BYTES = 1 << 20
#: Storage options that libraries pass to any file system. They have no effect here.
_COMMON_OPTIONS = {"asynchronous", "auto_mkdir", "listings_expiry_time", "loop", "max_paths", "use_listings_cache"}
#: Exceptions that signal no failure.
_ORDINARY_ENDS = (GeneratorExit, StopAsyncIteration, StopIteration)


class CairnFileSystem(AbstractFileSystem):
    """The segments of a cluster as files. The arguments, fsspec's `storage_options`, are those of `Client` and `save`.

    A missing file raises `FileNotFoundError`. A failure of the cluster raises `cairnstore.Error`, because callers take
    any `OSError` for a missing file.
    """

    protocol = "cairn"

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        key: str | os.PathLike[str] | None = None,
        timeout: float | str | None = None,
        replicas: int | None = None,
        ack: Ack | None = None,
        keep: int | None = None,
        archive: str | None = None,
        **kwargs: Any,
    ) -> None:
        if unknown := kwargs.keys() - _COMMON_OPTIONS:
            raise TypeError(f"cairn:// has no storage option {min(unknown)!r}; see help(CairnFileSystem)")
        super().__init__(**kwargs)
        self._client = Client(endpoints, key=key, timeout=timeout)
        self._options = SaveOptions(replicas=replicas, ack=ack, keep=keep, archive=archive)
        _lightning_last.install()

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, Any]:
        # fsspec calls this for every URL, whereas its cached instance may be older than the import of Lightning.
        _lightning_last.install()
        return {}

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        return posixpath.normpath("/" + super()._strip_protocol(path)).lstrip("/")

    def info(self, path: str, **kwargs: Any) -> dict[str, Any]:
        path = self._strip_protocol(path)
        if (segment := self._segment(path)) and segment.head:
            head = segment.versions[-1]
            return _file(path, head.version, head.size, head.digest, head.created)
        if self.isdir(path):
            return _directory(path)
        raise _os_error(errno.ENOENT, path)

    def ls(self, path: str, detail: bool = True, **kwargs: Any) -> list[Any]:
        path = self._strip_protocol(path)
        prefix = f"{path}/" if path else ""
        # A name can be both a file and a directory.
        entries = {}
        for found in self._below(path):
            child, slash, _ = path_of(found.name).removeprefix(prefix).partition("/")
            file = _file(prefix + child, found.head, found.size, found.digest, found.modified)
            entries[child, slash] = _directory(prefix + child) if slash else file
        listing = [entries[key] for key in sorted(entries)] if entries or not path else [self.info(path)]
        return listing if detail else [entry["name"] for entry in listing]

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **kwargs: Any
    ) -> Any:
        """Lists a tree with one request, instead of one for each directory."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError(f"maxdepth must be at least 1, not {maxdepth}")
        path = self._strip_protocol(path)
        depth = len(path.split("/")) if path else 0
        entries = {}
        for found in self._below(path):
            parts = path_of(found.name).split("/")
            deepest = len(parts) if maxdepth is None else min(len(parts), depth + maxdepth)
            for length in range(max(depth, 1), deepest + 1):
                entry = "/".join(parts[:length])
                if length == len(parts):
                    entries[entry] = _file(entry, found.head, found.size, found.digest, found.modified)
                elif withdirs:
                    entries.setdefault(entry, _directory(entry))
        if not entries and self.isfile(path):
            entries[path] = self.info(path)
        return dict(sorted(entries.items())) if detail else sorted(entries)

    # The inherited checks return false after any failure, and a job would then start from the beginning.

    def exists(self, path: str, **kwargs: Any) -> bool:
        return self.isfile(path) or self.isdir(path)

    def isfile(self, path: str) -> bool:
        segment = self._segment(self._strip_protocol(path))
        return bool(segment and segment.head)

    def isdir(self, path: str) -> bool:
        path = self._strip_protocol(path)
        return not path or bool(self._below(path))

    def modified(self, path: str) -> datetime:
        path = self._strip_protocol(path)
        if (segment := self._segment(path)) and segment.head:
            return segment.versions[-1].created
        raise self._no_file(path)

    def cp_file(self, path1: str, path2: str, **kwargs: Any) -> None:
        try:
            source = self.open(path1, "rb")
        except IsADirectoryError:
            return
        with source, self.open(path2, "wb") as target:
            shutil.copyfileobj(source, target, _COPY_BYTES)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **kwargs: Any) -> None:
        """Copies and then removes. It removes nothing that it has not copied."""
        if self._intrans:
            raise Error("invalid", f"cannot move {path1} in a transaction", "move it after the transaction")
        before = {path: self.info(path)["version"] for path in self._files(path1, recursive, maxdepth)}
        self.copy(path1, path2, recursive=recursive, maxdepth=maxdepth, on_error="raise")
        # A source with a new version was also a target.
        self._remove([path for path in before if self.info(path)["version"] == before[path]])

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        self._remove(self._files(path, recursive, maxdepth))

    def rm_file(self, path: str) -> None:
        path = self._strip_protocol(path)
        if not self.isfile(path):
            raise self._no_file(path)
        self._remove([path])

    def rmdir(self, path: str) -> None:
        if self._below(self._strip_protocol(path)):
            raise _os_error(errno.ENOTEMPTY, path)

    def _open(self, path: str, mode: str = "rb", *, autocommit: bool = True, **kwargs: Any) -> Any:
        # Other keywords are hints for caches.
        if refused := kwargs.keys() & {"version", "version_id", *SaveOptions.__annotations__}:
            raise TypeError(f"a file of cairn:// has no option {min(refused)!r}; use cairnstore.open() or create()")
        path = self._strip_protocol(path)
        if not path:
            raise _os_error(errno.EISDIR, path)
        if mode == "rb":
            return self._read(path)
        if mode in ("wb", "xb", "ab"):
            return self._write(path, mode, autocommit)
        raise ValueError(f"the mode must be 'r', 'w', 'x' or 'a', with or without 'b', not {mode!r}")

    def _read(self, path: str) -> Any:
        with ignoring("not_found"):
            file: Any = self._client.open(_name(path))
            # fsspec needs the size for ranges that count from the end.
            file.size = file.seek(0, os.SEEK_END)
            file.seek(0)
            return file
        raise self._no_file(path)

    def _write(self, path: str, mode: str, autocommit: bool) -> _Writer:
        name = _name(path)
        segment = self._segment(path)
        head = segment.head if segment else 0
        if head and mode == "xb":
            raise _os_error(errno.EEXIST, path)
        if not head and self.isdir(path):
            raise _os_error(errno.EISDIR, path)
        options = self._options.copy()
        if mode != "wb":
            options["if_version"] = head
        try:
            writer = _Writer(path, self._client.create(name, **options), autocommit)
        except Error as error:
            if error.code != "conflict" or not segment or segment.lease_ms or segment.kind != "file":
                raise
            self._client.claim(name, if_epoch=segment.epoch)
            writer = _Writer(path, self._client.create(name, **options), autocommit)
        if head and mode == "ab":
            try:
                with self._client.open(name, version=head) as previous:
                    shutil.copyfileobj(previous, writer, _COPY_BYTES)
            except BaseException:
                writer.discard()
                raise
        return writer

    def _segment(self, path: str) -> Segment | None:
        with ignoring("not_found"):
            return self._client.show(_name(path)) if path else None
        return None

    def _below(self, path: str) -> list[Summary]:
        """Returns the files at any depth below a directory. A name without a version is no file."""
        return [found for found in self._client.ls(f"{_name(path)}/" if path else "") if found.head]

    def _files(self, patterns: Any, recursive: bool, maxdepth: int | None) -> list[str]:
        """Returns the files that the patterns select. Without `recursive`, each match must be a file."""
        files = []
        for path in self.expand_path(patterns, recursive=recursive, maxdepth=maxdepth):
            if self.isfile(path):
                files.append(path)
            elif not recursive:
                raise self._no_file(path)
        return files

    def _remove(self, paths: list[str]) -> None:
        for path in paths:
            with ignoring("not_found"):
                self._client.rm(_name(path))

    def _no_file(self, path: str) -> OSError:
        return _os_error(errno.EISDIR if self.isdir(path) else errno.ENOENT, path)


class _DiscardedError(Exception):
    """Ends the block of `create` without a save."""


class _Writer(io.BufferedIOBase):
    """A file from `create` that is committed when it is closed, or at the end of fsspec's transaction.

    Wrappers for text and compression, `fsspec.open` and `finally` clauses close a file without passing on their
    exception. `close` therefore sets the file aside if an exception is being handled that is newer than the file.
    """

    mode = "wb"
    _pending: AbstractContextManager[BinaryIO] | None = None
    _autocommit = False

    def __init__(self, path: str, creation: AbstractContextManager[BinaryIO], autocommit: bool) -> None:
        self.path = path
        self._older_exceptions = [_uncaught_exception(), *_handled_exceptions()]
        self._file = creation.__enter__()
        self._pending = creation
        self._autocommit = autocommit
        _writers.add(self)

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        try:
            return self._file.write(data)
        except OSError:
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
        if self._pending:
            self._file.flush()

    def close(self) -> None:
        if self.closed:
            return
        try:
            self.abandon_after(sys.exc_info()[1])
            if self._autocommit:
                self.commit()
        finally:
            super().close()

    def commit(self) -> None:
        self._end(None)

    def discard(self) -> None:
        self._end(_DiscardedError())

    def abandon_after(self, exception: BaseException | None) -> None:
        """Keeps the content as that of a failed save, if this exception may have interrupted its writer."""
        if not self._pending or exception is None or isinstance(exception, _ORDINARY_ENDS):
            return
        if not any(exception is older for older in self._older_exceptions):
            message = f"cairn://{self.path} is not saved, because it may be incomplete after {exception!r}"
            log.warning("%s", message)
            self._end(IncompleteError("interrupted", message, "close a complete file outside the exception's handler"))

    def _end(self, error: Exception | None) -> None:
        """Ends the block of `create`."""
        if creation := self._pending:
            self._pending = None
            self._older_exceptions.clear()
            creation.__exit__(type(error) if error else None, error, None)

    def _dealloc_warn(self, _source: object) -> None:
        """Reports a file that was not closed. The finaliser of a text wrapper calls this too, before it closes."""
        self.abandon_after(sys.exc_info()[1])
        self.abandon_after(_uncaught_exception())
        if self._pending and self._autocommit:
            log.warning("cairn://%s was not closed, and may be incomplete; write it in a `with` block", self.path)

    def __del__(self) -> None:
        # The inherited method hides a failure.
        try:
            self._dealloc_warn(self)
            self.close()
        except (Error, OSError) as error:
            log.error("cannot save cairn://%s, which was not closed: %s", self.path, error)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind:
            self.discard()
        self.close()


_writers: weakref.WeakSet[_Writer] = weakref.WeakSet()
# A child neither saves nor discards the files of its parent.
os.register_at_fork(after_in_child=_writers.clear)


@atexit.register
def _abandon_after_crash() -> None:
    """Abandons the files that an uncaught exception has left open. Python forgets it before it finalises them."""
    for writer in list(_writers):
        writer.abandon_after(_uncaught_exception())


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


def _name(path: str) -> str:
    name = name_of(path)
    if len(name) > _NAME_BYTES_MAX:
        message = f"the escaped path has {len(name)} bytes, but a name can have at most {_NAME_BYTES_MAX}"
        raise OSError(errno.ENAMETOOLONG, message, f"cairn://{path}")
    return name


def _file(path: str, version: int, size: int | None, digest: str | None, saved: datetime | None) -> dict[str, Any]:
    mtime = saved.timestamp() if saved else None
    return {"name": path, "type": "file", "size": size, "version": version, "digest": digest, "mtime": mtime}


def _directory(path: str) -> dict[str, Any]:
    return {"name": path, "type": "directory", "size": 0}


def _os_error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), f"cairn://{path}")
