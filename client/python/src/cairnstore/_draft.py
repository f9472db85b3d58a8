"""Drafts: the content of `create` and `create_path`, from the start of the block to the commit.

A draft is in the spool if possible, and otherwise in TMPDIR. Only the process that has created a draft saves or
removes it.
"""

from __future__ import annotations

import fcntl
import glob
import hashlib
import os
import shutil
import stat
import tempfile
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from . import _spool
from ._error import Error, IgnoringSystemErrors, log

#: Unsaved drafts that are kept for each name and user. A loop that retries must not fill the disk of the node.
KEPT_MAX = 4
#: The start of the name of a directory of drafts.
_DIRECTORY_PREFIX = "cairnstore-draft-"


class Draft(ABC):
    """The content of one save."""

    def __init__(self, spool: str | None) -> None:
        self._folder = spool or tempfile.gettempdir()
        self._owner = os.getpid()

    @property
    def is_own(self) -> bool:
        """Whether this process has created the draft, and not inherited it."""
        return self._owner == os.getpid()

    @contextmanager
    def kept_on_failure(self, name: str) -> Iterator[None]:
        """Moves the content to a lasting path if the block raises, and reports that path."""
        try:
            yield
        except BaseException as failure:
            self.keep(name, failure)
            raise

    def keep(self, name: str, failure: BaseException) -> None:
        """Moves the content to a lasting path, and reports that path in the log and in `failure`."""
        identity = hashlib.sha256(f"{os.geteuid()} {name}".encode()).hexdigest()[:12]
        prefix = f"unsaved-{name.replace('/', '-')[-64:]}-{identity}-"
        try:
            kept = self._keep(Path(self._folder, f"{prefix}{time.time_ns():x}-{os.getpid()}"))
        except OSError as error:
            log.error("cannot keep the unsaved content of %s: %s", name, error)
            kept = None
        if kept and isinstance(failure, Error):
            failure.kept = kept
            failure.hint += f"; the content is kept at {kept}: pass that path to save(), or remove it"
        if kept:
            is_refused = isinstance(failure, Error) and failure.outcome == "none"
            result = "has failed" if is_refused else "was cut short, and may still take effect"
            log.warning("the save of %s %s; its content is kept at %s", name, result, kept)
            _remove_oldest(Path(self._folder), prefix, kept)

    @abstractmethod
    def _keep(self, place: Path) -> Path | None:
        """Moves the content to `place` or into it, and returns its path. `None` if there is no content."""


class FileDraft(Draft):
    """A file that the application receives open. It vanishes if the process is killed.

    Like a local file, it takes one descriptor. That descriptor also holds its lock.

    Attributes:
        path: The file's path. `None` if it has no name.
    """

    def __init__(self, spool: str | None) -> None:
        super().__init__(spool)
        descriptor, self.path = _spool.new_file(spool) if spool else _new_temporary_file(self._folder)
        _lock(descriptor)
        self._descriptor: int | None = descriptor
        self._file: IO[Any] | None = None
        self._directory: _SharedDirectory | None = None

    def open(self, mode: str, encoding: str | None = None, newline: str | None = None) -> IO[Any]:
        """Returns the application's file object, which it may close."""
        assert self._descriptor is not None
        self._file = os.fdopen(self._descriptor, mode, encoding=encoding, newline=newline, closefd=False)
        return self._file

    def finish(self) -> None:
        """Writes out and closes the application's file object."""
        file, self._file = self._file, None
        if file is None or self._descriptor is None:
            return
        if not self.is_own:
            # The child has a copy of its parent's buffer, which must not be written twice.
            with open(os.devnull, "r+b") as null:
                os.dup2(null.fileno(), self._descriptor, inheritable=False)
        file.close()

    def reader(self) -> int:
        """Reopens the finished file for reading, because a file with a writer cannot become a node's copy."""
        reader = os.open(self._source(), os.O_RDONLY)
        _lock(reader)
        self._replace_descriptor(reader)
        return reader

    def defer(self) -> None:
        """Lets the finished file wait for its save without a descriptor."""
        self._directory = _shared_directory(self._folder)
        place = self._directory.path / os.urandom(16).hex()
        self._move(place)
        self.path = str(place)
        self._replace_descriptor(None)

    def close(self) -> None:
        with suppress(OSError, ValueError):
            self.finish()
        if self.path and self.is_own:
            with suppress(FileNotFoundError):
                os.unlink(self.path)
        self._replace_descriptor(None)
        self._directory = None

    def _source(self) -> str:
        return self.path or f"/proc/self/fd/{self._descriptor}"

    def _replace_descriptor(self, new: int | None) -> None:
        old, self._descriptor = self._descriptor, new
        if old is not None:
            os.close(old)

    def _move(self, place: Path) -> None:
        if self.path:
            os.rename(self.path, place)
        else:
            # Python follows the link in /proc only if it gets a descriptor, which the kernel then ignores.
            os.link(self._source(), place, src_dir_fd=self._descriptor)

    def _keep(self, place: Path) -> Path | None:
        if os.stat(self._source()).st_size == 0:
            return None
        if not self.path or self._directory:
            os.chmod(self._source(), 0o600)
        self._move(place)
        _unshare(place)
        return place


class _SharedDirectory:
    """A directory like that of a `PathDraft`, whose one lock protects all deferred drafts of a process."""

    def __init__(self, folder: str) -> None:
        self.path, self._descriptor = _new_directory(folder)

    def __del__(self) -> None:
        if hasattr(self, "path"):
            with IgnoringSystemErrors():
                self.path.rmdir()
            os.close(self._descriptor)


_shared_directories: weakref.WeakValueDictionary[str, _SharedDirectory] = weakref.WeakValueDictionary()
os.register_at_fork(after_in_child=_shared_directories.clear)


def _shared_directory(folder: str) -> _SharedDirectory:
    return _shared_directories.get(folder) or _shared_directories.setdefault(folder, _SharedDirectory(folder))


class PathDraft(Draft):
    """A path in a new directory, where a library can also use temporary files and renames.

    The directory is locked. If its process is killed, the user's next draft of this kind removes it.
    """

    def __init__(self, spool: str | None, filename: str) -> None:
        super().__init__(spool)
        self._directory, self._descriptor = _new_directory(self._folder)
        self.path = self._directory / filename

    def check(self) -> None:
        """Raises unless the application has written the path and nothing beside it. Warns of open files."""
        unclosed = ", ".join(_open_for_writing(self._directory))
        found = sorted(os.listdir(self._directory))
        if found != [self.path.name]:
            message = f"the block must write exactly {self.path.name}, but has written {', '.join(found) or 'nothing'}"
            hint = "pass the library's suffix in filename=, or make the path a directory for several files"
            if unclosed:
                hint = f"close {unclosed} before the block ends"
            raise Error("invalid", message, hint if found else "create a file or a directory at the path")
        if unclosed:
            log.warning("still open at the end of create_path, and saved without buffered bytes: %s", unclosed)

    def close(self) -> None:
        if self.is_own:
            shutil.rmtree(self._directory, ignore_errors=True)
        os.close(self._descriptor)

    def _keep(self, place: Path) -> Path | None:
        found = os.listdir(self._directory)
        if not found:
            return None
        self._directory.rename(place)
        kept = place / found[0] if len(found) == 1 else place
        _unshare(kept)
        return kept


def _new_directory(folder: str) -> tuple[Path, int]:
    """Creates a directory for drafts. Returns its path, and the descriptor that holds its lock."""
    _remove_abandoned(folder)
    directory = Path(tempfile.mkdtemp(prefix=_DIRECTORY_PREFIX, dir=folder))
    descriptor = os.open(directory, os.O_RDONLY)
    _lock(descriptor)
    return directory, descriptor


def _new_temporary_file(folder: str) -> tuple[int, str | None]:
    """Creates a file that has no name yet, if the file system supports that."""
    try:
        return os.open(folder, os.O_TMPFILE | os.O_RDWR, 0o666), None
    except OSError:
        return tempfile.mkstemp(prefix="cairnstore-", dir=folder)


def _lock(descriptor: int) -> None:
    """Marks a draft as being in use. Without locks, a node removes a spool file only after a day."""
    with IgnoringSystemErrors():
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)


def _open_for_writing(directory: Path) -> list[str]:
    """Returns the names of the files below a directory that this process has open for writing."""
    directory = directory.resolve()
    found = set()
    for link in Path("/proc/self/fd").iterdir():
        with IgnoringSystemErrors():
            if (path := link.readlink()).is_relative_to(directory) and link.lstat().st_mode & stat.S_IWUSR:
                found.add(path.name)
    return sorted(found)


def _remove_abandoned(folder: str) -> None:
    for directory in glob.glob(os.path.join(glob.escape(folder), f"{_DIRECTORY_PREFIX}*")):
        with IgnoringSystemErrors():
            descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                # An empty directory may be so new that it is not locked yet.
                if os.fstat(descriptor).st_uid == os.geteuid() and os.listdir(descriptor):
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(directory)
            finally:
                os.close(descriptor)


def _remove_oldest(folder: Path, prefix: str, newest: Path) -> None:
    """Removes the unsaved drafts of one name beyond `KEPT_MAX`."""
    with IgnoringSystemErrors():
        others = [path for path in folder.glob(f"{prefix}*") if not newest.is_relative_to(path)]
        own = [path for path in others if path.lstat().st_uid == os.geteuid()]
        for path in sorted(own, reverse=True)[KEPT_MAX - 1 :]:
            log.warning("removing %s: only the newest %d unsaved contents of a name are kept", path, KEPT_MAX)
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()


def _unshare(kept: Path) -> None:
    """Replaces a file by a copy if a node has linked it. The failed save may yet be committed."""
    if not kept.is_file() or kept.stat().st_nlink == 1:
        return
    copy = kept.with_name(f"{kept.name}.copy")
    try:
        copy.touch(0o600, exist_ok=False)
        shutil.copyfile(kept, copy)
        copy.replace(kept)
    except OSError as error:
        log.warning("do not write to %s, which may be a node's copy; it cannot be copied: %s", kept, error)
        copy.unlink(missing_ok=True)
