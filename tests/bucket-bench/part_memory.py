"""Measures whether the memory of a restore from a directory store grows with the size of the state."""

import random
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import settings
import table
from processes import Process, output
from usage import Meter

SAMPLE_SECONDS = 0.01


def measure(cleanup: ExitStack) -> None:
    sizes = [settings.LARGE_MIB, settings.SMALL_MIB]
    table.row("**`cairn load --from` a directory**", f"{sizes[0]} MiB", f"Cairn, {sizes[1]} MiB")
    table.compare("peak memory", "MiB", (peak_of_load(cleanup, mib) for mib in sizes))


def blocks(count: int) -> Iterator[bytes]:
    """Yields rotations of one random MiB. They are incompressible for Cairn, which compresses each MiB separately."""
    noise = random.Random(0).randbytes(table.MIB)
    for index in range(count):
        yield noise[index:] + noise[:index]


def peak_of_load(cleanup: ExitStack, mib: int) -> float:
    """Saves, loads and checks a file. Returns the peak memory of the load in MiB."""
    state = Path("state")
    Path("bucket").mkdir()
    with state.open("wb") as original:
        original.writelines(blocks(mib))
    output(["cairn", "save", "file", str(state), "--to", "./bucket"])
    state.unlink()

    load = Process(cleanup, "load", ["cairn", "load", "file", "--from", "./bucket", "--out", str(state)])
    meter = Meter(cleanup, load.pid, period=SAMPLE_SECONDS)
    load.wait()
    with state.open("rb") as restored:
        if any(restored.read(len(block)) != block for block in blocks(mib)) or restored.read(1):
            raise RuntimeError(f"the restored file of {mib} MiB differs from the saved one")
    state.unlink()
    shutil.rmtree("bucket")
    return sum(meter.peak_mib().values())
