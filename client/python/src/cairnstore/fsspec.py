"""`cairn://` for fsspec, and so for pandas, Lightning and torch. Installing the package registers it.

    frame.to_parquet("cairn://tables/orders.parquet")

A file is a segment, and closing it commits a version. A directory is a prefix of names, so it exists only while it
holds a file. A writer takes a name from its owner, and each file is committed alone: there is no fencing, and no atomic
checkpoint of several files.
"""

from __future__ import annotations

import errno
import io
import os
import posixpath
import shutil
from collections.abc import Sequence
from datetime import datetime
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.transaction import Transaction

from . import _lightning_last
from ._client import Ack, Client, SaveOptions
from ._error import Error, ignoring
from ._escape import name_of, path_of
from ._fsspec_writer import Writer
from ._program import log
from ._results import Segment, Summary, Version

__all__ = ["CairnFileSystem"]

#: Maximum length of a segment name, in bytes.
_NAME_BYTES_MAX = 255
#: Bytes that a copy reads at a time.
_COPY_BYTES = 1 << 20
#: Storage options that libraries pass to any file system. They have no effect here.
_COMMON_OPTIONS = {"asynchronous", "auto_mkdir", "listings_expiry_time", "loop", "max_paths", "use_listings_cache"}


class _Transaction(Transaction):
    """fsspec's own class drops written files if a block is nested, or if the commit of another file fails."""

    def __init__(self, fs: CairnFileSystem) -> None:
        super().__init__(fs)
        #: For each open block, the number of files that were written before it.
        self._blocks: list[int] = []

    def __enter__(self) -> _Transaction:
        self.start()
        self._blocks.append(len(self.files))
        return self

    def __exit__(self, kind: object, *details: object) -> None:
        earlier = self._blocks.pop()
        while kind and len(self.files) > earlier:
            self.files.pop().discard()
        if not self._blocks:
            super().__exit__(kind, *details)

    def start(self) -> None:
        if not self.fs._intrans:
            super().start()

    def complete(self, commit: bool = True) -> None:
        try:
            for file in list(self.files) if commit else []:
                file.commit()
        except BaseException:
            for file in self.files:
                file.abandon("another file of its transaction has failed")
            raise
        finally:
            super().complete(commit=False)


class CairnFileSystem(AbstractFileSystem):
    """The segments of a cluster as files. The arguments, fsspec's `storage_options`, are those of `Client` and `save`.

    A missing file raises `FileNotFoundError`. A failure of the cluster raises `cairnstore.Error`, because callers take
    any `OSError` for a missing file.
    """

    protocol = "cairn"
    transaction_type = _Transaction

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
            _fill(target, source)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **kwargs: Any) -> None:
        """Copies and then removes. It keeps a source that has changed during its copy."""
        if self._intrans:
            raise Error("invalid", f"cannot move {path1} in a transaction", "move it after the transaction")
        moves = self._moves(path1, path2, recursive, maxdepth)
        _check_targets(moves)
        heads = {source: self._movable_head(source) for source, target in moves if source != target}
        for source, target in moves:
            if source != target:
                with self._read(source) as content, self._open(target, "wb") as copy:
                    _fill(copy, content)
        for source in sorted(heads.keys() - {target for _, target in moves}):
            self._remove_copied(source, heads[source])

    def _moves(self, source: Any, target: Any, recursive: bool, maxdepth: int | None) -> list[tuple[str, str]]:
        """Returns each file that `mv` selects, with its target."""
        if isinstance(source, list) and isinstance(target, list):
            if len(source) != len(target):
                raise ValueError(f"cannot move {len(source)} paths to {len(target)} targets")
            moves: list[tuple[str, str]] = []
            for old, new in zip(self._strip_protocol(source), self._strip_protocol(target)):
                is_literal = self.isfile(old) and not (recursive and self.isdir(old))
                moves += [(old, new)] if is_literal else self._moves(old, new, recursive, maxdepth)
            return moves
        files = set(self._files(source, recursive, maxdepth))
        return [pair for pair in _CopyPlan(self, source, target, recursive, maxdepth).pairs if pair[0] in files]

    def _movable_head(self, path: str) -> Version:
        *older, head = self._client.history(_name(path))
        if pinned := [version.version for version in older if version.pinned]:
            message = f"cannot move cairn://{path}, because its pinned version {pinned[0]} would be lost"
            raise Error("conflict", message, "copy the file, or unpin that version")
        return head

    def _remove_copied(self, path: str, copied: Version) -> None:
        with ignoring("not_found"):
            if self._movable_head(path) == copied:
                with ignoring("conflict"), ignoring("invalid"):
                    self._client.rm(_name(path), if_digest=copied.digest)
                    return
            # A cluster before 0.4.0 refuses the condition. Any other refusal is raised again.
            if self._movable_head(path) == copied:
                self._client.rm(_name(path))
            else:
                log.warning("cairn://%s has changed during its move, and is not removed", path)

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

    def open(self, path: str, *args: Any, **kwargs: Any) -> Any:
        file = super().open(path, *args, **kwargs)
        if isinstance(file, io.TextIOWrapper):
            # The garbage collector may save an unclosed file before it finalises this wrapper.
            file.reconfigure(write_through=True)
        return file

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

    def _write(self, path: str, mode: str, autocommit: bool) -> Writer:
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
            writer = Writer(path, self._client._creation(name, options), autocommit)
        except Error as error:
            if error.code != "conflict" or not segment or segment.lease_ms or segment.kind != "file":
                raise
            self._client.claim(name, if_epoch=segment.epoch)
            writer = Writer(path, self._client._creation(name, options), autocommit)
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


class _CopyPlan:
    """Stands in for the file system in fsspec's `copy`, and records the sources and targets that it chooses."""

    def __init__(self, fs: CairnFileSystem, source: Any, target: Any, recursive: bool, maxdepth: int | None) -> None:
        self.pairs: list[tuple[str, str]] = []
        self._fs = fs
        self._target = target
        AbstractFileSystem.copy(self, source, target, recursive=recursive, maxdepth=maxdepth, on_error="raise")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fs, name)

    def isdir(self, path: str) -> bool:
        # A source that is both a file and a directory must not be left out.
        return self._fs.isdir(path) and (path == self._target or not self._fs.isfile(path))

    def cp_file(self, source: str, target: str) -> None:
        self.pairs.append((self._fs._strip_protocol(source), self._fs._strip_protocol(target)))


def _check_targets(moves: list[tuple[str, str]]) -> None:
    """Raises if these moves, in their order, would overwrite one of the files that they move."""
    written: dict[str, str] = {}
    for source, target in moves:
        for path in (source, target):
            if written.get(path, source) != source:
                message = f"cannot move both {written[path]} and {source}: one would overwrite the other at {path}"
                raise Error("invalid", message, "give each file a target of its own")
        written[target] = source


def _fill(target: Writer, source: Any) -> None:
    """Copies a file. A part of it is not worth keeping."""
    try:
        shutil.copyfileobj(source, target, _COPY_BYTES)
    except BaseException:
        target.discard()
        raise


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
