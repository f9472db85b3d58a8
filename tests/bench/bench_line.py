"""Runs `cairn run --to` behind a line that is slow or long."""

import os
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import store
from line import Line
from processes import Process, output
from results import Result
from settings import MIB, Scale

FIRST_VERSION = "the bucket has the first version"
ROUND_TRIP_SECONDS = 0.030
# A rate at which an upload can be interrupted within a part, in bytes per second.
INTERRUPTED_RATE = 4 * MIB
FILES_PER_DIRECTORY = 100


def start_store(cleanup: ExitStack) -> int:
    os.environ.update(store.ENVIRONMENT, CAIRN_GLOBAL_KEY=output(["cairn", "global", "key"]))
    return store.start(cleanup)


def add_file(state: str, name: str, mebibytes: int) -> None:
    Path(state).mkdir(exist_ok=True)
    # The agent must not see a part of the file.
    Path("incoming").write_bytes(os.urandom(mebibytes * MIB))
    Path("incoming").rename(Path(state, name))


def agent(cleanup: ExitStack, line: Line, name: str, state: str, *flags: str) -> Process:
    url = store.cairn_url(line.endpoint)
    command = ["cairn", "run", name, "--state", f"{state}/", "--to", url, *flags, "--", "sleep", "infinity"]
    return Process(cleanup, state, command)


def until_logged(process: Process, text: str) -> None:
    process.wait_until(lambda: text in process.log())


def versions(port: int, name: str) -> int:
    url = store.cairn_url(f"http://{store.HOST}:{port}")
    return len(output(["cairn", "-o", "jsonl", "history", name, "--from", url]).splitlines())


def slow(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    port = start_store(cleanup)
    for nth, megabits in enumerate(scale.line_megabits):
        rate = megabits * 1e6 / 8
        state = f"slow-{nth}"
        add_file(state, "photos", scale.line_mib)
        begun = time.monotonic()
        running = agent(cleanup, Line(cleanup, port, rate), state, state)
        until_logged(running, FIRST_VERSION)
        title = f"First version of {scale.line_mib} MiB at {megabits:g} Mbit/s"
        yield Result(title, "s", [time.monotonic() - begun], "the line", [scale.line_mib * MIB / rate])
        running.kill()


def traffic(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    port = start_store(cleanup)
    yield sent_again(cleanup, port, scale)
    line = Line(cleanup, port)
    add_file("owner", "first", scale.grown_mib)
    owner = agent(cleanup, line, "app", "owner", "--standby")
    until_logged(owner, FIRST_VERSION)
    before = line.up.carried
    added = scale.grown_mib * 11 // 10
    # The third version shows that no upload has followed the second by itself.
    upload_file(owner, port, "second", added)
    upload_file(owner, port, "third", 1)
    title = f"Upload for adding {added} MiB to {scale.grown_mib} MiB, and then 1 MiB"
    yield Result(title, "MiB", [(line.up.carried - before) / MIB])

    line = Line(cleanup, port)
    until_logged(agent(cleanup, line, "app", "standby", "--standby"), "standing by")
    before = line.down.carried
    time.sleep(scale.bucket_seconds)
    kibibytes = (line.down.carried - before) / 1024
    yield Result("Download of an idle standby", "KiB/min", [kibibytes * 60 / scale.bucket_seconds])


def upload_file(owner: Process, port: int, name: str, mebibytes: int) -> None:
    count = versions(port, "app")
    add_file("owner", name, mebibytes)
    os.kill(owner.pid, signal.SIGUSR1)
    owner.wait_until(lambda: versions(port, "app") > count)


def sent_again(cleanup: ExitStack, port: int, scale: Scale) -> Result:
    """Kills the machine when three quarters of its first version have been sent."""
    line = Line(cleanup, port, INTERRUPTED_RATE)
    add_file("crashed", "photos", scale.grown_mib)
    first = agent(cleanup, line, "crashed", "crashed")
    first.wait_until(lambda: line.up.carried >= scale.grown_mib * MIB * 3 / 4)
    first.kill()
    Path("crashed.log").unlink()
    second = agent(cleanup, line, "crashed", "crashed")
    until_logged(second, FIRST_VERSION)
    second.kill()
    title = f"Sent again after a crash within an upload of {scale.grown_mib} MiB"
    return Result(title, "MiB", [line.up.carried / MIB - scale.grown_mib])


def restore(cleanup: ExitStack, scale: Scale) -> Iterator[Result]:
    port = start_store(cleanup)
    os.environ["RESTIC_PASSWORD"] = store.CREDENTIAL
    for nth in range(scale.restored_files):
        path = Path("state", str(nth // FILES_PER_DIRECTORY), str(nth))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(scale.file_mib * MIB // scale.restored_files))

    def restic(line: Line, *words: str) -> list[str]:
        return ["restic", "--no-cache", "--quiet", "--repo", f"s3:{line.endpoint}/{store.BUCKET}/restic", *words]

    near = Line(cleanup, port)
    output(["cairn", "run", "app", "--state", "state/", "--to", store.cairn_url(near.endpoint), "--", "true"])
    output(restic(near, "init"))
    output(restic(near, "backup", "state"))

    far = Line(cleanup, port, round_trip=ROUND_TRIP_SECONDS)
    commands = [
        ["cairn", "load", "app", "--from", store.cairn_url(far.endpoint), "--out", "restored/state"],
        restic(far, "restore", "latest", "--target", "restored"),
    ]
    seconds: list[list[float]] = [[], []]
    for _ in range(scale.slow_rounds):
        for command, samples in zip(commands, seconds, strict=True):
            Path("restored").mkdir()
            output(["sync", "--file-system", "."])
            begun = time.monotonic()
            output(command)
            # restic leaves its files in the page cache.
            output(["sync", "--file-system", "."])
            samples.append(time.monotonic() - begun)
            output(["diff", "--recursive", "state", "restored/state"])
            shutil.rmtree("restored")
    title = f"Restore {scale.file_mib} MiB in {scale.restored_files:,} files, with 30 ms of delay"
    yield Result(title, "s", seconds[0], "restic", seconds[1])
