"""The exception and the logger of this package."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

#: Control characters other than tabs and line feeds, and those that reverse the direction of a text.
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")


def _printable(text: str) -> str:
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def _escape(record: logging.LogRecord) -> bool:
    if _CONTROL.search(message := record.getMessage()):
        record.msg = _printable(message)
        record.args = ()
    return True


log = logging.getLogger("cairnstore")
log.addFilter(_escape)


class Error(Exception):
    """A failed operation.

    Attributes:
        code: `invalid`, `not_found`, `conflict`, `unavailable`, `corrupt`, `durability`, `denied`, `interrupted`, `io`
            or `internal`, as for the `cairn` program. `no_program` if that program cannot be started, or belongs
            to a release that cannot serve this package.
        message: The failure, in words.
        hint: The next step to take.
        retryable: Whether the same call may succeed later.
        outcome: `none`, or `unknown` if the operation may have taken effect.
        kept: The path of the content that `create` or `create_path` has failed to save, or `None`.
    """

    def __init__(
        self, code: str, message: str, hint: str, retryable: bool = False, outcome: Literal["none", "unknown"] = "none"
    ) -> None:
        # With all fields in `args`, the error can be pickled and sent to other ranks.
        super().__init__(code, message, hint, retryable, outcome)
        self.code = code
        self.message = message
        self.hint = hint
        self.retryable = retryable
        self.outcome = outcome
        self.kept: Path | None = None

    def __str__(self) -> str:
        return _printable(f"{self.message} [{self.code}]\nhint: {self.hint}")


@contextmanager
def ignoring(code: str) -> Iterator[None]:
    """Suppresses an `Error` with this code."""
    try:
        yield
    except Error as error:
        if error.code != code:
            raise


class IgnoringSystemErrors:
    """Suppresses the `OSError` of a system call, but not the `TimeoutError` that an application's alarm raises."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, OSError) and not (isinstance(error, TimeoutError) and error.errno is None)
