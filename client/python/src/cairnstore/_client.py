"""The client, with one method for each operation."""

from __future__ import annotations

import builtins
import io
import os
import tempfile
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from datetime import timedelta
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, BinaryIO, Literal, TextIO, TypedDict, overload

from . import _spool
from ._create import Creation, save
from ._error import Error, IgnoringSystemErrors, ignoring
from ._input import to_seconds
from ._lease import Lease
from ._patched import PatchedFile, may_read_in_place
from ._program import Program, command, file_operand, pairs
from ._results import Claimed, Event, Loaded, Saved, Segment, Summary, Version, parse

if TYPE_CHECKING:
    from typing_extensions import Unpack


Ack = Literal["all", "quorum", "one", "local", "global"]
Labels = Mapping[str, object]

#: Attempts to load the newest version with some labels. Retention may remove it after its look-up.
_LABELLED_LOADS_MAX = 3


class SaveOptions(TypedDict, total=False):
    """The keyword arguments of `save`, `create` and `create_path`. `None` selects the default of `cairn save`."""

    #: Number of other nodes that must hold a durable copy, 0 to 16.
    replicas: int | None
    #: The durable copies to wait for.
    ack: Ack | None
    #: Number of versions to keep from now on, 1 to 1024.
    keep: int | None
    #: The versions to upload to global storage: `always`, `background`, `every:K` or `never`.
    archive: str | None
    #: Save only if this is the newest version. 0 requires a new name.
    if_version: int | None
    #: Save only in this epoch.
    epoch: int | None
    #: A retry with the same id returns the first result.
    request_id: str | None
    #: Labels of the version. Values are converted with `str`.
    labels: Labels | None
    #: Protect the version from retention.
    pin: bool
    #: Make the node that takes the save the owner first, unless another node holds a lease.
    claim: bool
    #: Another name whose content resembles this one, so that only the changes travel. A missing base is ignored.
    base: str | None
    #: The version of `base`. Default: its newest.
    base_version: int | None


def _save_flags(options: SaveOptions) -> dict[str, object]:
    if unknown := options.keys() - SaveOptions.__annotations__.keys():
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    ack = options.get("ack") or os.environ.get("CAIRNSTORE_ACK") or None
    return {**options, "ack": ack, "labels": None, "label": pairs(options.get("labels"))}


def _encoding_for(mode: str, text: str, encoding: str | None, newline: str | None) -> str | None:
    """Checks the arguments of a file whose text mode is `text`. Returns its encoding, or `None` if it is binary."""
    if mode not in (text, f"{text}t", f"{text}b"):
        raise ValueError(f"the mode must be '{text}' or '{text}b', not {mode!r}: open() reads and create() writes")
    if not mode.endswith("b"):
        return encoding or "utf-8"
    if encoding is not None or newline is not None:
        raise ValueError(f"encoding and newline need the mode '{text}', not {mode!r}")
    return None


def _check_not_supervised(name: str) -> None:
    """Refuses to claim the name of the agent that runs this process. That would end the agent's epoch."""
    if os.environ.get("CAIRN_NAME") == name and os.environ.get("CAIRN_EPOCH"):
        raise Error("invalid", f"{name} belongs to the `cairn run` above this process", "use another name")


class Client:
    """A way to reach a cluster. It holds only settings, and can be shared among threads and processes.

    Args:
        endpoints: The nodes to try in order, as `HOST[:PORT]` or `unix:PATH`. Default: `CAIRN_ENDPOINTS`, those in the
            key file, or the node on this machine.
        key: The path or the text of a key file. Default: `CAIRN_KEY`, or the local key of the node on this machine.
        timeout: Seconds to keep retrying; for saves and loads, the longest time without progress. Default: 30.
        program: The path of `cairn`, or a name to find in this package's wheel or on PATH. It may be a wrapper, such
            as a script that runs ssh.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        key: str | os.PathLike[str] | None = None,
        timeout: float | timedelta | str | None = None,
        program: str | os.PathLike[str] = "cairn",
    ) -> None:
        if timeout is not None:
            timeout = to_seconds(timeout)
        if endpoints is not None and not isinstance(endpoints, str):
            endpoints = ",".join(endpoints)
        self._program = Program(os.fspath(program), endpoints, None if key is None else os.fspath(key), timeout)

    @overload
    def create(
        self, name: str, mode: Literal["wb"] = "wb", *, keep_unsaved: bool = True, **options: Unpack[SaveOptions]
    ) -> AbstractContextManager[BinaryIO]: ...
    @overload
    def create(
        self,
        name: str,
        mode: Literal["w", "wt"],
        *,
        encoding: str | None = None,
        newline: str | None = None,
        keep_unsaved: bool = True,
        **options: Unpack[SaveOptions],
    ) -> AbstractContextManager[TextIO]: ...
    def create(
        self,
        name: str,
        mode: str = "wb",
        *,
        encoding: str | None = None,
        newline: str | None = None,
        keep_unsaved: bool = True,
        **options: Unpack[SaveOptions],
    ) -> AbstractContextManager[IO[Any]]:
        """Returns a context manager for an empty file that is saved when the block ends, unless the block raises.

        The name and its ownership are checked before the block. The file is in the spool of the local node, and becomes
        that node's copy unless it is still mapped or open elsewhere. Without access to a spool, it is a temporary file.

        Args:
            mode: `"wb"`, or `"w"` for text.
            encoding: The encoding of text. Default: UTF-8.
            newline: The translation of line ends, as for the built-in `open`.
            keep_unsaved: If the save fails, keep the file at `Error.kept`. The newest four of a name stay.
        """
        encoding = _encoding_for(mode, "w", encoding, newline)
        creation = self._creation(name, options, keep_unsaved)
        return creation.file("r+" if encoding else "r+b", encoding, newline)

    def create_path(
        self, name: str, filename: str | None = None, *, keep_unsaved: bool = True, **options: Unpack[SaveOptions]
    ) -> AbstractContextManager[Path]:
        """Works like `create` for a library that takes a path. The block creates a file or a directory at that path.

        Args:
            filename: The last part of the path, if the library needs a suffix. Default: the last part of `name`.
        """
        if filename is not None and (filename in ("", ".", "..") or os.sep in filename):
            raise ValueError(f"the filename must be the name of a file without a directory, not {filename!r}")
        creation = self._creation(name, options, keep_unsaved)
        return creation.path(filename or os.path.basename(name))

    def _creation(self, name: str, options: SaveOptions, keep_unsaved: bool = True) -> Creation:
        return Creation(self._program, name, _save_flags(options), keep_unsaved)

    @overload
    def open(
        self, name: str, mode: Literal["rb"] = "rb", *, version: int | None = None, labels: Labels | None = None
    ) -> BinaryIO: ...
    @overload
    def open(
        self,
        name: str,
        mode: Literal["r", "rt"],
        *,
        version: int | None = None,
        labels: Labels | None = None,
        encoding: str | None = None,
        newline: str | None = None,
    ) -> TextIO: ...
    def open(
        self,
        name: str,
        mode: str = "rb",
        *,
        version: int | None = None,
        labels: Labels | None = None,
        encoding: str | None = None,
        newline: str | None = None,
    ) -> IO[Any]:
        """Opens a version for reading: the newest one, this `version`, or the newest with all these `labels`.

        The file is binary, or with the mode `"r"` text as in `create`. It is seekable, and stays readable if the
        version is removed. A directory reads as a tar stream.
        """
        encoding = _encoding_for(mode, "r", encoding, newline)
        # The path is one on the node's machine. On any other, a stranger could create it.
        if spool := _spool.find(self._program):
            # Without `peek`, the node writes a whole file for a patched copy.
            loaded, *patched = self._load(name, labels, version=version, peek=may_read_in_place())
            paths = patched[0]["files"] if patched else [loaded["path"]]
            if all(path and Path(path).is_relative_to(Path(spool).parent) for path in paths):
                with IgnoringSystemErrors():
                    if not patched:
                        return builtins.open(loaded["path"], mode, encoding=encoding, newline=newline)
                    file = io.BufferedReader(PatchedFile(paths, patched[0]["extents"], spool))
                    return io.TextIOWrapper(file, encoding, newline=newline) if encoding else file
        with tempfile.TemporaryFile(buffering=0, dir=spool) as download:
            # The version is selected again, because retention may have removed the one above.
            (loaded,) = self._load(name, labels, download.fileno(), version=version, out="-")
            if (size := download.seek(0, os.SEEK_END)) != loaded["size"]:
                message = f"{self._program.path} has passed {size} bytes of {name}, which has {loaded['size']}"
                raise Error("io", message, "make the wrapper pass standard output unchanged")
            download.seek(0)
            return builtins.open(os.dup(download.fileno()), mode, encoding=encoding, newline=newline)

    def _load(self, name: str, labels: Labels | None, file: int | None = None, **flags: object) -> list[Any]:
        arguments = command("load", name, label=pairs(labels), **flags)
        for _ in range(_LABELLED_LOADS_MAX - 1 if labels else 0):
            with ignoring("not_found"):
                return self._program.run(arguments, file=file)
        return self._program.run(arguments, file=file)

    def save(
        self,
        name: str,
        path: str | os.PathLike[str],
        *,
        exclude: Sequence[str] = (),
        move: bool = False,
        **options: Unpack[SaveOptions],
    ) -> Saved:
        """Saves a file or a directory as a new version.

        Args:
            exclude: Patterns of a directory's entries to leave out, such as `*.log`.
            move: Take the file instead of copying it. A file that is open for writing is copied and then removed.
        """
        patterns = [exclude] if isinstance(exclude, str) else list(exclude)
        flags = {**_save_flags(options), "exclude": patterns, "move": move}
        return parse(Saved, save(self._program, name, file_operand(path), flags))

    def load(
        self,
        name: str,
        path: str | os.PathLike[str],
        *,
        version: int | None = None,
        labels: Labels | None = None,
        force: bool = False,
    ) -> Loaded:
        """Writes a file or a directory to `path`, which must not exist unless `force` is set. See `open`."""
        (loaded,) = self._load(name, labels, out=file_operand(path), version=version, force=force)
        return parse(Loaded, loaded)

    def show(self, name: str) -> Segment:
        """Returns a segment with its versions."""
        (segment,) = self._program.run(command("show", name))
        return parse(Segment, segment)

    def ls(self, prefix: str = "") -> list[Summary]:
        """Returns the segments whose names start with `prefix`, ordered by name."""
        return [parse(Summary, segment) for segment in self._program.run(command("ls", prefix))]

    def history(self, name: str) -> list[Version]:
        """Returns the versions that a segment keeps, oldest first."""
        return self.show(name).versions

    def rm(self, *names: str, version: int | None = None, if_digest: str | None = None) -> None:
        """Removes segments with all their versions, even pinned ones, or only one `version` of each.

        With `if_digest`, a segment whose newest version has another digest raises `conflict`.
        """
        if names:
            self._program.run(command("rm", *names, version=version, if_digest=if_digest, yes=True))

    def pin(self, name: str, version: int) -> None:
        """Protects a version from retention."""
        self._program.run(command("pin", name, version=version))

    def unpin(self, name: str, version: int | None = None) -> None:
        """Removes the pin of a version, or by default all pins."""
        self._program.run(command("unpin", name, version=version))

    def claim(self, name: str, *, if_epoch: int | None = None) -> Claimed:
        """Makes this client's node the owner of an existing name, in a new epoch.

        Of several claims with the same `if_epoch`, only the first succeeds.
        """
        _check_not_supervised(name)
        (claimed,) = self._program.run(command("claim", name, if_epoch=if_epoch))
        return parse(Claimed, claimed)

    def release(self, name: str, epoch: int) -> None:
        """Gives up the ownership that was claimed in this epoch."""
        self._program.run(command("release", name, epoch=epoch))

    def lease(
        self, name: str, seconds: float | timedelta | str = 10, *, on_lost: Callable[[Error], object] | None = None
    ) -> Lease:
        """Returns a context manager that claims an existing name under a lease, renews it, and releases it at the end.

        No other node can claim the name meanwhile. The lease is lost when a renewal is refused, or none has succeeded
        for two thirds of `seconds`. Then `Lease.check` and the end of the block raise `Error`.

        Args:
            seconds: The duration of the lease, 1 to 3600.
            on_lost: Called once with the error, in the renewing thread.
        """
        _check_not_supervised(name)
        return Lease(self._program, name, to_seconds(seconds), on_lost)

    def watch(self, prefix: str = "", *, start: int | None = None) -> Generator[Event, None, None]:
        """Yields the changes to names that start with `prefix`, in order and at least once, until it is closed.

        `start` is the first revision to report. Without it, the watch begins some time after the first `next`, so pass
        `show(name).revision` to miss no change.
        """
        while True:
            with closing(self._program.stream(command("watch", prefix, **{"from": start}))) as lines:
                for line in lines:
                    event = parse(Event, line)
                    # The command ends after a `relist`, and is started again from here.
                    start = event.revision
                    yield event
