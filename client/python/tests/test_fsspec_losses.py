"""`cairn://` deletes only what it has copied, reports every file that it drops, and needs no extra descriptors."""

import gc
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from cairnstore.fsspec import CairnFileSystem
from cluster import cluster, environment, fails, put


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Nodes of this file's own, because unsaved files stay in the spool."""
    with cluster(tmp_path_factory.mktemp("nodes")) as running:
        yield running


@pytest.fixture
def fs(nodes):
    return CairnFileSystem(nodes[0].endpoint, skip_instance_cache=True)


def move(fs, name, files, source, target, **options):
    """Creates files that contain their own paths, and moves some. All paths are relative to `name`."""

    def full(path):
        return [full(one) for one in path] if isinstance(path, list) else f"{name}/{path}"

    fs.pipe({full(file): file.encode() for file in files})
    fs.mv(full(source), full(target), **options)


def contents(fs, name):
    return {path.removeprefix(f"{name}/"): fs.read_text(path) for path in fs.find(name)}


def kept(log):
    return [Path(path).read_bytes() for path in re.findall(r"kept at (\S+)$", log, re.MULTILINE)]


def descriptors():
    gc.collect()
    return len(os.listdir("/proc/self/fd"))


@pytest.mark.parametrize(
    ("source", "target", "recursive", "expected"),
    [
        (["run"], ["old"], True, {"old/a": "run/a", "old/b": "run/b"}),
        ("run", "old", False, {"old": "run", "run/a": "run/a"}),
        (["run"], ["old"], True, {"old": "run", "old/a": "run/a"}),
        (["a[1]"], ["b"], False, {"b": "a[1]", "a1": "a1"}),
        (["b", "a"], ["c", "b"], False, {"b": "a", "c": "b"}),
    ],
)
def test_move_keeps_every_file(fs, name, source, target, recursive, expected):
    move(fs, name, expected.values(), source, target, recursive=recursive)
    assert contents(fs, name) == expected


@pytest.mark.parametrize(
    ("source", "target"),
    [(["a/f", "a/z/f"], "new/"), (["a/f", "a/z/f"], ["a/z/f", "a/f"]), ("a/", "a/z"), (["a/f", "a/z/f"], ["one"])],
)
def test_move_that_would_lose_one_of_its_files_changes_nothing(fs, name, source, target):
    with pytest.raises(Exception, match="cannot move"):
        move(fs, name, ["a/f", "a/z/f"], source, target, recursive=True)
    assert contents(fs, name) == {"a/f": "a/f", "a/z/f": "a/z/f"}


def test_move_refuses_to_remove_an_older_pinned_version(fs, client, name):
    put(client, f"{name}/a", b"best", pin=True)
    with fails("conflict", "pinned version 1"):
        move(fs, name, ["a"], "a", "b")


@pytest.mark.parametrize("rewritten", ["a", "b"])
def test_move_keeps_a_source_that_is_rewritten_after_its_copy(fs, client, name, monkeypatch, rewritten):
    def rewrite_and_remove(removed, **condition):
        monkeypatch.undo()
        put(client, f"{name}/{rewritten}", b"newer")
        client.rm(removed, **condition)

    monkeypatch.setattr(fs._client, "rm", rewrite_and_remove)
    move(fs, name, ["a", "b"], ["a", "b"], ["c", "d"])
    assert contents(fs, name) == {rewritten: "newer", "c": "a", "d": "b"}


@pytest.mark.parametrize(("mode", "content"), [("wb", b"whole"), ("w", "whole")])
def test_unclosed_file_in_a_reference_cycle_is_saved(fs, name, mode, content):
    cycle = [fs.open(name, mode)]
    cycle.append(cycle)
    cycle[0].write(content)
    del cycle
    gc.collect()
    assert fs.cat_file(name) == b"whole"


def test_nested_transaction_discards_only_its_own_files(fs, name):
    with fs.transaction:
        fs.write_text(f"{name}/outer", "1")
        with fs.transaction:
            fs.write_text(f"{name}/inner", "2")
        with pytest.raises(TypeError), fs.transaction:
            fs.pipe({f"{name}/failed": b"3", f"{name}/wrong": None})
    assert contents(fs, name) == {"outer": "1", "inner": "2"}


def test_failed_commit_keeps_the_rest_of_its_transaction(fs, client, name, caplog):
    with fails("conflict"), fs.transaction:
        with fs.open(f"{name}/a", "xb") as file:
            file.write(b"refused")
        fs.pipe_file(f"{name}/b", b"next")
        put(client, f"{name}/a", b"first")
    assert kept(caplog.text) == [b"refused", b"next"]


@pytest.mark.parametrize(
    ("code", "warning"),
    [
        ("with write(): sys.exit(0)", "kept at"),
        ("fs.start_transaction(); write().close()", "unsaved at exit"),
        ("write(autocommit=False).close(); fs.start_transaction(); gc.collect()", "never committed"),
        ("threading.Thread(target=lambda _: signal.pause(), args=[write()], daemon=True).start()", "unsaved at exit"),
        ("in_child(lambda: sys.argv.append(write()))", "unsaved at exit"),
        ("with write() as file: in_child(lambda: file.write(b'more'))", "opened before a fork"),
        ("with fs.transaction: file = write(compression='gzip')", "committed while it is open"),
    ],
)
def test_program_that_loses_written_bytes_is_warned(nodes, name, code, warning):
    start = f"""if True:
        import gc, multiprocessing, signal, sys, threading
        from cairnstore.fsspec import CairnFileSystem
        fs = CairnFileSystem()
        def write(**options):
            file = fs.open("{name}", "wb", **options)
            file.write(b"whole")
            return file
        def in_child(function):
            multiprocessing.get_context("fork").Process(target=function).start()
    """
    command = [sys.executable, "-c", f"{start}\n{code}"]
    assert warning in subprocess.run(command, env=environment(nodes[0]), capture_output=True, text=True).stderr


@pytest.mark.usefixtures("writer")
def test_file_takes_one_descriptor_while_open_and_none_until_its_commit(fs, name):
    sizes = [0, 1, 2, 200_000]
    with fs.transaction:
        fs.touch(f"{name}/first")
        before = descriptors()
        with ExitStack() as files:
            for size in sizes:
                files.enter_context(fs.open(f"{name}/{size}", "wb")).write(b"x" * size)
            assert descriptors() == before + len(sizes)
        assert descriptors() == before
    assert descriptors() < before
    assert contents(fs, name) == {"first": ""} | {str(size): "x" * size for size in sizes}


def test_only_a_few_patched_files_take_a_second_descriptor(fs, name, monkeypatch):
    monkeypatch.setattr("cairnstore._patched.IN_PLACE_MAX", 1)
    base = os.urandom(9 << 20)
    for end in (b"1", b"2", b"3"):
        fs.pipe_file(name, base + end)
    before = descriptors()
    with fs.open(name) as in_place, fs.open(name) as plain:
        assert descriptors() == before + 3
        assert in_place.read() == plain.read() == base + b"3"
