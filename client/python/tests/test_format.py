"""A history is restored without Cairn, by a reader that was written from node/history/FORMAT.md alone."""

from __future__ import annotations

import json
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

READER = Path(__file__).parents[3] / "node/history/restore.py"
MIB = 1 << 20


def run(*words: str | Path) -> bytes:
    return subprocess.run(words, stdout=subprocess.PIPE, check=True).stdout


def describe(root: Path) -> dict[str, tuple]:
    found = {}
    for path in [root, *root.rglob("*")]:
        about = path.lstat()
        content = os.readlink(path) if path.is_symlink() else path.is_file() and path.read_bytes()
        links = stat.S_ISREG(about.st_mode) and about.st_nlink
        found[str(path.relative_to(root))] = (about.st_mode, about.st_mtime_ns, links, content)
    return found


def fill(state: Path) -> None:
    deep = state / ("d" * 120) / "empty"
    deep.mkdir(parents=True)
    (deep.parent / "large").write_bytes(os.urandom(3 * MIB + 1))
    (state / os.fsdecode(b"line\nbreak \xff")).write_bytes(b"")
    (state / "file").write_bytes(b"text")
    (state / "file").chmod(0o640)
    os.setxattr(state / "file", "user.origin", b"test")
    os.utime(state / "file", ns=(0, -1_500_000_001))
    os.link(state / "file", state / "hard")
    (state / "soft").symlink_to("/nowhere")
    with (deep.parent / "sparse").open("wb") as file:
        file.seek(2 * MIB)
        file.write(b"middle")
        file.truncate(5 * MIB)


def change(state: Path) -> None:
    (state / ("d" * 120) / "large").rename(state / "moved")
    with (state / "moved").open("ab") as file:
        file.write(os.urandom(MIB))
    (state / ("d" * 120) / "sparse").unlink()


@pytest.mark.parametrize(("form", "is_encrypted"), [("image", True), ("tar", False)])
def test_reader_restores_each_version_of_a_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str, is_encrypted: bool
) -> None:
    state, bucket, key = (tmp_path / name for name in ("state", "bucket", "key"))
    bucket.mkdir()
    if is_encrypted:
        key.write_bytes(run("cairn", "global", "key"))
        monkeypatch.setenv("CAIRN_GLOBAL_KEY", str(key))
    to = ["--to", bucket] if is_encrypted else ["--to", bucket, "--unencrypted"]
    expected = []
    for edit in (fill, change):
        edit(state)
        if form == "image":
            run("cairn", "run", "team/app", "--state", f"{state}/", *to, "--", "true")
        else:
            run("cairn", "save", "team/app", state, *to)
        expected.append(describe(state))
    # A load to a stream converts an image.
    loaded = json.loads(run("cairn", "-o", "json", "load", "team/app", "--from", *to[1:], "--out", "/dev/null"))
    assert (loaded["digest"] != loaded["version_digest"]) == (form == "image")

    reader = [sys.executable, READER, *(["--key", key] if is_encrypted else []), bucket, "team/app"]
    run(*reader, tmp_path / "first", "--version", "1")
    run(*reader, tmp_path / "newest")
    assert [describe(tmp_path / "first"), describe(tmp_path / "newest")] == expected
