"""Save and load replicated checkpoints with Cairn.

    with cairnstore.create("etl/offsets") as file:
        file.write(offsets)
    with cairnstore.open("etl/offsets") as file:
        offsets = file.read()

Every call runs the `cairn` program, which must be on PATH. The functions of this module use the node and the key that
the environment names; a `Client` takes others.

- `cairnstore.torch`: one checkpoint over the ranks of a PyTorch job.
- `cairnstore.sharded`: the protocol behind it, for other frameworks.
"""

from ._client import Client, SaveOptions
from ._error import Error
from ._lease import Lease
from ._results import Claimed, Event, Loaded, Saved, Segment, Summary, Version

_default = Client()

create = _default.create
open = _default.open
save = _default.save
load = _default.load
show = _default.show
ls = _default.ls
history = _default.history
rm = _default.rm
pin = _default.pin
unpin = _default.unpin
claim = _default.claim
release = _default.release
lease = _default.lease
watch = _default.watch

__all__ = [
    "Claimed",
    "Client",
    "Error",
    "Event",
    "Lease",
    "Loaded",
    "SaveOptions",
    "Saved",
    "Segment",
    "Summary",
    "Version",
    "claim",
    "create",
    "history",
    "lease",
    "load",
    "ls",
    "open",
    "pin",
    "release",
    "rm",
    "save",
    "show",
    "unpin",
    "watch",
]
