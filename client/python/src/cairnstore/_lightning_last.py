"""Lets Lightning's `ckpt_path="last"` find a checkpoint on `cairn://`.

`ModelCheckpoint` lists its directory through fsspec, whose paths have no protocol. Lightning then searches the local
disk for these paths, and trains from the beginning. It has no hook for that search, so this module wraps the method.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any


def install() -> None:
    """Adapts Lightning, under both of its names, if it is imported. Other file systems are unaffected."""
    for package in ("lightning.pytorch", "pytorch_lightning"):
        callback: Any = getattr(sys.modules.get(f"{package}.callbacks"), "ModelCheckpoint", None)
        find = getattr(callback, "_find_last_checkpoints", None)
        if find and not hasattr(find, "keeps_cairn_protocol"):
            callback._find_last_checkpoints = _keeping_protocol(find)


def _keeping_protocol(find: Callable[..., set[str]]) -> Callable[..., set[str]]:
    @functools.wraps(find)
    def find_urls(callback: Any, *args: Any, **kwargs: Any) -> set[str]:
        paths = find(callback, *args, **kwargs)
        if not str(callback.dirpath).startswith("cairn://"):
            return paths
        return {"cairn://" + path.removeprefix("cairn://") for path in paths}

    vars(find_urls)["keeps_cairn_protocol"] = True
    return find_urls
