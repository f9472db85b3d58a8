"""The embedded node with a bucket. Each machine is a directory."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import cairnstore
from cairnstore.sharded import ShardedCheckpoint
from cluster import PACKAGE, fails, get, put


@pytest.fixture
def bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("CAIRN_GLOBAL_KEY", cairn("global", "key").decode())
    (tmp_path / "bucket").mkdir()
    return tmp_path / "bucket"


def cairn(*arguments: str | Path) -> bytes:
    return subprocess.run(["cairn", *arguments], capture_output=True, check=True).stdout


def test_machines_continue_each_others_saves_and_removals(
    tmp_path: Path, bucket: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with cairnstore.local(tmp_path / "a", to=bucket) as first:
        put(first, "job", b"one")
        put(first, "job/part", os.urandom(100_000))
        assert cairn("load", "job", "--from", bucket, "--out", "-") == b"one"
    with cairnstore.local(tmp_path / "b", to=bucket, must_exist=True) as second:
        assert get(second, "job") == b"one"
        put(second, "job", b"two")
        second.rm("job/part")
        assert sum(file.stat().st_size for file in (bucket / "names/job=part").iterdir()) < 2000
    with cairnstore.local(tmp_path / "a", to=bucket) as returned:
        assert [found.name for found in returned.ls()] == ["job"]
        assert get(returned, "job") == b"two"
        put(returned, "job/part", b"again")
    assert cairn("load", "job/part", "--from", bucket, "--out", "-") == b"again"
    assert not caplog.records


def test_save_fails_while_the_bucket_is_unreachable(tmp_path: Path, bucket: Path) -> None:
    with cairnstore.local(tmp_path, to=bucket) as node:
        put(node, "job", b"one")
        bucket.rename(tmp_path / "away")
        with fails("unavailable"):
            put(cairnstore.Client(timeout=2), "job", b"two")
        (tmp_path / "away").rename(bucket)


def test_wrong_place_or_key_gives_no_empty_node(tmp_path: Path, bucket: Path) -> None:
    (bucket / "typo").mkdir()
    with fails("not_found"):
        cairnstore.local(tmp_path / "a", to=bucket / "typo", must_exist=True)
    with cairnstore.local(tmp_path / "a", to=bucket) as node:
        put(node, "job", b"one")
        for other in (tmp_path, None):
            with fails("invalid"):
                cairnstore.local(tmp_path / "a", to=other)
    with fails("denied"):
        cairnstore.local(tmp_path / "b", to=bucket, unencrypted=True)


def test_new_machine_has_the_kept_versions_with_their_pins_and_labels(tmp_path: Path, bucket: Path) -> None:
    with cairnstore.local(tmp_path / "a", to=bucket, retain_within=0, retain_daily=0) as first:
        for step in range(1, 6):
            put(first, "job", b"%d" % step, keep=2, pin=step < 3, labels={"step": step})
        first.unpin("job", 1)
        first.pin("job", 5)
        expected = [(kept.version, kept.pinned, kept.labels) for kept in first.history("job")]
    with cairnstore.local(tmp_path / "b", to=bucket) as second:
        assert [(kept.version, kept.pinned, kept.labels) for kept in second.history("job")] == expected
        assert get(second, "job", version=2) == b"2"
        second.pin("job", 4)
    with cairnstore.local(tmp_path / "a", to=bucket) as returned:
        assert [kept.version for kept in returned.history("job") if kept.pinned] == [2, 4, 5]


def test_node_outlives_the_process_that_has_started_it(tmp_path: Path, bucket: Path) -> None:
    code = "import sys, cairnstore; cairnstore.local(sys.argv[1], to=sys.argv[2]); print(flush=True); sys.stdin.read()"
    command = [sys.executable, "-c", code, tmp_path, bucket]
    with subprocess.Popen(command, cwd=PACKAGE / "src", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        assert first.stdout.readline() == b"\n"
        with cairnstore.local(tmp_path, to=bucket) as second:
            first.kill()
            first.wait()
            put(second, "job", b"last")
    assert cairn("load", "job", "--from", bucket, "--out", "-") == b"last"


def train(machine: Path, bucket: Path, *texts: bytes) -> bytes | None:
    """Runs a job on a new machine, and saves these checkpoints. Returns the one from which it has resumed."""
    with cairnstore.local(machine, to=bucket) as node:
        checkpoint = ShardedCheckpoint("job", client=node)
        resumed = None
        if checkpoint.claim():
            with checkpoint.open_part(checkpoint.manifest(), 0) as part:
                resumed = part.read()
        for text in texts:
            attempt = checkpoint.begin()
            with checkpoint.create_part(attempt, 0) as part:
                part.write(text)
            checkpoint.commit(attempt, 1)
        return resumed


def roll_back(bucket: Path, version: int) -> int:
    return subprocess.run(["cairn", "rollback", "job", "--to", bucket, f"--version={version}"], check=False).returncode


def test_rollback_needs_the_parts_and_can_be_undone_until_the_next_save(tmp_path: Path, bucket: Path) -> None:
    train(tmp_path / "a", bucket, b"2", b"3", b"4")
    before = cairn("history", "job", "--from", bucket)
    assert [roll_back(bucket, version) for version in (1, 2, 9)] == [2, 6, 3]
    assert cairn("history", "job", "--from", bucket) == before
    for machine, version in zip("bcd", (3, 3, 4)):
        assert roll_back(bucket, version) == 0
        assert train(tmp_path / machine, bucket) == b"%d" % version
    train(tmp_path / "d", bucket, b"8")
    assert roll_back(bucket, 3) == 6


def test_job_removes_no_part_while_its_newest_checkpoint_lacks_one(tmp_path: Path, bucket: Path) -> None:
    train(tmp_path / "a", bucket, b"2", b"3", b"4")
    collected = cairn("load", "job", "--from", bucket, "--version=2", "--out", "-")
    with cairnstore.local(tmp_path / "a", to=bucket) as node:
        # Two rollbacks of release 0.4.0, which checks no parts, have this effect.
        put(node, "job", collected)
        put(node, "job", collected)
    with fails("corrupt", "lacks its part"):
        train(tmp_path / "b", bucket)
    assert roll_back(bucket, 4) == 0
    assert train(tmp_path / "c", bucket) == b"4"
