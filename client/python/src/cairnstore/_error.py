"""The exception of this package."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal


class Error(Exception):
    """A failed operation.

    Attributes:
        code: `invalid`, `not_found`, `conflict`, `unavailable`, `corrupt`, `durability`, `denied`, `interrupted`, `io`
            or `internal`, as for the `cairn` program. `no_program` if that program cannot be started.
        message: The failure, in words.
        hint: The next step to take.
        retryable: Whether the same call may succeed later.
        outcome: `none`, or `unknown` if the operation may have taken effect.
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

    def __str__(self) -> str:
        return f"{self.message} [{self.code}]\nhint: {self.hint}"


@contextmanager
def ignoring(code: str) -> Iterator[None]:
    """Suppresses an `Error` with this code."""
    try:
        yield
    except Error as error:
        if error.code != code:
            raise
