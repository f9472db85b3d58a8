"""The steps of `create` and `create_path`: check the save, let the application write a draft, and save the draft."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Literal

from . import _spool
from ._draft import Draft, FileDraft, PathDraft
from ._error import Error
from ._program import Program, command, file_operand

#: Size up to which a file travels in its request, and needs no path. The helper parses equal arguments only once.
INLINE_BYTES_MAX = 128 << 10


def save(program: Program, name: str, path: str, flags: Mapping[str, object], file: int | None = None) -> Any:
    """Runs `cairn save` and returns its document. A base that the key may not load is ignored, like a missing one."""
    try:
        (saved,) = program.run(command("save", name, path, **flags), file=file)
    except Error as error:
        if error.code != "denied" or error.outcome != "none" or not flags.get("base"):
            raise
        return save(program, name, path, {**flags, "base": None, "base_version": None}, file)
    return saved


@dataclass
class Creation:
    """A save whose content is yet to be written."""

    program: Program
    name: str
    flags: Mapping[str, object]
    keep_unsaved: bool

    @contextmanager
    def file(self, mode: str, encoding: str | None, newline: str | None) -> Iterator[IO[Any]]:
        with closing(self.file_draft()) as draft:
            yield draft.open(mode, encoding, newline)
            self.commit(draft)

    def file_draft(self) -> FileDraft:
        """Returns an empty draft, which the caller must close."""
        return FileDraft(self._check("file"))

    def commit(self, draft: FileDraft) -> None:
        draft.finish()
        if draft.is_own:
            with self._protecting(draft):
                reader = draft.reader()
                path = draft.path if os.lseek(reader, 0, os.SEEK_END) > INLINE_BYTES_MAX else None
                self._save(file_operand(path) if path else "-", reader)

    @contextmanager
    def path(self, filename: str) -> Iterator[Path]:
        with closing(PathDraft(self._check("any"), filename)) as draft:
            yield draft.path
            if draft.is_own:
                with self._protecting(draft):
                    draft.check()
                    with draft.path.open("rb") if draft.path.is_file() else nullcontext() as file:
                        self._save(file_operand(draft.path), file.fileno() if file else None)

    def _check(self, content: Literal["file", "any"]) -> str | None:
        """Raises if the save would be refused now. Returns the spool for the draft."""
        return _spool.usable(save(self.program, self.name, "-", {**self.flags, "check": content})["spool"])

    def _save(self, path: str, file: int | None) -> None:
        save(self.program, self.name, path, {**self.flags, "draft": True}, file)

    def _protecting(self, draft: Draft) -> AbstractContextManager[None]:
        return draft.kept_on_failure(os.fspath(self.name)) if self.keep_unsaved else nullcontext()
