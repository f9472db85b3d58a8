"""Calls through a `program=` that passes only arguments and standard streams, as ssh and `docker exec -i` do."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from cairnstore import Client
from cluster import Node, fails, get, put

Wrap = Callable[..., Client]
#: Each stream goes through a pipe, and the exit status is lost.
PIPES = 'echo "1 new mail" > /dev/stderr; { cat | cairn "$@" 2>&1 >&3 | cat >&2; } 3>&1 | cat'


@pytest.fixture
def wrap(nodes: list[Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Wrap:
    """Returns a client whose program is this shell script."""
    monkeypatch.setenv("CAIRN_ENDPOINTS", nodes[0].endpoint)

    def client(script: str, **options: Any) -> Client:
        program = tmp_path / "wrapper"
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
        return Client(program=program, **options)

    return client


@pytest.mark.usefixtures("writer")
def test_files_pass_through_the_standard_streams(wrap: Wrap, name: str) -> None:
    client = wrap(PIPES)
    content = os.urandom(300_000)
    put(client, name, content)
    with client.create_path(name) as path:
        path.touch()
    assert (get(client, name, version=1), get(client, name)) == (content, b"")


def test_refusals_are_raised_without_an_exit_status(wrap: Wrap, name: str) -> None:
    client = wrap(PIPES)
    earlier = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        with fails("durability"):
            put(client, name, b"work", replicas=9, keep_unsaved=False)
        with fails("invalid", "replicas"):
            put(client, name, b"work", replicas=-1)
        assert client.ls(name) == []
    finally:
        signal.signal(signal.SIGCHLD, earlier)


def test_options_of_the_wrapper_apply_and_a_closed_watch_ends_it(
    wrap: Wrap, nodes: list[Node], name: str, tmp_path: Path
) -> None:
    client = wrap(f'echo $$ > {tmp_path}/pid; exec cairn --endpoint={nodes[1].endpoint} "$@"')
    put(client, name, b"")
    with closing(client.watch(name, start=client.show(name).revision)) as events:
        assert next(events).name == name
    assert not Path("/proc", (tmp_path / "pid").read_text().strip()).exists()
    assert client.show(name).owner == "n2"


def test_script_that_only_executes_the_program_runs_once(wrap: Wrap, name: str, tmp_path: Path) -> None:
    put(wrap(f'echo start >> {tmp_path}/log; exec cairn "$@"'), name, b"")
    assert (tmp_path / "log").read_text() == "start\n"


def test_stream_that_is_cut_short_is_neither_saved_nor_loaded(
    wrap: Wrap, client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cairnstore._spool.usable", lambda spool: None)
    put(client, name, bytes(5000))
    lossy = wrap('head -c 1000 | cairn "$@" | { head -c 1000; cat > /dev/null; }')
    with fails("io", "passed 1000 of 2000 bytes"):
        put(lossy, name, bytes(2000), keep_unsaved=False)
    with fails("io", "passed 1000 bytes .* which has 5000"):
        lossy.open(name)


@pytest.mark.parametrize("script", ["exec sleep 600", '[ "$1" = serve ] || exec sleep 600'], ids=["start", "call"])
def test_time_out_ends_a_silent_wrapper(wrap: Wrap, script: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cairnstore._program.SILENCE_SECONDS_MIN", 0)
    with fails("unavailable", "wrapper has not"):
        wrap(script, timeout=0.25).ls()
