"""The embedded node with a bucket. Each machine is a directory."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

import cairnstore
from cluster import fails, get, put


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
    with fails("not_found"):
        cairnstore.local(tmp_path / "a", to=bucket, must_exist=True)
    with cairnstore.local(tmp_path / "a", to=bucket) as node:
        put(node, "job", b"one")
        for other in (tmp_path, None):
            with fails("invalid"):
                cairnstore.local(tmp_path / "a", to=other)
    with fails("denied"):
        cairnstore.local(tmp_path / "b", to=bucket, unencrypted=True)
