"""Calls in processes that fork, get signals and change their settings, and with a helper that fails."""

import os
import signal
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

import cairnstore
from cairnstore import _executables, _pool
from cluster import PACKAGE, WAIT_SECONDS_MAX, environment, fails, get, output_of, put, started, wait_until

PRELUDE = """
import os, signal, sys, threading, cairnstore
def put(content, **options):
    with cairnstore.create(NAME, **options) as file:
        file.write(content)
def helper_pid():
    return cairnstore._pool.helper_for("cairn", None, 120).pid
"""


@pytest.fixture
def job(nodes, name):
    """Starts an application with this code."""

    def start(code, first="", namespaces=()):
        unshare = ["unshare", "--map-root-user", *namespaces] if namespaces else []
        if unshare and subprocess.run([*unshare, "true"]).returncode != 0:
            pytest.skip("needs namespaces")
        code = f"{first}\nNAME = {name!r}{PRELUDE}{textwrap.dedent(code)}"
        # In a namespace, the process is another user than the one for whom the node has left a key.
        key = {"CAIRN_KEY": nodes[0].dir / "application.key"} if unshare else {}
        return started([*unshare, sys.executable, "-c", code], environment(nodes[0], **key))

    return start


@pytest.fixture
def silent():
    """A socket that accepts connections and never replies."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(WAIT_SECONDS_MAX)
        yield listener


def endpoint_of(listener):
    return f"127.0.0.1:{listener.getsockname()[1]}"


def helper_pid():
    return _pool.helper_for("cairn", None, 120).pid


def has_ended(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except (FileNotFoundError, ProcessLookupError):
        return True


def test_threads_and_clients_share_one_helper_in_its_own_session(nodes, name):
    def round_trip(number):
        put(nodes[number % 3].client, f"{name}/{number}", bytes([number]))
        return get(nodes[0].client, f"{name}/{number}"), helper_pid()

    with ThreadPoolExecutor(20) as threads:
        assert list(threads.map(round_trip, range(20))) == [(bytes([number]), helper_pid()) for number in range(20)]
    assert os.getsid(helper_pid()) == helper_pid()


def test_calls_follow_the_directory_the_environment_and_the_umask(nodes, name, tmp_path, monkeypatch):
    for node in nodes[:2]:
        monkeypatch.setenv("CAIRN_ENDPOINTS", node.endpoint)
        put(cairnstore, f"{name}/{node.name}", b"state")
    assert [found.owner for found in cairnstore.ls(name)] == ["n1", "n2"]
    earlier = helper_pid()
    monkeypatch.chdir(tmp_path)
    cairnstore.load(f"{name}/n1", "state")
    assert (tmp_path / "state").read_text() == "state"
    wait_until(lambda: has_ended(earlier))
    # A version from a stream has no mode of its own.
    assert os.system(f"echo state | cairn save {name}/stream -") == 0
    umask = os.umask(0o073)
    try:
        cairnstore.load(f"{name}/stream", "stream")
    finally:
        os.umask(umask)
    assert (tmp_path / "stream").stat().st_mode & 0o777 == 0o604


def test_calls_follow_a_directory_that_is_replaced(client, name, tmp_path, monkeypatch):
    put(client, name, b"state")
    for run in ("first", "second"):
        (tmp_path / "current").mkdir()
        monkeypatch.chdir(tmp_path / "current")
        client.load(name, "state")
        assert os.listdir((tmp_path / "current").rename(tmp_path / run)) == ["state"]


@pytest.mark.parametrize("role", ["", "import ctypes; ctypes.CDLL(None).prctl(36, 1)"], ids=["plain", "subreaper"])
def test_wait_for_all_children_ends(job, role):
    code = f"""
        put(b"first")
        reaped = []
        worker = os.fork() or os._exit(0)
        signal.signal(signal.SIGALRM, lambda *_: sys.exit("a child is left"))
        signal.alarm({WAIT_SECONDS_MAX})
        try:
            while True:
                reaped.append(os.wait()[0])
        except ChildProcessError:
            print(worker in reaped, len(reaped), cairnstore.open(NAME).read())
    """
    with job(code, first=role) as process:
        # A process that adopts orphans also reaps its helper.
        assert output_of(process) == f"True {2 if role else 1} b'first'\n"


def test_call_ends_while_another_thread_forks_workers(job):
    code = """
        spawn = os.posix_spawn
        def spawn_beside_a_worker(*arguments, **options):
            # The worker inherits both ends of every pipe and socket.
            if not os.fork():
                signal.pause()
            return spawn(*arguments, **options)
        os.posix_spawn = spawn_beside_a_worker
        put(b"first")
        print(cairnstore.open(NAME).read())
        input()
    """
    with job(code) as process:
        assert process.stdout.readline() == "b'first'\n"


def test_refusal_is_raised_while_sigchld_is_ignored(job):
    code = """
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        put(b"first")
        try:
            put(b"second", replicas=9, keep_unsaved=False)
        except cairnstore.Error as error:
            print(error.code)
    """
    with job(code) as process:
        assert output_of(process) == "durability\n"


def test_handler_saves_during_a_call_when_every_process_is_signalled(job, silent):
    code = f"""
        def last_save(*_):
            put(b"last")
            raise KeyboardInterrupt
        signal.signal(signal.SIGTERM, last_save)
        print(helper_pid())
        try:
            cairnstore.Client("{endpoint_of(silent)}", timeout=3600).ls()
        except KeyboardInterrupt:
            print(cairnstore.open(NAME).read(), helper_pid())
    """
    with job(code) as process, silent.accept()[0]:
        helper = int(process.stdout.readline())
        os.kill(helper, signal.SIGTERM)
        os.killpg(process.pid, signal.SIGTERM)
        assert output_of(process) == f"b'last' {helper}\n"


def test_interruption_cancels_the_call(job, silent):
    code = f"""
        signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            cairnstore.Client("{endpoint_of(silent)}", timeout=3600).ls()
        except KeyboardInterrupt:
            print(helper_pid())
            input()
    """
    with job(code) as process, silent.accept()[0]:
        process.send_signal(signal.SIGINT)
        helper = int(process.stdout.readline())
        wait_until(lambda: len(os.listdir(f"/proc/{helper}/task")) == 1)
        assert not has_ended(helper)


def test_exit_handler_that_runs_last_can_save(job, client, name):
    with job("put(b'first')", first="import atexit; atexit.register(lambda: put(b'last'))") as process:
        output_of(process)
    assert get(client, name) == b"last"


@pytest.mark.parametrize("leave", ["sys.exit()", "pass"])
def test_forked_child_ends_no_lease_file_or_watch(job, leave):
    code = f"""
        put(b"first")
        start = cairnstore.show(NAME).revision + 1
        with cairnstore.lease(NAME, 3600) as lease, cairnstore.create(NAME, epoch=lease.epoch) as file:
            events = cairnstore.watch(NAME, start=start)
            next(events)
            file.write(b"buffered")
            if child := os.fork():
                os.waitpid(child, 0)
            else:
                events.close()
                print(cairnstore.show(NAME).lease_ms > 0)
                {leave}
        if child:
            print(next(event.version for event in events if event.type == "version"), cairnstore.open(NAME).read())
    """
    with job(code) as process:
        assert output_of(process) == "True\n2 b'buffered'\n"


def test_helper_outlives_its_thread_and_ends_with_its_process(job):
    code = """
        import ctypes
        starter = threading.Thread(target=lambda: (put(b""), print(helper_pid())))
        starter.start()
        starter.join()
        put(b"")
        # This child runs no handlers of Python, and so keeps the helper's socket.
        if ctypes.PyDLL(None).fork():
            print(helper_pid())
        input()
    """
    with job(code) as process:
        helper = int(process.stdout.readline())
        assert int(process.stdout.readline()) == helper
        process.kill()
        wait_until(lambda: has_ended(helper))


def test_helper_keeps_no_descriptor_of_the_application(job):
    code = """
        reader, writer = os.pipe2(os.O_NONBLOCK)
        put(b"")
        os.close(writer)
        print(os.read(reader, 1))
    """
    with job(code) as process:
        assert output_of(process) == "b''\n"


def test_killed_helper_fails_only_the_running_call(client, name, silent):
    with client.create(name) as file, ThreadPoolExecutor() as threads:
        file.write(b"work")
        running = threads.submit(cairnstore.Client(endpoint_of(silent)).rm, name)
        with silent.accept()[0], fails("interrupted", "was killed during `cairn rm`") as caught:
            os.kill(helper_pid(), signal.SIGKILL)
            running.result()
    assert caught.value.outcome == "unknown"
    os.kill(helper_pid(), signal.SIGKILL)
    assert get(client, name) == b"work"


def test_time_out_ends_a_stopped_helper_but_not_a_long_call(client, name, silent, monkeypatch):
    with closing(client.watch(name, start=2**40)) as events, ThreadPoolExecutor() as threads:
        with monkeypatch.context() as patch:
            patch.setattr("cairnstore._program.TIMEOUT_SECONDS_DEFAULT", 0)
            patch.setattr("cairnstore._program.SILENCE_SECONDS_MIN", 3)
            assert next(events).type == "relist"
            waiting = threads.submit(next, events)
            # Another key has another helper. Its time-out shows that the watch has waited for longer than its own.
            other = _pool.helper_for("cairn", "unused", 120).pid
            os.kill(other, signal.SIGSTOP)
            try:
                with fails("unavailable", "has not replied for 4 s"):
                    cairnstore.Client(endpoint_of(silent), key="unused", timeout=4).ls()
            finally:
                put(client, name, b"")
        assert waiting.result().name == name
    wait_until(lambda: has_ended(other))


@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="needs FUSE")
def test_time_out_ends_a_copy_from_a_hung_file_system(job, tmp_path):
    (tmp_path / "hung").mkdir()
    code = f"""
        import ctypes
        # No process answers the requests of this mount.
        device = os.open("/dev/fuse", os.O_RDWR)
        options = b"fd=%d,rootmode=40000,user_id=0,group_id=0" % device
        assert ctypes.CDLL(None).mount(b"hung", b"{tmp_path}/hung", b"fuse", 0, options) == 0
        try:
            cairnstore.Client(timeout=5).save(NAME, "{tmp_path}")
        except cairnstore.Error as error:
            print(error.code, error.message)
        os.close(device)
        print(cairnstore.ls(NAME))
    """
    with job(code, namespaces=["--mount"]) as process:
        assert output_of(process) == "unavailable a local file system has not replied for 5s\n[]\n"


def test_each_call_starts_with_the_first_endpoint(nodes, client, name):
    put(client, name, b"")
    link = nodes[0].dir.parent / "late.sock"
    both = cairnstore.Client([f"unix:{link}", nodes[1].endpoint])
    assert both.claim(name).owner == "n2"
    link.symlink_to(nodes[0].dir / "cairnd.sock")
    assert both.claim(name).owner == "n1"


def test_program_of_another_release_is_named(tmp_path, monkeypatch):
    program = tmp_path / "cairn"
    program.write_text('#!/bin/sh\n[ "$1" = --version ] && echo "cairn 0.2.0" && exit\necho unrecognized >&2; exit 2\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with fails("no_program", f"{program} is cairn 0.2.0") as caught:
        cairnstore.ls()
    assert cairnstore.__version__ in caught.value.hint


def test_program_of_the_wheel_precedes_the_path(tmp_path, monkeypatch):
    record = tmp_path / "site/cairnstore-1.dist-info/RECORD"
    record.parent.mkdir(parents=True)
    record.write_text("../cairn,sha256=x,0\n")
    (tmp_path / "cairn").touch(0o755)
    monkeypatch.setattr(_executables, "__file__", str(tmp_path / "site/cairnstore/_executables.py"))
    assert (tmp_path / "cairn").samefile(_executables.find("cairn"))


def test_version_is_that_of_the_distribution():
    assert f'\nversion = "{cairnstore.__version__}"\n' in (PACKAGE / "pyproject.toml").read_text()
