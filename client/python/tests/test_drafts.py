"""`create` and `create_path` refuse early, keep unsaved work, and let nothing change a committed version."""

import mmap
import os
import pickle
import shutil
import subprocess
from pathlib import Path

import pytest

import cairnstore
from cluster import fails, get, put, python, read_until

#: A size from which a file can become the copy of a node.
LARGE = 2 << 20


@pytest.mark.parametrize("method", ["create", "create_path"])
def test_save_that_cannot_succeed_is_refused_before_the_block(nodes, client, name, method):
    def refuses(code, match, client, name, **options):
        with fails(code, match), getattr(client, method)(name, **options):
            pytest.fail("the block runs")

    refuses("invalid", "=", client, f"{name}/day=7")
    refuses("conflict", "not registered", client, name, epoch=1)
    put(client, name, b"first")
    refuses("conflict", "n1", nodes[1].client, name)
    refuses("conflict", "epoch", client, name, epoch=7)
    refuses("conflict", "version", client, name, if_version=0)
    with client.lease(name, 3600):
        refuses("conflict", "leased", client, name)
    refuses("conflict", "claim", client, name)


def test_repeated_request_passes_the_check(client, name):
    for _ in range(2):
        put(client, name, b"once", if_version=0, request_id=name)
    assert client.show(name).head == 1


def test_key_that_may_only_save_passes_the_check(nodes, client, name, tmp_path):
    key = tmp_path / "key"
    key.touch(0o600)
    line = ["cairn", f"--endpoint={nodes[0].endpoint}", "key", "new", name.replace("/", "-"), f"--on={name}"]
    key.write_bytes(subprocess.check_output([*line, "--may=save"]))
    put(cairnstore.Client(nodes[0].endpoint, key=key), name, bytes(LARGE))
    assert get(client, name) == bytes(LARGE)


@pytest.mark.parametrize("size", [5, LARGE])
def test_work_is_kept_if_the_name_is_taken_meanwhile(writer, nodes, name, size):
    content = os.urandom(size)
    with fails("conflict", "kept at") as caught, writer.create(name) as file:
        file.write(content)
        put(nodes[1].client, name, b"rival")
    kept = pickle.loads(pickle.dumps(caught.value)).kept
    assert not nodes[0].spooled()
    writer.claim(name)
    writer.save(name, kept, move=True)
    assert get(writer, name) == content


def test_only_the_newest_unsaved_work_of_a_name_is_kept(client, name):
    kept = []
    for _ in range(5):
        with fails("durability") as caught:
            put(client, name, b"work", replicas=9)
        kept.append(caught.value.kept)
    assert [path.exists() for path in kept] == [False, True, True, True, True]


def test_work_that_can_be_repeated_is_not_kept(client, nodes, name):
    with fails("conflict") as caught, client.create(name, keep_unsaved=False) as file:
        file.write(b"work")
        put(nodes[1].client, name, b"rival")
    assert caught.value.kept is None
    assert not nodes[0].spooled()


@pytest.mark.parametrize("way", ["create", "create_path", "move"])
def test_mapping_cannot_change_a_committed_version(client, name, way, tmp_path):
    def mapped(file):
        file.truncate(LARGE)
        return mmap.mmap(file.fileno(), 0)

    if way == "create":
        with client.create(name, replicas=0) as file:
            grid = mapped(file)
    elif way == "create_path":
        with client.create_path(name, replicas=0) as path, path.open("w+b") as file:
            grid = mapped(file)
    else:
        with (tmp_path / "grid").open("w+b") as file:
            grid = mapped(file)
        client.save(name, file.name, move=True, replicas=0)
        assert not os.path.exists(file.name)
    grid[:5] = b"later"
    assert get(client, name) == bytes(LARGE)


def test_owner_stores_only_the_changes_since_the_base(client, name):
    content = os.urandom(8 << 20)
    put(client, f"{name}/0", content, base=f"{name}/missing")
    with client.create(f"{name}/1", base=f"{name}/0", base_version=1) as file:
        file.write(content + b"more")
        draft = os.open(f"/proc/self/fd/{file.fileno()}", os.O_RDONLY)
    with open(draft, "rb"):
        assert os.fstat(draft).st_nlink == 0
    assert get(client, f"{name}/1") == content + b"more"


def test_path_that_a_library_replaces_becomes_the_copy_of_the_node(client, name):
    with client.create_path(name, "model.bin") as path:
        path.with_suffix(".tmp").write_bytes(os.urandom(LARGE))
        written = path.with_suffix(".tmp").rename(path).stat()
    with client.open(name) as file:
        assert os.path.samestat(written, os.fstat(file.fileno()))
    assert not path.parent.exists()


def test_path_may_become_a_directory(writer, name, tmp_path):
    with writer.create_path(name) as path:
        path.mkdir()
        (path / "weights").write_text("1 2 3")
    writer.load(name, tmp_path / "out")
    assert (tmp_path / "out/weights").read_text() == "1 2 3"
    with fails("conflict", "is a tree"), writer.create(name):
        pytest.fail("the block runs")


def test_file_beside_the_path_is_reported_and_kept(client, name):
    with fails("invalid", "has written nothing"), client.create_path(name):
        pass
    with fails("invalid", "has written grid.npy") as caught, client.create_path(name, "grid") as path:
        path.with_suffix(".npy").write_text("work")
    assert (caught.value.kept.read_text(), client.ls(name)) == ("work", [])
    shutil.rmtree(caught.value.kept.parent)


def test_path_that_is_still_open_is_reported(client, name, caplog):
    with client.create_path(name, "log.txt") as path:
        file = path.open("w")
    file.close()
    assert "without buffered bytes: log.txt" in caplog.text


def test_next_draft_removes_the_path_of_a_killed_writer_but_not_of_an_idle_one(nodes, client, name):
    code = f"import cairnstore\nwith cairnstore.create_path('{name}') as path: path.touch(); print(path); input()"
    with client.create_path(name) as idle:
        idle.touch()
        with python(nodes[0], code) as doomed:
            abandoned = Path(read_until(doomed, "/").strip())
        with client.create_path(name) as path:
            path.touch()
            assert (abandoned.exists(), idle.exists()) == (False, True)
