"""The disk space, the IO and the pauses that `cairn run --to` costs its program. They run only when named."""

import os
import random
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import database
import guest
from dev_cluster import Agent
from processes import CommandError, UnsupportedError, io_bytes, output, tree
from results import Result
from settings import MIB, Scale

STATE = "disk/state"
DATABASE = f"{STATE}/app.db"
# The database takes this fraction of the large state.
DATABASE_DIVISOR = 16
# Each order writes this fraction of the files.
ORDER_DIVISOR = 16
# A share of the disk counts once patches of this many times the state are saved.
PATCHED_STATES = 3
# An agent reports a change as overdue after 30 s, in these words.
OVERDUE = "the state was not saved for"
# Saves after a compaction, in which retention releases the old base.
SAVES_AFTER_COMPACTION = 12


def mount_disk(cleanup: ExitStack, mib: int) -> None:
    """Mounts an empty ext4 of this size, all of which users may fill."""
    Path("disk").mkdir()
    output(["mkfs.ext4", "-q", "-m0", "disk.img", f"{mib}M"])
    try:
        output(["mount", "-o", "loop", "disk.img", "disk"])
    except CommandError as error:
        raise UnsupportedError(f"cannot mount a loop device: {error}") from error
    cleanup.callback(output, ["umount", "--lazy", os.path.abspath("disk")])
    Path(STATE).mkdir()


def start(cleanup: ExitStack, state: str, program: list[str]) -> Agent:
    """Starts an agent, and waits until its program runs."""
    if "CAIRN_GLOBAL_KEY" not in os.environ:
        os.environ["CAIRN_GLOBAL_KEY"] = output(["cairn", "global", "key"])
        Path("bucket").mkdir()
    replies = guest.replies()
    flags = ["--state", state, "--every", "1s", "--to", "./bucket"]
    agent = Agent(cleanup, f"agent-{replies}", ["cairn", "-o", "json", "run", "app", *flags, "--", *program])
    agent.wait_until(lambda: guest.replies() > replies)
    return agent


def await_save(agent: Agent) -> bool:
    """Waits for a further save. Returns False if that becomes overdue."""
    saves = len(agent.events("saved"))
    agent.wait_until(lambda: len(agent.events("saved")) > saves or OVERDUE in agent.log())
    return OVERDUE not in agent.log()


def await_saves(agent: Agent, count: int) -> bool:
    return all(await_save(agent) for _ in range(count))


def write_and_save(agent: Agent, numbers: list[int]) -> bool:
    """Lets the program write these files, and returns whether a version has them."""
    replies = guest.replies()
    guest.order(numbers)
    agent.wait_until(lambda: guest.replies() > replies)
    # The first of these saves may have an earlier cut.
    return await_saves(agent, 2)


def state_bytes() -> int:
    return int(output(["du", "--summarize", "--block-size=1", STATE]).split()[0])


def check_saved(agent: Agent) -> None:
    agent.stop()
    output(["cairn", "load", "app", "--from", "./bucket", "--out", "loaded"])
    output(["diff", "--recursive", "--brief", STATE, "loaded"])


def large_state(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    """Measures the extra space after a compaction, and the IO of a restart."""
    mount_disk(cleanup, scale.footprint_disk_mib)
    database_mib = scale.file_mib // DATABASE_DIVISOR
    files = (scale.file_mib - database_mib) * MIB // guest.FILE_BYTES
    database.create(DATABASE, database_mib)
    for number in range(files):
        guest.write_file(STATE, number)
    program = guest.command(DATABASE, STATE)
    agent = start(cleanup, f"{STATE}/", program)

    def bases() -> set[Path]:
        return set(Path("disk").glob(".state.cairn-node/segments/*.base"))

    agent.wait_until(bases)
    first = bases()
    # A busy application changes the same pages again and again.
    while bases() <= first:
        if not write_and_save(agent, list(range(files // ORDER_DIVISOR))):
            raise RuntimeError("the saves fail")
    await_saves(agent, SAVES_AFTER_COMPACTION)
    output(["sync", "--file-system", STATE])
    size = state_bytes()
    yield Result(
        "Extra disk space after a compaction", "\N{MULTIPLICATION SIGN}", [shutil.disk_usage(STATE).used / size - 1]
    )

    agent.stop()
    agent = start(cleanup, f"{STATE}/", program)
    # The program's own IO does not count.
    moved = io_bytes([pid for pid in tree(agent.pid) if guest.__file__ not in first_arguments(pid)])
    yield Result("Restart: read and written until the program runs", "% of the state", [100 * moved / size])
    await_saves(agent, 2)
    check_saved(agent)


def first_arguments(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:2]


def share(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    """Lets a state grow in steps, and patches it at each, until it is no longer saved."""
    mount_disk(cleanup, scale.share_disk_mib)
    database.create(DATABASE, 1)
    agent = start(cleanup, f"{STATE}/", guest.command(DATABASE, STATE))
    files = 0
    largest = 0.0

    def is_saved_at(percent: int) -> bool:
        nonlocal files
        wanted = shutil.disk_usage(STATE).total * percent / 100
        while (lacking := wanted - state_bytes()) > 0:
            added = int(min(lacking, wanted / ORDER_DIVISOR)) // guest.FILE_BYTES + 1
            files += added
            if not write_and_save(agent, list(range(files - added, files))):
                return False
        orders = (random.sample(range(files), files // ORDER_DIVISOR) for _ in range(PATCHED_STATES * ORDER_DIVISOR))
        return all(write_and_save(agent, numbers) for numbers in orders)

    for percent in scale.shares_percent:
        if not is_saved_at(percent):
            print(f"unsaved at {percent} %: {agent.events('save_failed')[-1]}")
            break
        largest = percent
    else:
        check_saved(agent)
    yield Result("Largest share of the disk that stays saved", "%", [largest], better="higher")


def checkpoints(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    """Measures the pauses of a large database, whose equal transactions fill each round of its log alike."""
    database.create("app.db", scale.checkpoint_mib)
    agent = start(cleanup, "app.db", guest.command("app.db"))
    agent.wait_for_further_cuts(3)
    earlier = len(agent.pauses_ms())
    time.sleep(scale.checkpoint_seconds)
    pauses_ms = agent.pauses_ms()[earlier:]
    yield Result(f"SQLite of {scale.checkpoint_mib} MiB: longest pause across checkpoints", "ms", [max(pauses_ms)])
    agent.stop()
    output(["cairn", "load", "app", "--from", "./bucket", "--out", "loaded.db"])
    if database.digest("loaded.db") != database.digest("app.db"):
        raise RuntimeError("the rows of the last version differ from those of the database")
