"""Files, directories and the operations on segments."""

import io
import mmap
import os
import pickle
import shutil
import subprocess
import sys
import tarfile
import tempfile
from datetime import timezone
from pathlib import Path
from types import SimpleNamespace

import pytest

import cairnstore
from cairnstore.sharded import ShardedCheckpoint
from cluster import environment, fails, get, kill, output_of, put, python, read_until, started, wait_until


@pytest.mark.parametrize("content", [b"", b"state", bytes(range(256)) * 10_000], ids=len)
def test_created_file_opens_on_another_node(writer, nodes, name, content):
    put(writer, name, content)
    assert get(cairnstore.Client(nodes[1].endpoint, key=nodes[1].dir / "application.key"), name) == content
    assert not nodes[0].spooled()


def test_block_that_raises_saves_nothing(writer, nodes, name):
    put(writer, name, b"old")

    def write_half():
        with writer.create(name) as file:
            file.write(b"half")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write_half()
    assert get(writer, name) == b"old"
    assert not nodes[0].spooled()


def test_text_is_saved_as_utf_8(writer, name):
    with writer.create(name, "w") as file:
        file.write("Größe\n")
    with writer.open(name, "r") as file:
        assert file.read() == "Größe\n"
    assert get(writer, name) == "Größe\n".encode()
    with pytest.raises(ValueError, match="'r' or 'rb'"):
        writer.open(name, "w")


def test_text_has_the_chosen_encoding_and_line_ends(writer, name):
    with writer.create(name, "wt", encoding="latin-1", newline="\r\n") as file:
        file.write("Größe\n")
    assert get(writer, name) == b"Gr\xf6\xdfe\r\n"
    with writer.open(name, "r", encoding="latin-1", newline="") as file:
        assert file.read() == "Größe\r\n"
    with pytest.raises(ValueError, match="need the mode 'w'"):
        writer.create(name, encoding="utf-8")


def test_open_that_races_with_retention_gets_the_newer_version(client, name, monkeypatch):
    put(client, name, b"old", keep=1)

    def overtaken(*_, **__):
        monkeypatch.undo()
        put(client, name, b"new")
        raise FileNotFoundError

    monkeypatch.setattr("cairnstore._client.builtins", SimpleNamespace(open=overtaken))
    assert get(client, name) == b"new"


def test_path_of_a_node_is_opened_only_beside_a_genuine_spool(client, name, monkeypatch):
    put(client, name, b"state")
    monkeypatch.setattr("cairnstore._spool.find", lambda program: None)
    with client.open(name) as file:
        assert (os.fstat(file.fileno()).st_nlink, file.read()) == (0, b"state")


def test_caller_may_seek_in_the_file_and_close_it(writer, name):
    with writer.create(name) as file, io.TextIOWrapper(file) as text:
        text.write("state")
        text.seek(0)
        text.write("S")
    assert get(writer, name) == b"State"


def test_refused_save_leaves_nothing_in_the_spool(writer, nodes, name):
    put(writer, name, b"old")
    with fails("conflict") as caught:
        put(writer, name, b"new", if_version=0)
    assert (caught.value.retryable, caught.value.outcome) == (False, "none")
    assert not nodes[0].spooled()


@pytest.mark.parametrize("endpoint", ["{node.endpoint}", "unix:{node.dir}/cairnd.sock"])
def test_created_file_becomes_the_copy_of_the_node(nodes, name, endpoint):
    client = cairnstore.Client(endpoint.format(node=nodes[0]))
    with client.create(name) as file:
        file.write(os.urandom(2 << 20))
        written = os.fstat(file.fileno())
    with client.open(name) as file:
        assert os.path.samestat(written, os.fstat(file.fileno()))


def test_node_can_open_the_file_of_a_writer_whatever_its_umask(client, name):
    umask = os.umask(0o077)
    try:
        with client.create(name) as file:
            assert os.fstat(file.fileno()).st_mode & 0o777 == 0o640
    finally:
        os.umask(umask)


def test_node_removes_the_file_of_a_killed_writer_but_not_of_an_idle_one(nodes, client, name):
    code = f"import cairnstore\nwith cairnstore.create('{name}') as file: print('writing'); input()"
    with client.create(name) as file:
        (idle,) = nodes[0].spooled()
        with python(nodes[0], code) as doomed:
            read_until(doomed, "writing")
            assert len(nodes[0].spooled()) == 2
            kill(doomed)
        wait_until(lambda: len(nodes[0].spooled()) < 2)
        assert nodes[0].spooled() == [idle]
        file.write(b"alive")
    assert (client.show(name).head, get(client, name)) == (1, b"alive")


def test_open_downloads_a_copy_that_it_cannot_reach(client, name, monkeypatch):
    put(client, name, b"state")
    real = open

    def refuse_paths(file, *arguments, **options):
        if isinstance(file, str):
            raise PermissionError(file)
        return real(file, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr("builtins.open", refuse_paths)
        file = client.open(name)
    with file:
        assert os.fstat(file.fileno()).st_nlink == 0
        assert file.read() == b"state"


def test_machine_without_a_node_saves_and_loads(nodes, client, name, tmp_path):
    # A mount namespace hides the directories of the nodes.
    hide = 'mount -t tmpfs none "$0" && exec "$@"'
    laptop = ["unshare", "--map-root-user", "--mount", "sh", "-c", hide, nodes[0].dir.parent]
    if subprocess.run([*laptop, "true"]).returncode != 0:
        pytest.skip("needs a mount namespace")
    key = shutil.copy(nodes[0].dir / "application.key", tmp_path)
    code = f"""if True:
        import cairnstore
        with cairnstore.create("{name}") as file:
            file.write(b"uploaded")
        print(cairnstore.open("{name}").read())
    """
    with started([*laptop, sys.executable, "-c", code], environment(nodes[1], CAIRN_KEY=key)) as process:
        assert output_of(process) == "b'uploaded'\n"
    assert (client.show(name).owner, get(client, name)) == ("n2", b"uploaded")


def test_patched_version_is_read_in_place_until_it_needs_a_descriptor(client, name, monkeypatch):
    content = bytearray(os.urandom(8 << 20))
    put(client, name, content)
    content[5000:5003] = b"new"
    with client.create(name) as file:
        file.write(content + b"more")
        file.truncate(10 << 20)
    content = (content + b"more").ljust(10 << 20, b"\0")
    with monkeypatch.context() as patch:
        patch.delattr("tempfile.TemporaryFile")
        with client.open(name, "r", encoding="latin-1", newline="") as text:
            assert text.read(9000) == content[:9000].decode("latin-1")
        file = client.open(name)
        client.rm(name)
        assert file.read() == content
        assert (file.seek(5001), file.read(2)) == (5001, b"ew")
    with file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        assert os.fstat(file.fileno()).st_nlink == 0
        assert mapped[:] == Path(file.name).read_bytes() == content
        assert file.read() == content[5003:]


def test_open_never_returns_a_damaged_copy(client, name):
    content = os.urandom(2 << 20)
    put(client, name, content)
    with client.open(name) as file:
        copy = Path(file.name)
    copy.chmod(0o600)
    copy.write_bytes(bytes(len(content)))
    assert get(client, name) == content


def test_directory_loads_without_its_excluded_entries(nodes, client, name, tmp_path):
    (tmp_path / "in/sub").mkdir(parents=True)
    (tmp_path / "in/sub/weights").write_text("1 2 3")
    (tmp_path / "in/run.log").write_text("noise")
    saved = client.save(name, tmp_path / "in", exclude=["*.log"], replicas=1)
    loaded = nodes[2].client.load(name, tmp_path / "out")
    assert (loaded.kind, loaded.version, loaded.digest) == ("tree", 1, saved.digest)
    assert sorted(path.name for path in (tmp_path / "out").rglob("*")) == ["sub", "weights"]
    with client.open(name) as file, tarfile.open(fileobj=file) as tar:
        assert [tar.extractfile(member).read() for member in tar if member.isfile()] == [b"1 2 3"]


def test_load_replaces_a_path_only_if_forced(client, name, tmp_path):
    path = tmp_path / "state"
    path.write_text("saved")
    client.save(name, path, move=True)
    assert not path.exists()
    path.write_text("local")
    with fails("invalid", "(?s)already exists.*force=True"):
        client.load(name, path)
    client.load(name, path, force=True)
    assert path.read_text() == "saved"


def test_versions_are_found_by_number_and_label_and_kept_by_a_pin(client, name):
    put(client, name, b"10", labels={"step": 10}, keep=1)
    client.pin(name, 1)
    put(client, name, b"20", labels={"step": 20})
    put(client, name, b"30", labels={"step": 30})
    first, last = client.history(name)
    assert (first.version, first.pinned, first.labels, last.version) == (1, True, {"step": "10"}, 3)
    assert first.created.tzinfo == timezone.utc
    assert get(client, name, version=1) == get(client, name, labels={"step": 10}) == b"10"
    client.unpin(name)
    with fails("not_found"):
        client.open(name, version=1)


def test_rm_of_one_version_keeps_the_others(client, name):
    put(client, name, b"old")
    put(client, name, b"new")
    client.rm(name, version=1)
    assert [kept.version for kept in client.history(name)] == [2]


def test_ls_lists_a_prefix_and_rm_removes_several_names(client, name):
    for leaf in "abc":
        put(client, f"{name}/{leaf}", b"four")
    client.rm(f"{name}/a", f"{name}/c")
    client.rm()
    assert [(found.name, found.size, found.owner) for found in client.ls(name)] == [(f"{name}/b", 4, "n1")]
    assert client.ls(f"{name}/none") == []


@pytest.mark.parametrize("bad", ["--help", "--prefix=test/", "-", "", "a b", "a\0b"])
def test_name_is_never_read_as_a_flag(client, name, bad):
    put(client, name, b"kept")
    for operation in (client.show, client.rm, client.open, client.claim, lambda bad: put(client, bad, b"")):
        with fails("invalid"):
            operation(bad)
    assert get(client, name) == b"kept"


@pytest.mark.parametrize("path", ["-", "--move", "$RUN", "~$Q1.xlsx", "~"])
def test_paths_and_labels_are_never_read_as_flags(client, name, path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    labels = {"--pin": "--keep=1 x"}
    Path(path).write_text("state")
    client.save(name, path, labels=labels)
    Path(path).unlink()
    client.load(name, path, labels=labels)
    assert Path(path).read_text() == "state"
    assert [(kept.labels, kept.pinned) for kept in client.history(name)] == [(labels, False)]


def test_wrong_options_are_refused(client, name):
    with fails("invalid", "contains '='"):
        put(client, name, b"", labels={"a=b": "c"})
    with fails("invalid", "replicas"):
        put(client, name, b"", replicas=-1)
    with pytest.raises(TypeError, match="'replica'"):
        put(client, name, b"", replica=1)
    with pytest.raises(TypeError, match="must be a dict"):
        put(client, name, b"", labels=["step"])
    with pytest.raises(TypeError, match="number of seconds"):
        cairnstore.Client(timeout="5")


def test_key_limits_the_client(nodes, name):
    with tempfile.NamedTemporaryFile() as key:
        line = ["cairn", f"--endpoint={nodes[0].endpoint}", "key", "new", name.replace("/", "-"), f"--on={name}"]
        subprocess.run(line, stdout=key, check=True)
        limited = cairnstore.Client([nodes[0].endpoint], key=key.name)
        put(limited, name, b"mine")
        assert get(limited, name) == b"mine"
        put(limited, name, b"mine", base=f"{name}x")
        with fails("denied"), limited.create(f"{name}x"):
            pytest.fail("the block runs for another's name")


def test_name_without_a_version_means_a_new_start(nodes, client, name, tmp_path):
    # An agent registers its name, and this command leaves no state to save.
    line = ["cairn", f"--endpoint={nodes[0].endpoint}", "run", name, f"--state={tmp_path}/state", "--", "true"]
    subprocess.run(line, check=True)
    assert (client.show(name).head, client.ls(name)[0].head, client.claim(name).head) == (0, 0, 0)
    with fails("not_found"):
        client.open(name)
    assert not ShardedCheckpoint(name, client=client).claim()


def test_error_survives_pickling(client, name):
    with fails("not_found") as caught:
        client.show(name)
    copy = pickle.loads(pickle.dumps(caught.value))
    assert vars(copy) == vars(caught.value)
    assert str(copy) == f"no segment has the name {name} [not_found]\nhint: see `cairn ls`"


@pytest.mark.parametrize(("script", "code"), [("kill -9 $$", "interrupted"), ("echo panic >&2; exit 101", "internal")])
def test_program_that_dies_without_a_report_has_an_unknown_outcome(tmp_path, script, code):
    program = tmp_path / "cairn"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    with fails(code) as caught:
        cairnstore.Client(program=program).rm("name")
    assert caught.value.outcome == "unknown"
