"""`cairn://`: fsspec's own suite, and the behaviour that it leaves open. Its users run in `training/`."""

from __future__ import annotations

import itertools
import pickle
import posixpath
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import fsspec
import pytest
from fsspec.core import OpenFile
from fsspec.tests import abstract

import cairnstore
from cairnstore._escape import name_of, path_of
from cairnstore.fsspec import CairnFileSystem
from cluster import Node, cluster, fails, get, python


class TestSuiteOfFsspec(
    abstract.AbstractFixtures,
    abstract.AbstractCopyTests,
    abstract.AbstractGetTests,
    abstract.AbstractOpenTests,
    abstract.AbstractPipeTests,
    abstract.AbstractPutTests,
):
    @pytest.fixture(scope="class")
    @classmethod
    def fs(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[CairnFileSystem]:
        with cairnstore.local(tmp_path_factory.mktemp("fsspec")):
            yield CairnFileSystem(replicas=0)

    @pytest.fixture
    def fs_path(self, name: str) -> str:
        return f"{name}/.day=7"

    @pytest.fixture
    def fs_join(self) -> Callable[..., str]:
        return posixpath.join

    @pytest.fixture
    def supports_empty_directories(self) -> bool:
        return False


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    """Nodes of this file's own, because a refused save leaves its file in the spool."""
    with cluster(tmp_path_factory.mktemp("nodes")) as running:
        yield running


@pytest.fixture
def fs(nodes: list[Node]) -> CairnFileSystem:
    return CairnFileSystem(nodes[0].endpoint)


def test_paths_and_names_map_one_to_one() -> None:
    assert name_of("my_run/.metadata/epoch=1.ckpt") == "my_run/_-.metadata/_-epoch_3D1.ckpt"
    is_name = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*").fullmatch
    pieces = ["", "a", ".", "-", "_", "_-", "=", "_3D", "_5F", "_2F", "_FF", "é", "\n", "\udcff"]
    for text in set(map("".join, itertools.product(pieces, repeat=4))) - {"", ".", ".."}:
        assert is_name(name_of(text))
        assert path_of(name_of(text)) == text
        if is_name(text):
            assert name_of(path_of(text)) == text
            assert path_of(text) not in ("", ".", "..")


def test_file_is_a_segment_with_appends_and_ranges(fs: CairnFileSystem, client: cairnstore.Client, name: str) -> None:
    for line in ("one\n", "two\n"):
        with fs.open(f"cairn:///{name}//./log", "a") as file:
            file.write(line)
    assert get(client, f"{name}/log") == b"one\ntwo\n"
    assert pickle.loads(pickle.dumps(fs)).cat_file(f"{name}/log", start=-4, end=-1) == b"two"
    assert fs.ls(name) == [fs.info(f"{name}/log")]
    assert fs.info(f"{name}/log")["version"] == 2


def test_failed_block_or_transaction_commits_nothing(fs: CairnFileSystem, name: str) -> None:
    with pytest.raises(TypeError), fs.open(name, "wb") as file:
        file.writelines([b"half", None])
    with pytest.raises(TypeError), fs.transaction, fs.open(name, "w") as file:
        file.writelines(["half", None])
    with fs.transaction:
        fs.pipe_file(name, b"whole")
        assert not fs.exists(name)
    assert fs.cat_file(name) == b"whole"


@pytest.mark.parametrize("compression", [None, "gzip"])
def test_file_that_a_wrapper_closes_after_an_exception_is_kept_but_not_saved(
    fs: CairnFileSystem, name: str, compression: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(TypeError), OpenFile(fs, name, "w", compression) as file:
        file.writelines(["half", None])
    assert not fs.exists(name)
    assert "may be incomplete after TypeError" in caplog.text
    with fsspec.open(caplog.text.partition("kept at ")[2].split()[0], "rt", compression=compression) as kept:
        assert kept.read() == "half"


def test_file_that_an_exception_handler_writes_is_saved(fs: CairnFileSystem, name: str) -> None:
    try:
        raise KeyboardInterrupt
    except KeyboardInterrupt:
        fs.write_text(name, "last state")
    assert fs.read_text(name) == "last state"


def test_file_that_a_crash_leaves_open_is_not_saved(fs: CairnFileSystem, nodes: list[Node], name: str) -> None:
    code = f"""if True:
        import atexit
        atexit.register(lambda: file.close())
        from cairnstore.fsspec import CairnFileSystem
        file = CairnFileSystem().open("{name}", "wb")
        print(file.write(b"half"))
        raise MemoryError
    """
    with python(nodes[0], code) as process:
        assert process.communicate()[0] == "4\n"
    assert not fs.exists(name)


@pytest.mark.parametrize("mode", ["w", "wb"])
def test_unclosed_file_is_saved_with_a_warning(
    fs: CairnFileSystem, name: str, mode: str, caplog: pytest.LogCaptureFixture
) -> None:
    fs.open(name, mode)
    assert fs.exists(name)
    assert "was not closed, and may be incomplete" in caplog.text


def test_refused_save_of_an_unclosed_file_is_logged(
    fs: CairnFileSystem, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    file = fs.open(name, "xb")
    fs.touch(name)
    del file
    assert f"cannot save cairn://{name}" in caplog.text


def test_writer_takes_a_name_unless_it_has_a_lease(fs: CairnFileSystem, nodes: list[Node], name: str) -> None:
    other = CairnFileSystem(nodes[1].endpoint)
    fs.pipe_file(name, b"one")
    other.pipe_file(name, b"two")
    with nodes[0].client.lease(name, seconds=60):
        for writer in (fs, other):
            with fails("conflict"):
                writer.pipe_file(name, b"three")
    assert fs.cat_file(name) == b"two"


def test_move_removes_only_what_it_has_copied_elsewhere(fs: CairnFileSystem, name: str) -> None:
    fs.pipe({f"{name}/a/file": b"1", f"{name}/a/more": b"", f"{name}/a/deep/file": b"2"})
    fs.mv(f"{name}/a/file", f"cairn://{name}/a/file")
    fs.mv(f"{name}/a", f"{name}/b", recursive=True, maxdepth=1)
    assert fs.find(name) == [f"{name}/a/deep/file", f"{name}/b/file", f"{name}/b/more"]


def test_wrong_paths_raise_the_errors_of_a_file_system(fs: CairnFileSystem, name: str) -> None:
    fs.touch(f"{name}/file")
    for call in (fs.open, fs.rm, fs.rm_file, fs.modified):
        with pytest.raises(FileNotFoundError):
            call(f"{name}/missing")
        with pytest.raises(IsADirectoryError):
            call(name)
    with pytest.raises(IsADirectoryError):
        fs.touch(f"{name}/")
    with pytest.raises(OSError, match="not empty"):
        fs.rmdir(name)
    with pytest.raises(OSError, match="302 bytes, but a name can have at most 255"):
        fs.touch("=" * 100)


def test_options_are_not_ignored(fs: CairnFileSystem, name: str) -> None:
    with pytest.raises(TypeError, match="kep"):
        CairnFileSystem(kep=1)
    with pytest.raises(TypeError, match="version"):
        fs.open(name, version=1)


def test_unreachable_cluster_does_not_look_empty(tmp_path: Path) -> None:
    fs = CairnFileSystem(f"unix:{tmp_path}/missing.sock", timeout=0.05)
    for call in (fs.exists, fs.isfile, fs.isdir, fs.find, fs.glob):
        with fails("unavailable"):
            call("run/last.ckpt")
