"""The durations and directories that this package interprets itself. `cairn` parses all other values."""

from __future__ import annotations

import os
import re
from datetime import timedelta
from numbers import Number
from pathlib import Path

from ._error import Error

_SECONDS_PER_UNIT = {"ms": 0.001, "s": 1, "sec": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}
#: A number and its unit. A capital M is no unit here, because it can mean months to `cairn`.
_TERM = r"((?:\d*\.)?\d+) *((?i:ms|sec|s|min|h|d)|m) *"


def to_seconds(value: float | timedelta | str) -> float:
    """Converts a duration."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, str) and re.fullmatch(f"(?:{_TERM})+", value.strip()):
        return sum(float(number) * _SECONDS_PER_UNIT[unit.lower()] for number, unit in re.findall(_TERM, value))
    if isinstance(value, str) or not isinstance(value, (float, Number)):
        raise TypeError(f"expected a number of seconds, a timedelta or a text such as '1m 30s', not {value!r}")
    return value


def to_directory(path: str | os.PathLike[str]) -> Path:
    """Returns an absolute path. It expands `~`, and the variables in the components that do not exist."""
    given = Path(path)
    start = next((start for start in (given, *given.parents) if os.path.exists(start)), Path(given.anchor))
    rest = re.sub(r"\$(?:([A-Za-z_]\w*)|\{(\w+)\})", _value_of, str(given.relative_to(start)))
    return Path(f"{start}/{rest}" if start.parts else rest).expanduser().resolve()


def _value_of(variable: re.Match[str]) -> str:
    if value := os.environ.get(variable[1] or variable[2]):
        return value
    raise Error("invalid", f"the variable {variable[0]} is not set, or is empty", "set it, or write the full path")
